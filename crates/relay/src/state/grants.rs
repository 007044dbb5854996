//! Carries the relay's members, roles and permissions over into a restored store (RELAY-163).
//!
//! A *grant* is a change of the settings that makes a member, creates a role or gives a permission. The *source* is
//! [`Restore::previous`], and the *target* is [`Restore::node`].
//!
//! Their records are equal up to some point, such as the time of the backup. The source's later grants are always
//! reported, but repeated in the target only with `--with-grants`. A grant is never repeated if the target has
//! withdrawn it since that point, or if its holder is banned or has vanished.

use std::collections::BTreeSet;

use esker_nostr::PublicKey;

use super::settings::later_records;
use crate::{
    node::{CHANGES_PER_ACTION, Restore},
    services::ServiceError,
    settings::{Change, Record, Settings, Subject, Value, key_of},
};

/// Returns `true` if the entries of a subject are members, roles or permissions.
pub(super) fn can_grant(subject: Subject) -> bool {
    matches!(subject, Subject::Author | Subject::Role | Subject::Right)
}

/// Reports each later grant, and repeats it in the target if the operator has asked for that.
pub(super) async fn carry_over(restore: &Restore) -> Result<(), ServiceError> {
    // The target's own records since the stores have diverged. They show what the target has withdrawn.
    let target_only_records = later_records(&restore.node, &restore.previous).await?;
    let grants = select_grants(restore, &target_only_records);

    if restore.takes_grants {
        // Each chunk is stored as one action, which operators can undo in one step.
        for part in grants.chunks(CHANGES_PER_ACTION) {
            restore.node.store_action(part.concat()).await?;
        }
    }
    Ok(())
}

/// Selects the later grants that the target may repeat, and counts them in the restore's report. Returns the
/// records of each, the oldest grant first.
fn select_grants(restore: &Restore, target_only_records: &[Record]) -> Vec<Vec<Record>> {
    let source = restore.previous.snapshot();
    let target = restore.node.snapshot();
    let withdrawn = withdrawn_entries(target_only_records);

    // Only the last change of each entry counts, so the records are read from the newest.
    let mut seen = BTreeSet::new();
    let mut grants = Vec::new();
    for record in restore.later.iter().rev() {
        let Record::Change { change, at, .. } = record else {
            continue;
        };
        let is_latest = seen.insert((change.subject, &change.entry));
        if !is_latest || !is_new_grant(&source, &target, change) {
            continue;
        }

        // A permission also counts as withdrawn if its holder or its role is.
        let key = key_of(change.subject, &change.entry);
        let is_withdrawn = withdrawn.contains(change.entry.as_str())
            || change.entry.split(' ').any(|part| withdrawn.contains(part))
            || key.is_some_and(|key| restore.shuts_out(&key, *at));
        if is_withdrawn {
            restore.refuse_grant();
            continue;
        }

        let mut records = vec![record.clone()];
        if let Some(key) = key {
            restore.note_grant(key, None);
            // A membership keeps the expiry time that it has in the source.
            if change.subject == Subject::Author
                && let Some(end) = source.stored.membership_ends.until(&key)
            {
                records.push(Record::until(&key, end));
            }
        }
        grants.push(records);
    }

    grants.reverse();
    grants
}

/// Returns the members, roles and permissions that these records have taken away.
fn withdrawn_entries(records: &[Record]) -> BTreeSet<&str> {
    let mut entries = BTreeSet::new();
    for record in records {
        if let Record::Change { change, .. } = record
            && can_grant(change.subject)
            && (change.value.is_none() || change.denies())
        {
            entries.insert(change.entry.as_str());
        }
    }
    entries
}

/// Returns `true` if a change is a grant that is still in force in the source, and gives more than the target
/// does.
fn is_new_grant(source: &Settings, target: &Settings, change: &Change) -> bool {
    let holds = source.stored.get(change.subject, &change.entry) == change.value.as_ref();
    if !holds || !can_grant(change.subject) || change.value.is_none() || change.denies() {
        return false;
    }

    match target.stored.get(change.subject, &change.entry) {
        None | Some(Value::Denied(_)) => true,
        // The target has the grant too, so only a renewed membership gives more.
        Some(_) => PublicKey::from_hex(&change.entry).is_some_and(|key| is_renewed(source, target, &key)),
    }
}

/// Returns `true` if the source has extended a membership since the target last decided about it: the membership
/// expires later in the source, and the key's latest grant (`privileged_at`) is newer there.
fn is_renewed(source: &Settings, target: &Settings, key: &PublicKey) -> bool {
    let end = |settings: &Settings| settings.stored.membership_ends.until(key).unwrap_or(i64::MAX);
    end(source) > end(target) && source.stored.privileged_at(key) > target.stored.privileged_at(key)
}
