//! Decides which events of rooms a hook gets.

use std::sync::Arc;

use esker_events_api::{Guard as _, audience};
use esker_nostr::{Canonical, Event, Filter, Keys};

use super::Hook;
use crate::{
    node::{Node, Visibility},
    services::ServiceError,
};

impl Hook {
    /// Returns the guard that decides which events of rooms the hook gets. The hook reads as its own key, if it has
    /// one, and may also read the rooms that `filter` names.
    pub(super) fn visibility(&self, node: &Arc<Node>, filter: &Filter) -> Visibility {
        node.visibility(self.keys.get().map(Keys::public).into_iter().collect())
            .for_new_events()
            .with_rooms_of(filter)
    }
}

/// Returns `false` if a moderator has deleted the event, or the hook may no longer read its room.
pub(super) async fn may_see(hook: &Hook, node: &Arc<Node>, event: &Event) -> Result<bool, ServiceError> {
    let visibility = hook.visibility(node, &hook.filter);

    // A job's payload lacks the audience that a reply in a room was stored with, and the guard needs it. So find the
    // room of the reply's parent, and rebuild the stored form.
    let mut stored = event.json().clone();
    if let Some(audiences) = node.store.audiences()
        && node.guards_events()
        && audience::is_reply(event)
        && let [room, ..] = &audience::ParentLookup::of(audiences, event).await?.rooms[..]
    {
        stored = event.with_audience(room, None, false).stored().clone();
    }

    if visibility.sees(Canonical::new(&stored)) {
        return Ok(true);
    }

    // The guard also hides events while this node's view of the rooms lags behind the store. Catch up and check again,
    // in a write turn, so that the view cannot fall behind meanwhile.
    let _turn = node.begin_short().await?;
    visibility
        .catch_up(node.store.log().end().await?.offset())
        .await?;
    Ok(visibility.sees(Canonical::new(&stored)))
}
