//! The events that an undo brings back. The change log shows them as new, but hooks have had them (RELAY-52).

use std::collections::HashSet;

use esker_events_turn::{Turn, TurnError};
use esker_nostr::EventId;

use super::follower;
use crate::{node::Node, services::ServiceError};

/// The state has the offset of the last such event, and then the prefixes of their ids.
const STATE: &str = "relay.restored";
/// The offset while there are more to come.
const OPEN: i64 = i64::MAX;

type Prefix = [u8; 8];

fn prefix(id: EventId) -> Prefix {
    id.0.as_chunks().0[0]
}

/// Call this before events are restored, and with none after the last. It does nothing in a store that never had a hook.
pub(crate) async fn announce(node: &Node, ids: &[EventId]) -> Result<(), ServiceError> {
    let log = node.store.log();
    if log.state_of(follower::STATE.to_owned()).await?.is_none() {
        return Ok(());
    }
    let last = if ids.is_empty() {
        log.end().await?.offset()
    } else {
        OPEN
    };
    let mut turn = node.begin().await?;
    let mut state = turn.state(STATE).await?.unwrap_or_default();
    state.splice(..size_of::<i64>().min(state.len()), last.to_be_bytes());
    state.extend(ids.iter().copied().flat_map(prefix));
    turn.save_state(STATE, Some(state)).await?;
    Ok(turn.commit().await?)
}

/// The announced events.
pub(super) struct Restored(HashSet<Prefix>);

impl Restored {
    /// Reads them, and forgets them if the turn moves the hooks past the last.
    pub(super) async fn read(turn: &mut Turn<'_>, offset: i64) -> Result<Self, TurnError> {
        let state = turn.state(STATE).await?.unwrap_or_default();
        let Some((last, prefixes)) = state.as_chunks().0.split_first() else {
            return Ok(Self(HashSet::new()));
        };
        if offset >= i64::from_be_bytes(*last) {
            turn.save_state(STATE, None).await?;
        }
        Ok(Self(prefixes.iter().copied().collect()))
    }

    pub(super) fn has(&self, id: EventId) -> bool {
        self.0.contains(&prefix(id))
    }
}
