//! The one list of the relay's state, and the optional features behind the core's traits (RELAY-100).

use std::sync::Arc;

use crate::{
    community::{Members, RoomVisibility, Rooms},
    hooks::{Hook, HookState},
    mirrors::SyncPositions,
    node::Extensions,
    state::{AccessState, Keys, LeaderState, RetentionState, SettingsStream, VanishProgress},
};

/// The extensions of a node with these hooks.
pub(crate) fn extensions(hooks: &[Hook]) -> Extensions {
    let rooms = Arc::new(Rooms::default());
    Extensions {
        visibility: Arc::new(RoomVisibility(Arc::clone(&rooms))),
        membership: Arc::new(Members),
        parts: vec![
            Arc::new(Keys),
            Arc::new(SettingsStream),
            Arc::new(Members),
            rooms,
            Arc::new(RetentionState),
            Arc::new(AccessState),
            Arc::new(VanishProgress),
            Arc::new(LeaderState),
            Arc::new(HookState::new(hooks)),
            Arc::new(SyncPositions),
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
            esker_coord_api::Store::new(engine),
            clock,
            settings,
            extensions(&[]),
        )
    }
}

#[cfg(test)]
mod tests;
