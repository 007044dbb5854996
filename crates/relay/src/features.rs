//! Plugs the relay's features, such as members, rooms and hooks, into a node (RELAY-100).
//!
//! The node's core knows these features only through traits. This is the only list of parts, so checks, copies and
//! restores cover exactly these, in this order.

use std::sync::Arc;

use crate::{
    community::{Members, RoomVisibility, Rooms},
    hooks::{Hook, HookState},
    mirrors::{DeletedEvents, SyncPositions},
    node::Extensions,
    state::{
        AccessState, FollowLists, Keys, LeaderState, OldVersions, RetentionState, SettingsStream,
        VanishProgress,
    },
};

/// Returns the features of a node that has these hooks.
pub(crate) fn extensions(hooks: &[Hook]) -> Extensions {
    let rooms = Arc::new(Rooms::default());
    Extensions {
        visibility: Arc::new(RoomVisibility {
            rooms: Arc::clone(&rooms),
        }),
        membership: Arc::new(Members),
        parts: vec![
            Arc::new(Keys),
            Arc::new(SettingsStream),
            Arc::new(Members),
            rooms,
            Arc::new(OldVersions),
            Arc::new(RetentionState),
            Arc::new(AccessState),
            Arc::new(VanishProgress),
            Arc::new(LeaderState),
            Arc::new(HookState::new(hooks)),
            Arc::new(SyncPositions),
            Arc::new(FollowLists),
            Arc::new(DeletedEvents::default()),
            #[cfg(feature = "media")]
            Arc::new(crate::media::Files),
            #[cfg(feature = "serve-tls")]
            Arc::new(crate::tls::CertificateState),
        ],
    }
}

#[cfg(test)]
impl crate::node::Node {
    /// A node whose settings are kept in memory.
    pub(crate) fn in_memory(
        store: Arc<dyn esker_events_api::EventStore>,
        settings: crate::settings::Settings,
    ) -> Arc<Self> {
        let engine = esker_coord_memory::MemoryEngine::open(esker_coord_memory::Options::default());
        let clock = esker_events_api::Clock::manual(crate::settings::tests::NOW);
        Self::new(
            store,
            esker_coord_runtime::Store::new(engine),
            clock,
            settings,
            extensions(&[]),
        )
    }
}

#[cfg(test)]
mod tests;
