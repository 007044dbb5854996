//! The lists and notices that the relay signs about its members (RELAY-54).
//!
//! The lists name the members, describe a role, or name the keys that may create rooms. A *notice* announces that one
//! key was added or removed. Members who only come from contact lists are left out.
//!
//! The lists are derived from the settings, and are signed in the write turn that changes those. The tag `["-"]` marks
//! an event as protected (NIP-70), so that nobody else can republish it.
//!
//! Clients go by the newest event. So a notice must be dated after the last notice about its key, and a role's list
//! after the last deletion of that role, even if that date is ahead of the clock.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
};

use esker_events::{Turn, TurnError};
use esker_nostr::{Event, EventFields, Filter, PublicKey, kind};

use super::invites::InviteState;
use crate::{
    community::{
        lists::{List, SignedLists, tag},
        rooms::may_create,
    },
    kinds::{MEMBER_ADDED, MEMBER_REMOVED, MEMBERS, ROLE, ROOM_CREATORS},
    node::{Node, SettingsDiff, insert_own},
    settings::{DAY, Record, Settings, Subject, key_of},
    tags::values,
};

/// Returns the lists that these settings demand. The list of the members comes first.
pub(crate) fn lists(settings: &Settings) -> Vec<List> {
    let mut lists = Vec::new();
    if settings.rules.has_members {
        // A member's tag is `["member", key, roles...]`. `roles_of` also yields single methods, which are left out.
        let member = |key: PublicKey| {
            let roles = settings
                .roles_of(key)
                .filter(|right| settings.stored.is_role(right));
            let roles = roles.map(str::to_owned);
            ["member".to_owned(), key.to_string()]
                .into_iter()
                .chain(roles)
                .collect()
        };
        lists.push(List::new(
            MEMBERS,
            "",
            [tag(["-"])].into_iter().chain(settings.members().map(member)),
        ));

        lists.extend(
            settings
                .stored
                .roles()
                .map(|(id, text)| role_list(settings, id, text)),
        );
    }

    if settings.rules.has_rooms {
        // The list is public. It names members other than operators only if the list of members shows them
        // anyway.
        let names_all = settings.rules.has_members
            && settings.rules.room_creators != crate::settings::Creators::Operators;
        let creators: Box<dyn Iterator<Item = PublicKey>> = if names_all {
            Box::new(settings.members())
        } else {
            Box::new(
                settings
                    .operators()
                    .into_iter()
                    .filter(|key| settings.is_member(key)),
            )
        };
        let creators = creators.filter(|key| may_create(settings, *key));
        lists.push(List::new(
            ROOM_CREATORS,
            "",
            creators.map(|key| tag(["p", &key.to_string()])),
        ));
    }

    lists
}

/// Returns the list that describes a role. The role's `text` has the form `label: description`, or is only one of
/// the two.
fn role_list(settings: &Settings, id: &str, text: &str) -> List {
    // If the role has a style, a text without `: ` is its label. Otherwise that text is its description, and the id is
    // the label.
    let style = InviteState::of(settings).role_styles.get(id);
    let unlabelled = if style.is_some() { (text, "") } else { (id, text) };
    let (label, description) = text.split_once(": ").unwrap_or(unlabelled);
    let color = style.and_then(|style| style.color.as_deref());
    let order = style.and_then(|style| style.order.as_deref());

    let fields = [
        ("label", Some(label)),
        ("description", Some(description)),
        ("color", color),
        ("order", order),
    ];
    let tags = fields
        .into_iter()
        .filter_map(|(name, value)| Some(tag([name, value.filter(|value| !value.is_empty())?])));
    List::new(ROLE, id, [tag(["-"])].into_iter().chain(tags))
}

/// Returns the keys whose membership the records may have changed, which are the candidates for a notice.
pub(super) fn affected(
    &SettingsDiff {
        before,
        after,
        records,
    }: &SettingsDiff<'_>,
) -> BTreeSet<PublicKey> {
    let mut keys = BTreeSet::new();
    for record in records {
        // `Record::Vanished` is skipped too, so a key that has vanished gets no notice.
        let Record::Change { change, .. } = record else {
            continue;
        };

        match key_of(change.subject, &change.entry) {
            Some(key) => drop(keys.insert(key)),
            // A change of a role or its permissions can make or unmake operators, who count as members. It may
            // affect any key that holds a grant.
            None if matches!(change.subject, Subject::Right | Subject::Role) => {
                keys.extend(
                    before
                        .stored
                        .grants
                        .holders()
                        .chain(after.stored.grants.holders()),
                );
            }
            None => {}
        }
    }
    keys
}

/// The date of the newest notice about each key, by the key in hexadecimal, and of the newest deletion of each role, by
/// the address of its list.
struct NewestDates(HashMap<String, i64>);

