//! Finds the store's new events, for a mirror or a client to upload.
//!
//! Stored events come from the store's change log. Ephemeral events and fail-overs are not in the log, so an observer
//! of the store collects them.

use std::{
    mem,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use esker_events_api::{Change, EventStore, LogPosition, LogTail, Observing, Tailed};
use esker_nostr::{Event, Filter};
use futures_util::FutureExt as _;
use tokio::sync::Notify;

use crate::{Error, Seen};

/// The most ephemeral events that wait to be taken.
const MAX_WAITING_EPHEMERAL: usize = 1_000;

pub(crate) struct Following {
    store: Arc<dyn EventStore>,
    /// The reader of the store's log. `None` if no filter needs it.
    tail: Option<LogTail>,
    /// True if the log may have unread changes.
    is_tail_due: bool,
    inbox: Arc<Inbox>,
    /// Keeps the observer registered until it is dropped.
    _observing: Observing,
    /// The ids of the latest events that the relay has sent, which are not sent back.
    pub(crate) from_relay: Seen,
    /// The events that the relay has accepted since the latest pass began. The log and the pass can both
    /// find an event, and only the first sends it. Each pass starts with an empty set, because the relay may
    /// have lost events.
    pub(crate) delivered: Seen,
}

/// What the store tells its observers, and its log does not.
#[derive(Default)]
pub(crate) struct StoreNotices {
    /// The ephemeral events that the store has accepted. They get no offset in the log.
    pub(crate) ephemeral: Vec<Arc<Event>>,
    /// True if the database has changed its primary, and so may have lost commits.
    pub(crate) has_failed_over: bool,
}

/// The result of one read of the store's log.
pub(crate) enum LogPage {
    Changes(Vec<Change>),
    /// The position was invalid, for example after a restore, so the reader has skipped to the end of the log.
    Skipped,
}

/// The notices that the store's observer has collected.
#[derive(Default)]
struct Inbox {
    notices: Mutex<StoreNotices>,
    arrived: Notify,
}

impl Inbox {
    fn lock(&self) -> MutexGuard<'_, StoreNotices> {
        self.notices.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Following {
    /// Starts to observe the store. The observer adds the id of each ephemeral event to `ephemeral`, so that the event
    /// is recognised if the relay sends it back.
    pub(crate) fn new(store: &Arc<dyn EventStore>, ephemeral: Arc<Seen>) -> Self {
        let inbox = Arc::<Inbox>::default();
        let shared = Arc::clone(&inbox);
        let observe = move |changes: &[Change]| {
            ephemeral.add_ephemeral(changes);
            let mut notices = shared.lock();
            // The store signals a fail-over with an empty batch.
            notices.has_failed_over |= changes.is_empty();
            for change in changes {
                if let Change::Accepted(accepted) = change
                    && accepted.offset.is_none()
                    && notices.ephemeral.len() < MAX_WAITING_EPHEMERAL
                {
                    notices.ephemeral.push(Arc::clone(&accepted.event));
                }
            }

            if notices.has_failed_over || !notices.ephemeral.is_empty() {
                shared.arrived.notify_one();
            }
        };

        Self {
            store: Arc::clone(store),
            tail: None,
            is_tail_due: true,
            inbox,
            _observing: Observing::new(store, observe),
            from_relay: Seen::default(),
            delivered: Seen::default(),
        }
    }

    /// Reads the log from `after` on, for the events that match these filters.
    pub(crate) fn follow_log(&mut self, after: LogPosition, filters: &[Filter]) {
        self.tail = Some(LogTail::new(Arc::clone(&self.store), Some(after)).only(filters));
        self.is_tail_due = true;
    }

    pub(crate) fn ignore_log(&mut self) {
        self.tail = None;
    }

    /// Returns the position up to which the log was read, if the log is followed.
    pub(crate) fn position(&self) -> Option<LogPosition> {
        self.tail.as_ref()?.position()
    }

    pub(crate) fn take_notices(&mut self) -> StoreNotices {
        let notices = mem::take(&mut *self.inbox.lock());
        if notices.has_failed_over {
            self.from_relay = Seen::default();
        }
        notices
    }

    /// Reads the next page of the log. Returns `None` if there is nothing to read, or if the outbox has no free slots.
    pub(crate) async fn read_log(&mut self, has_free_slots: bool) -> Result<Option<LogPage>, Error> {
        let Some(tail) = &mut self.tail else {
            return Ok(None);
        };
        self.is_tail_due = self.is_tail_due || tail.wait().now_or_never().is_some();
        if !self.is_tail_due || !has_free_slots {
            return Ok(None);
        }

        let tailed = tail.read().await?;
        self.is_tail_due = !tail.is_at_end();
        Ok(Some(match tailed {
            Tailed::Changes(changes) => LogPage::Changes(changes),
            // Changes that were read before are lost. The next read continues from where the log has forked.
            Tailed::WentBack => LogPage::Changes(Vec::new()),
            _ => {
                tail.seek(Some(self.store.log().end().await?));
                LogPage::Skipped
            }
        }))
    }

    /// Waits until the store has news. The log is ignored unless the outbox `has_free_slots`. This is cancel safe.
    pub(crate) async fn wait(&mut self, has_free_slots: bool) {
        let Some(tail) = self.tail.as_ref().filter(|_| has_free_slots) else {
            return self.inbox.arrived.notified().await;
        };
        if !self.is_tail_due {
            tokio::select! {
                () = tail.wait() => self.is_tail_due = true,
                () = self.inbox.arrived.notified() => {}
            }
        }
    }
}
