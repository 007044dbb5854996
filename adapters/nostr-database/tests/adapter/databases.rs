//! The databases under test, and short ways to make events.

use std::sync::{Arc, LazyLock};

use esker_events::{EventStore, Keys, Preset};
use esker_nostr_database::EskerDatabase;
use esker_testing::postgres;
use nostr_lmdb::NostrLMDB;
use nostr_sdk::prelude::*;
use tempfile::TempDir;

/// An engine of Esker.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Engine {
    Memory,
    Sqlite,
    Postgres,
}

/// Esker's database and those of rust-nostr, all empty at first.
pub(crate) struct Databases {
    pub(crate) store: Arc<dyn EventStore>,
    pub(crate) esker: EskerDatabase,
    pub(crate) memory: MemoryDatabase,
    pub(crate) lmdb: NostrLMDB,
    _folder: TempDir,
    _postgres: Option<postgres::Database>,
}

impl Databases {
    pub(crate) async fn open(engine: Engine) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let postgres = (engine == Engine::Postgres).then(postgres::Database::new);
        let url = match &postgres {
            Some(database) => database.url(),
            None if engine == Engine::Memory => "memory:".to_owned(),
            None => folder.path().join("notes.db").to_str().unwrap().to_owned(),
        };
        // The search index of a store on a server would be in the working directory.
        let preset = Preset::client().search(postgres.is_none());
        let events = preset.open(&url).await.unwrap();
        let options = MemoryDatabaseOptions {
            events: true,
            max_events: None,
        };
        Self {
            store: Arc::clone(events.store()),
            esker: EskerDatabase::from(&events),
            memory: MemoryDatabase::with_opts(options),
            lmdb: NostrLMDB::open(folder.path().join("lmdb")).unwrap(),
            _folder: folder,
            _postgres: postgres,
        }
    }

    /// Esker's database, the one in memory, and LMDB, in this order everywhere.
    pub(crate) fn all(&self) -> [&dyn NostrDatabase; 3] {
        [&self.esker, &self.memory, &self.lmdb]
    }
}

/// The keys of four authors.
static KEYS: LazyLock<[Keys; 4]> = LazyLock::new(|| [0, 1, 2, 3].map(Keys::from_seed));

/// An event of one of the authors.
pub(crate) fn event(author: usize, kind: u16, time: i64, tags: &[&[&str]], content: &str) -> Event {
    let tags: Vec<_> = tags.iter().map(|tag| tag.to_vec()).collect();
    let event = KEYS[author].sign(kind, time, &tags, content);
    Event::from_json(event.json()).unwrap()
}

pub(crate) fn key(author: usize) -> PublicKey {
    PublicKey::from_byte_array(KEYS[author].public().0)
}
