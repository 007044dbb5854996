//! Tells the author of a held reply that nobody else can read it yet (RELAY-197).

use std::{collections::HashSet, sync::Arc};

use esker_events_api::audience::{self, Reach, held};
use esker_nostr::{Event, EventFields as _, EventId, Filter};

use crate::node::Node;

/// The text of a held reply's `OK`.
pub(super) const MESSAGE: &str = "held: only you can read this reply until the relay has the events that it \
    answers, because they may belong to a private group";

/// Finds the held replies among events that were just inserted. It reads the store only if there are candidates.
pub(super) async fn find(node: &Node, events: &[Arc<Event>]) -> HashSet<EventId> {
    let has_held_replies = node.extensions.visibility.has_held_replies();

    // The candidates are the events that were marked for holding, and any reply whose parent might be held. Only
    // reading them back tells which ones the store really holds.
    let ids: Vec<_> = events
        .iter()
        .filter(|event| held::is_held(event) || has_held_replies && audience::is_reply(event))
        .map(|event| event.id())
        .collect();
    let Some(store) = node.store.audiences().filter(|_| !ids.is_empty()) else {
        return HashSet::new();
    };

    // The events are stored either way, so a failed read only costs the explanation.
    let reach = Reach::ALL;
    let read = audience::read(store, vec![Filter::default().ids(ids)], &reach);
    let (stored, _) = Box::pin(read).await.unwrap_or_default();
    stored
        .iter()
        .filter(|event| held::is_held(event))
        .map(Event::id)
        .collect()
}

#[cfg(test)]
mod tests {
    use esker_events_api::{EventStore as _, Options};
    use esker_events_memory::MemoryStore;
    use esker_nostr::Keys;

    use super::*;
    use crate::settings::tests::{event, settings};

    #[tokio::test]
    async fn relay_197_every_held_reply_of_a_batch_is_found() {
        let parents = [1, 2, 3].map(|age| Arc::new(event(1, 11, age, &[])));
        let replies = parents.each_ref().map(|parent| {
            let reply = Keys::from_seed(2).sign(7, 1, &[vec!["e", &parent.id().to_string()]], "");
            held::mark(Arc::new(reply))
        });

        let store = MemoryStore::open(Options::default());
        store.insert(Arc::clone(&parents[1])).await;
        store.insert_batch(replies.to_vec()).await;
        let node = Node::in_memory(Arc::new(store), settings(|_| {}));

        assert_eq!(
            find(&node, &replies).await,
            [replies[0].id(), replies[2].id()].into()
        );
    }
}
