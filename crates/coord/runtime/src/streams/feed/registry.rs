//! The feeds of this process, so that a new subscription finds the one of its stream. A feed removes itself when its last
//! reader is gone.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    sync::{Arc, Mutex, Weak},
};

use esker_db_api::Instant;

use super::{Feed, lock, rounds::RoundTimer};
use crate::{Name, Stream, WakeReceiver};

/// The feeds that have readers, by the address of their engine. A feed keeps its engine alive, so the address is unique.
static FEEDS: Mutex<BTreeMap<usize, EngineFeeds>> = Mutex::new(BTreeMap::new());

struct EngineFeeds {
    /// All feeds of an engine count their ticks from this moment.
    first_tick: Instant,
    by_stream: BTreeMap<Name, Weak<Feed>>,
}

/// Returns `true` if the stream has subscriptions on its store.
pub fn has_subscriptions(stream: &Stream) -> bool {
    Feed::find(stream).is_some()
}

impl Feed {
    pub(super) fn find(stream: &Stream) -> Option<Arc<Self>> {
        let feeds = lock(&FEEDS);
        feeds
            .get(&engine_address(stream))?
            .by_stream
            .get(&stream.name)?
            .upgrade()
    }

    pub(super) fn find_or_begin(stream: &Stream, wakes: WakeReceiver) -> Arc<Self> {
        let mut feeds = lock(&FEEDS);
        let feeds = feeds
            .entry(engine_address(stream))
            .or_insert_with(|| EngineFeeds {
                first_tick: Instant::now(),
                by_stream: BTreeMap::new(),
            });
        let known = feeds.by_stream.entry(stream.name.clone()).or_default();
        known.upgrade().unwrap_or_else(|| {
            let feed = Arc::new(Self {
                stream: stream.clone(),
                round_timer: RoundTimer::new(feeds.first_tick, wakes),
                state: Mutex::default(),
            });
            *known = Arc::downgrade(&feed);
            feed
        })
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        let mut engines = lock(&FEEDS);
        let Entry::Occupied(mut feeds) = engines.entry(engine_address(&self.stream)) else {
            return;
        };
        let by_stream = &mut feeds.get_mut().by_stream;
        // A new feed may have taken the place already.
        if by_stream
            .get(&self.stream.name)
            .is_some_and(|feed| feed.strong_count() == 0)
        {
            by_stream.remove(&self.stream.name);
        }
        if by_stream.is_empty() {
            feeds.remove();
        }
    }
}

fn engine_address(stream: &Stream) -> usize {
    Arc::as_ptr(&stream.engine).addr()
}
