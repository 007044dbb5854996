//! Runs the contract's suite on memory. The model test compares memory with itself, which tests the comparison.

use std::sync::Arc;

use esker_coord_memory::MemoryEngine;
use esker_coord_runtime::Store;
use esker_events_api::{EventStore, Options};
use esker_events_memory::MemoryStore;
use esker_events_suite::Engine;

struct Memory(Arc<MemoryStore>, Store);

impl Engine for Memory {
    const HAS_BUDGET: bool = false;

    async fn open(options: Options) -> Self {
        let coordination = MemoryEngine::open(esker_coord_memory::Options::default());
        Self(Arc::new(MemoryStore::open(options)), Store::new(coordination))
    }

    fn store(&self) -> Arc<dyn EventStore> {
        self.0.clone()
    }

    fn coordination(&self) -> Option<Store> {
        Some(self.1.clone())
    }
}

esker_events_suite::suite!(Memory);
