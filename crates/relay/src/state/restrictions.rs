//! Repeats the operators' restrictions that a restore must not undo (RELAY-104).
//!
//! A change that operators made after the backup is repeated if it permits less than the restored store does, as a ban
//! or a revoked role does. The others are reported as lost, and `grants.rs` can repeat some of them.

use std::collections::{BTreeMap, BTreeSet};

use esker_nostr::PublicKey;

use super::grants::can_grant;
use crate::{
    node::{CHANGES_PER_ACTION, ChangeError, Restore},
    settings::{ALL, Change, MemberRecord, READERS, Record, Subject, Value, WRITERS, key_of},
};

/// Ranks a setting by how much it permits: 0 restricts, 1 leaves the entry to the configuration, and 2
/// allows.
fn openness(subject: Subject, value: Option<&Value>) -> u8 {
    match (subject, value) {
        (_, None) => 1,
        (_, Some(Value::Denied(_))) => 0,
        // The relay's entries `writers` and `readers` say who may use it. They restrict unless their value is `all`.
        (Subject::Relay, Some(value)) if value.text() != ALL => 0,
        _ => 2,
    }
}

/// Repeats each later change that permits less than the restored store does.
pub(super) async fn carry_over(restore: &Restore) -> Result<(), ChangeError> {
    let previous = restore.previous.snapshot();
    let restored = restore.node.snapshot();

    // Step 1: find the entries that were changed after the backup. `latest` has the operator and the time of each
    // entry's last change. `timed` has the keys whose memberships got an end date.
    let mut latest = BTreeMap::new();
    let mut timed = BTreeSet::new();
    for record in &restore.later {
        match record {
            Record::Change { change, by, at } => {
                // A role loses its holders when it is deleted, even if it is made again. So the deletion also
                // counts as a change of each right in the restored store that names the role, in either half.
                let is_dropped = |right: &&str| {
                    change.subject == Subject::Role
                        && change.value.is_none()
                        && right.split(' ').any(|part| part == change.entry)
                };
                let rights =
                    (change.subject == Subject::Role).then(|| restored.stored.entries(Subject::Right));
                for right in rights
                    .into_iter()
                    .flatten()
                    .map(|(right, _)| right)
                    .filter(is_dropped)
                {
                    latest.insert((Subject::Right, right), (*by, *at));
                }

                latest.insert((change.subject, &*change.entry), (*by, *at));
            }
            Record::Members(MemberRecord::Until { key, .. }) => timed.extend(PublicKey::from_hex(key)),
            _ => {}
        }
    }

    // Step 2: compare each of these entries in the two stores.
    let mut records = Vec::new();
    for ((subject, entry), (by, at)) in latest {
        let value = previous.stored.get(subject, entry);
        let restored_value = restored.stored.get(subject, entry);
        // The relay's name, description and icon neither permit nor restrict anything.
        let is_description = subject == Subject::Relay && ![WRITERS, READERS].contains(&entry);
        let previous_openness = openness(subject, value);
        let restored_openness = openness(subject, restored_value);
        // A key that has asked to vanish (NIP-62) must not get a new record that names it.
        let is_forgotten = key_of(subject, entry).is_some_and(|key| restore.has_vanished(&key, at));

        match subject {
            // A purge permanently deletes the events that an earlier ban or removal has quarantined. It names that
            // change by number, and the number may belong to another change in the restored store. So it is not
            // repeated.
            Subject::Quarantine if value != restored_value => restore.count_lost("purges", 1),
            // A membership, role or right was given and withdrawn after the backup, so neither store has it. The
            // withdrawal is still recorded. Otherwise, merging a backup from between those two changes
            // (`esker restore --merge`) could give it again.
            _ if value.is_none() && restored_value.is_none() && can_grant(subject) && !is_forgotten => {
                let change = Change::new(subject, entry, None);
                records.push(Record::Change { change, by, at });
            }
            _ if value == restored_value => {}
            // The next three arms are changes that do not restrict. They are only reported.
            _ if is_description || previous_openness == restored_openness => {
                restore.count_lost("other changes of the settings", 1);
            }
            _ if previous_openness > restored_openness
                && matches!(restored_value, Some(Value::Denied(_))) =>
            {
                restore.count_lost("lifted bans", 1);
            }
            _ if previous_openness > restored_openness => {
                restore.count_lost("new members, roles and permissions", 1);
            }
            // The previous store permits less, so the change is repeated.
            _ => {
                let change = Change::new(subject, entry, value.cloned());
                restore.count_kept(
                    if change.denies() {
                        "bans"
                    } else {
                        "withdrawn memberships, roles and permissions"
                    },
                    1,
                );
                records.push(Record::Change { change, by, at });
            }
        }
    }

    // Step 3: a membership that ends earlier in the previous store is a restriction too.
    for key in timed.iter().filter(|key| restored.is_member(key)) {
        if let Some(end) = previous.stored.membership_ends.until(key)
            && restored
                .stored
                .membership_ends
                .until(key)
                .is_none_or(|own| end < own)
        {
            restore.count_kept("shortened memberships", 1);
            records.push(Record::until(key, end));
        }
    }

    // Step 4: store the records. Each chunk becomes one action, which operators can undo as a whole.
    for part in records.chunks(CHANGES_PER_ACTION) {
        restore.node.store_action(part.to_vec()).await?;
    }

    // A damaged record of the previous store may have been a restriction, so the report mentions it.
    restore.count_damaged(
        "unreadable changes of the settings",
        previous.stored.unreadable.size(),
    );
    Ok(())
}
