//! Ends a key's rooms together with its membership of the relay, and gives them back if that is undone (RELAY-232).

use esker_events::{Turn, TurnError};
use esker_nostr::PublicKey;

use super::{
    Edit, Edits, RoomDraft, Rooms, Standing,
    room::{EndedMembership, Participant},
};
use crate::{
    node::{Node, SettingsDiff, insert_own},
    settings::Record,
};

const EDITS_PER_RECORD: usize = 500;

/// Ends the rooms of those `keys` whose membership the changes end. A ban only suspends it.
pub(crate) async fn end(
    node: &Node,
    turn: &mut Turn<'_>,
    diff: &SettingsDiff<'_>,
    keys: impl IntoIterator<Item = PublicKey>,
) -> Result<(), TurnError> {
    let SettingsDiff { before, after, .. } = diff;
    let at = diff.records.iter().find_map(|record| match record {
        Record::Change { at, .. } => Some(*at),
        _ => None,
    });
    let Some(at) = at.filter(|_| after.has_membership()) else {
        return Ok(());
    };

    let has_ended = |key: &PublicKey| {
        let was_member = before.is_member(key) || before.is_banned(key) && !after.may_stay_in_rooms(key);
        was_member && !after.is_member(key) && !after.is_banned(key)
    };
    let keys: Vec<_> = keys.into_iter().filter(has_ended).map(|key| (key, at)).collect();
    edit(node, turn, &keys, |person, at| {
        let roles = person.roles.clone();
        (person.standing == Standing::Member).then(|| Participant {
            standing: Standing::Left,
            roles: Vec::new(),
            ended: Some(EndedMembership { at, roles }),
            last_notice_at: person.last_notice_at,
        })
    })
    .await
}

/// Gives back the rooms that each key lost at its time, if it is a member again.
pub(crate) async fn reinstate(node: &Node, mut keys: Vec<(PublicKey, i64)>) -> Result<(), TurnError> {
    keys.retain(|(key, _)| node.settings().is_member(key));
    if keys.is_empty() || !node.settings().hides_unknown_rooms() {
        return Ok(());
    }

    let mut turn = node.begin_short().await?;
    edit(node, &mut turn, &keys, |person, at| {
        let ended = person.ended.clone().filter(|ended| ended.at == at)?;
        Some(Participant {
            standing: Standing::Member,
            roles: ended.roles,
            ended: None,
            last_notice_at: person.last_notice_at,
        })
    })
    .await?;
    turn.commit().await
}

/// Replaces each key's entry in each room by the result of `change`, and tells the clients.
async fn edit(
    node: &Node,
    turn: &mut Turn<'_>,
    keys: &[(PublicKey, i64)],
    change: impl Fn(&Participant, i64) -> Option<Participant>,
) -> Result<(), TurnError> {
    if keys.is_empty() {
        return Ok(());
    }

    let mut draft = RoomDraft::begin(node, turn).await?;
    let mut edits = Edits::new();
    for (id, room) in node.part::<Rooms>().all() {
        for (key, at) in keys.iter().filter(|_| !room.is_damaged && !room.is_purged()) {
            if let Some(mut person) = room.people.get(key).and_then(|person| change(person, *at)) {
                // Clients go by the newest notice about a key.
                person.last_notice_at = draft.now.max(person.last_notice_at.saturating_add(1));
                edits.push((id.clone(), Edit::Person(key.to_string(), person)));
            }
        }
    }

    for edits in edits.chunks(EDITS_PER_RECORD).map(<[_]>::to_vec) {
        let record = draft.sign_record(edits.clone());
        let notices = draft.sign_notices(&edits, &record);
        insert_own(turn, [vec![record], notices].concat()).await?;
    }
    draft.finish(turn).await.map(drop)
}