impl NewestDates {
    /// Reads the stored notices and deletions that match `filters`. Their `p` or `a` tags say what they are about.
    async fn read(turn: &mut Turn<'_>, filters: [Filter; 2]) -> Result<Self, TurnError> {
        let mut dates = HashMap::new();
        for event in turn.query(filters).await? {
            for subject in values(&event, "p").chain(values(&event, "a")) {
                let newest = dates.entry(subject.to_owned()).or_default();
                *newest = event.created_at().max(*newest);
            }
        }
        Ok(Self(dates))
    }

    /// Returns the first date from `earliest` on that is later than every event about `subject`.
    fn after(&self, subject: &str, earliest: i64) -> i64 {
        self.0
            .get(subject)
            .map_or(earliest, |newest| earliest.max(newest.saturating_add(1)))
    }
}

/// Signs and stores each list that differs from the settings, the notices about changed memberships, and deletions
/// for the roles that are gone. Returns the kind and name of each changed list.
pub(super) async fn sign(
    node: &Node,
    turn: &mut Turn<'_>,
    diff: SettingsDiff<'_>,
) -> Result<Vec<(u16, String)>, TurnError> {
    let SettingsDiff { before, after, .. } = diff;
    let keys = node.own_signer().await?.keys();
    let now = node.clock.now();

    let filter = Filter::default().kinds([MEMBERS, ROLE, ROOM_CREATORS]);
    let mut signed = SignedLists::read(&*node.store, keys.public(), filter).await?;
    let affected_keys = affected(&diff);

    // A list that is dated more than a day ahead comes from a wrong clock, and would win over every later version
    // (RELAY-97). Delete it, and also the affected keys' notices that are as far ahead.
    let misdated = signed.take_after(now.saturating_add(DAY));
    if !misdated.is_empty() {
        let notices = Filter::default()
            .authors([keys.public()])
            .kinds([MEMBER_ADDED, MEMBER_REMOVED]);
        let notices = notices.tag('p', affected_keys.iter().map(ToString::to_string));
        let notices = turn.query([notices.since(now.saturating_add(DAY))]).await?;
        turn.delete(misdated.iter().chain(&notices).map(Event::id))
            .await?;
    }

    // Replace the stale lists. Those of roles are signed further down, because each must be dated after any
    // earlier deletion of its role.
    let mut stale = lists(after);
    stale.retain(|list| !signed.has(list));
    let mut changed: Vec<_> = stale.iter().map(|list| (list.kind, list.name.clone())).collect();
    let (roles, others): (Vec<_>, Vec<_>) = stale.into_iter().partition(|list| list.kind == ROLE);
    signed.replace(turn, keys, &others, now).await?;

    // Notices and the lists of roles exist only on a relay that publishes its members.
    if !after.rules.has_members {
        return Ok(changed);
    }

    // A key gets a notice if it is a member only before, or only after, the change.
    let configured = after.configured_keys();
    let notice =
        |key: PublicKey| match [before, after].map(|settings| settings.is_named_member(&key, &configured)) {
            [false, true] => Some((MEMBER_ADDED, key.to_string())),
            [true, false] => Some((MEMBER_REMOVED, key.to_string())),
            _ => None,
        };
    let notices: Vec<_> = affected_keys.into_iter().filter_map(notice).collect();

    let address = |role: &str| format!("{ROLE}:{}:{role}", keys.public());

    // Find the notices and deletions that the new events must be dated after. Only those that are dated now or later
    // matter.
    let own = Filter::default().authors([keys.public()]).since(now);
    let dates = NewestDates::read(
        turn,
        [
            own.clone()
                .kinds([MEMBER_ADDED, MEMBER_REMOVED])
                .tag('p', notices.iter().map(|(_, key)| &**key)),
            own.kinds([kind::DELETION])
                .tag('a', roles.iter().map(|role| address(&role.name))),
        ],
    )
    .await?;

    let event = |kind, at, about| Arc::new(keys.sign(kind, at, &[tag(["-"]), about], ""));
    let mut events = Vec::new();
    for (kind, key) in &notices {
        events.push(event(*kind, dates.after(key, now), tag(["p", key])));
    }
    // A role's list is dated after both its stored version and its last deletion.
    for role in &roles {
        events.push(role.sign(
            keys,
            dates.after(&address(&role.name), signed.next_time(role, now)),
        ));
    }

    let is_gone = |role: &&Event| role.kind() == ROLE && !after.stored.is_role(role.identifier());
    for role in signed.events().filter(is_gone) {
        let at = now.max(role.created_at().saturating_add(1));
        let name = role.identifier();
        events.push(event(kind::DELETION, at, tag(["a", &address(name)])));
        changed.push((ROLE, name.to_owned()));
    }

    insert_own(turn, events).await?;
    Ok(changed)
}
