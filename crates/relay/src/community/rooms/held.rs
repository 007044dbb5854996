//! The maintenance of held replies: their authors, their release when a public parent arrives, and their line
//! in the health report (RELAY-156, 157).
//!
//! The leader makes passes through the held replies, and moves each one whose parent has arrived to the parent's room,
//! or makes it public.

use std::{
    collections::HashSet,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

use esker_events_api::{
    Change, Error, EventStore,
    audience::held::{self, HeldReplies},
};
use esker_nostr::{EventFields as _, PublicKey};
use esker_support::format::number;
use parking_lot::RwLock;
use tokio::{
    sync::{Mutex, Notify},
    time::{Instant, sleep},
};

use super::Rooms;
use crate::{
    finding::{Finding, Level},
    node::Node,
    services::{Service, ServiceError},
};

/// The shortest and the longest pause between two passes through the held replies.
const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// The pause after a pass is the pass's duration times the number of held replies, but the factor is at most this.
/// Passes through many replies therefore take about 1% of the time.
const PAUSE_FACTOR: u32 = 100;
/// The most held replies that the health report counts.
const COUNT_MAX: u64 = 10_000;
/// Once this many replies are held, the relay holds no more for authors who are in no room.
const STRANGER_LIMIT: u64 = 1000;

/// The keys that have had a held reply since the node started. Only their queries look among the held
/// replies.
#[derive(Default)]
pub(super) struct HeldAuthors {
    keys: RwLock<HashSet<PublicKey>>,
    /// True if `keys` is not empty. Reading it needs no lock.
    has_any: AtomicBool,
    /// True if a reply was held since the leader's last pass began.
    has_new: AtomicBool,
    /// The last count of the held replies, plus the replies that were held since.
    count: AtomicU64,
    /// The time at which `count` is due to be read from the store again.
    recount_at: Mutex<Option<Instant>>,
    /// Notified after each commit, because it may have brought a parent.
    committed: Notify,
}

impl HeldAuthors {
    pub(super) fn has_any(&self) -> bool {
        self.has_any.load(SeqCst)
    }

    pub(super) fn has_one_of(&self, keys: &[PublicKey]) -> bool {
        self.has_any() && keys.iter().any(|key| self.keys.read().contains(key))
    }

    fn add(&self, key: PublicKey) {
        self.keys.write().insert(key);
        self.has_any.store(true, SeqCst);
        self.has_new.store(true, SeqCst);
        self.count.fetch_add(1, SeqCst);
    }

    /// Returns the number of held replies, up to [`COUNT_MAX`]. It may include some that were released since
    /// the last count.
    async fn count(&self, store: &dyn EventStore) -> Result<u64, Error> {
        let mut recount_at = self.recount_at.lock().await;
        let started = Instant::now();
        if recount_at.is_none_or(|due| due <= started) {
            let found = held::count(store, COUNT_MAX).await?;
            self.count.store(found, SeqCst);
            *recount_at = Some(Instant::now() + pause(found, started.elapsed()));
        }
        Ok(self.count.load(SeqCst).min(COUNT_MAX))
    }

    /// Returns `true` if the relay holds no further replies for authors who are in no room.
    pub(super) async fn is_full(&self, store: &dyn EventStore) -> Result<bool, Error> {
        Ok(self.has_any() && self.count(store).await? >= STRANGER_LIMIT)
    }

    /// Adds the authors of the held replies that the store already has.
    pub(super) async fn load(&self, store: &dyn EventStore) -> Result<(), Error> {
        let mut pages = HeldReplies::find(store).await?;
        while let Some(replies) = pages.next_page().await? {
            for reply in replies {
                self.add(reply.pubkey());
            }
            self.committed.notify_one();
        }
        Ok(())
    }

    /// Notes the held replies of a commit. Returns `true` if they are the first that this node has seen.
    pub(super) fn observe(&self, changes: &[Change]) -> bool {
        let was_empty = !self.has_any();
        for change in changes {
            if let Change::Accepted(accepted) = change
                && held::is_held(&accepted.event)
            {
                self.add(accepted.event.pubkey());
            }
        }

        let has_any = self.has_any();
        if has_any {
            self.committed.notify_one();
        }
        has_any && was_empty
    }
}

pub(crate) fn service() -> Service {
    Service::on_leader("held replies", settle)
}

/// The pause after a pass that has found a number of held replies.
fn pause(found: u64, elapsed: Duration) -> Duration {
    let factor = u32::try_from(found).unwrap_or(u32::MAX).min(PAUSE_FACTOR);
    (elapsed * factor).clamp(PAUSE_MIN, PAUSE_MAX)
}

/// Releases the held replies whose parents have arrived. It makes a pass after each commit, as long as any
/// reply is held.
async fn settle(node: Arc<Node>) -> Result<(), ServiceError> {
    let authors = &node.part::<Rooms>().held_authors;
    // True if the last pass found held replies, whose parents any commit may bring.
    let mut has_waiting = authors.has_any();
    loop {
        if authors.has_new.swap(false, SeqCst) || has_waiting {
            let started = Instant::now();
            let found = held::settle_once(&*node.store).await?;
            has_waiting = found > 0;
            sleep(pause(found, started.elapsed())).await;
        }
        authors.committed.notified().await;
    }
}

/// The line of the health report, once a reply has been held.
pub(super) async fn finding(node: &Node) -> Result<Option<Finding>, Error> {
    let authors = &node.part::<Rooms>().held_authors;
    if !authors.has_any() {
        return Ok(None);
    }

    let count = authors.count(&*node.store).await?;
    let finding = if count == 0 {
        Level::Ok.of("replies", "no reply is held")
    } else {
        let subject = match count {
            1 => "1 reply is".to_owned(),
            COUNT_MAX => format!("at least {} replies are", number(count)),
            _ => format!("{} replies are", number(count)),
        };
        Level::Warning
            .of("replies", format!("{subject} held, because the parent is missing and may be private"))
            .remedy("see `esker room held`; wait for a mirror to catch up, or fetch the parents with `esker room move-in` or \
                `esker restore --merge`. Otherwise `esker room release` publishes replies irreversibly, and `esker room discard` deletes them")
    };

    Ok(Some(finding.gauge(
        "esker_held_replies",
        "Replies that wait for a missing parent, up to 10,000.",
        count,
    )))
}
