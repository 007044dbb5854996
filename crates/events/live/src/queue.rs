//! The dispatcher's queue: commits and registrations, in the order in which they happened.
//!
//! The dispatcher is the only consumer, and takes all commands at once with [`Queue::drain`].

use std::{
    collections::VecDeque,
    sync::{
        Arc, Condvar, Mutex, MutexGuard,
        atomic::{AtomicUsize, Ordering},
        mpsc::SyncSender,
    },
    time::Duration,
};

use esker_events_api::{Change, Filters, search::Matcher};

use crate::{Counters, Options, Sink, observer::ObservationSender};

pub(crate) enum Command {
    /// The changes of one commit.
    Commit(Vec<Change>),
    /// Starts a registration in `slot`: the events that `matcher` accepts go to `target`.
    Register {
        slot: u32,
        matcher: Matcher,
        target: Target,
        /// The slot of a registration that the new one replaces. It ends in the same step.
        replaced: Option<u32>,
    },
    /// Ends the registration in this slot.
    Unregister(u32),
    /// The database has failed over, so changes that were already dispatched may be lost (STORE-L05).
    FailOver,
    /// Asks for a signal once all earlier commands are applied.
    Flush(SyncSender<()>),
}

impl Command {
    /// Returns `true` if the dispatcher must apply the command without `BATCH_DELAY`. A new registration can wait,
    /// because it has no effect before the next commit, which follows it in the queue.
    fn is_urgent(&self) -> bool {
        !matches!(self, Self::Register { replaced: None, .. } | Self::Unregister(_))
    }
}

/// The time for which commands that are not urgent are batched. Waking the dispatcher for each would cost as
/// much as a short query.
const BATCH_DELAY: Duration = Duration::from_millis(2);

/// The number of waiting commands that ends that delay early.
const BATCH_COMMANDS: usize = 32;

/// The receiver of a registration's events. A sink gets accepted events, and an observation also gets removals.
pub(crate) enum Target {
    Sink(Arc<dyn Sink>),
    Observer(ObservationSender),
}

/// The commands that wait for the dispatcher. Commits are bounded in bytes, and wait for free space. Registrations
/// need no bound, because the limits of connections bound them, and unregistering must always be possible.
pub(crate) struct Queue {
    state: Mutex<QueueState>,
    /// Wakes the dispatcher.
    ready: Condvar,
    /// Wakes the commits that wait for free space.
    not_full: Condvar,
    /// The limit on the size of the queued commits.
    backlog_bytes: usize,
    /// Whether filters with a search text (NIP-50) are matched.
    search: bool,
    /// The number of observations. Without one, removals are not queued.
    observations: AtomicUsize,
    pub(crate) counters: Arc<Counters>,
}

#[derive(Default)]
struct QueueState {
    commands: VecDeque<Command>,
    /// The size of the queued commits.
    bytes: usize,
    /// Set when a queued command is urgent, or when many are queued.
    is_due: bool,
    stopped: bool,
    /// The number of slots that were ever assigned. The queue assigns them, so that `register` can return a slot
    /// without waiting for the dispatcher.
    slots: u32,
    /// The slots that can be reused, because the dispatcher has removed their registrations.
    free: Vec<u32>,
}

impl Queue {
    pub(crate) fn new(options: &Options, counters: Arc<Counters>) -> Self {
        Self {
            state: Mutex::default(),
            ready: Condvar::new(),
            not_full: Condvar::new(),
            backlog_bytes: options.backlog_bytes,
            search: options.search,
            observations: AtomicUsize::new(0),
            counters,
        }
    }

    /// Queues a commit. Waits while the queue would exceed its limit.
    pub(crate) fn commit(&self, changes: &[Change]) {
        // The store signals a fail-over with an empty batch.
        if changes.is_empty() {
            return self.append(self.lock(), Command::FailOver);
        }

        let removals = self.observations.load(Ordering::SeqCst) > 0;
        let changes: Vec<_> = changes
            .iter()
            .filter(|change| removals || matches!(change, Change::Accepted(_)))
            .cloned()
            .collect();
        if changes.is_empty() {
            return;
        }

        let bytes = changes.iter().map(weight).sum::<usize>();
        let mut state = self.lock();
        // A queue without commits accepts one of any size, which would otherwise wait forever.
        let is_full = |state: &mut QueueState| {
            !state.stopped && state.bytes > 0 && state.bytes.saturating_add(bytes) > self.backlog_bytes
        };
        if is_full(&mut state) {
            self.counters.waits.add(1);
            state = self.not_full.wait_while(state, is_full).expect(NOT_POISONED);
        }

        state.bytes += bytes;
        self.append(state, Command::Commit(changes));
    }

    /// Queues a registration, and returns its slot. The registration in the slot `replaced` ends in the same step.
    pub(crate) fn register(&self, filters: Filters, target: Target, replaced: Option<u32>) -> u32 {
        if matches!(target, Target::Observer(_)) {
            self.observations.fetch_add(1, Ordering::SeqCst);
        }
        let matcher = Matcher::new(filters, self.search);

        let mut state = self.lock();
        let slot = state.free.pop().unwrap_or_else(|| {
            state.slots += 1;
            state.slots - 1
        });
        self.append(
            state,
            Command::Register {
                slot,
                matcher,
                target,
                replaced,
            },
        );
        slot
    }

    pub(crate) fn unregister(&self, slot: u32) {
        self.append(self.lock(), Command::Unregister(slot));
    }

    /// Notes that an observation has ended. After the last one, removals are no longer queued.
    pub(crate) fn observation_ended(&self) {
        self.observations.fetch_sub(1, Ordering::SeqCst);
    }

    /// Signals `done` once all earlier commands are dispatched. A stopped dispatcher drops `done` instead.
    pub(crate) fn flush(&self, done: SyncSender<()>) {
        self.append(self.lock(), Command::Flush(done));
    }

    /// Stops the dispatcher once the queue is empty. Later commands are ignored.
    pub(crate) fn stop(&self) {
        self.lock().stopped = true;
        self.ready.notify_one();
        self.not_full.notify_all();
    }

    /// Drops the remaining commands after the dispatcher's end, so that no caller waits for them.
    pub(crate) fn abandon(&self) {
        self.stop();
        let left = std::mem::take(&mut self.lock().commands);
        drop(left);
    }

    /// Waits for commands, and moves all of them to `into`, which must be empty. Returns `false` when the queue is
    /// stopped and empty.
    ///
    /// The dispatcher passes in `freed_slots` the slots whose registrations it has removed since its last call.
    pub(crate) fn drain(&self, into: &mut VecDeque<Command>, freed_slots: &mut Vec<u32>) -> bool {
        let mut state = self.lock();
        state.free.append(freed_slots);

        // Wait for a first command, and then up to `BATCH_DELAY` for more, unless one is urgent.
        state = self
            .ready
            .wait_while(state, |state| state.commands.is_empty() && !state.stopped)
            .expect(NOT_POISONED);
        (state, _) = self
            .ready
            .wait_timeout_while(state, BATCH_DELAY, |state| !state.is_due && !state.stopped)
            .expect(NOT_POISONED);

        state.is_due = false;
        std::mem::swap(&mut state.commands, into);
        if std::mem::take(&mut state.bytes) > 0 {
            self.not_full.notify_all();
        }
        !into.is_empty()
    }

    /// Queues a command, releases the lock, and wakes the dispatcher if necessary.
    fn append(&self, mut state: MutexGuard<'_, QueueState>, command: Command) {
        if state.stopped {
            // The command is dropped after the lock is released, because a sink's destructor may call back.
            drop(state);
            return;
        }

        // The dispatcher is woken by the first command, which starts the delay, and again when the batch
        // is due.
        let becomes_due = !state.is_due && (command.is_urgent() || state.commands.len() >= BATCH_COMMANDS);
        state.is_due |= becomes_due;
        let wake = becomes_due || state.commands.is_empty();
        state.commands.push_back(command);

        drop(state);
        if wake {
            self.ready.notify_one();
        }
    }

    fn lock(&self) -> MutexGuard<'_, QueueState> {
        self.state.lock().expect(NOT_POISONED)
    }
}

const NOT_POISONED: &str = "nothing panics while it holds this lock";

/// The approximate memory that a change keeps, in bytes: its JSON, and a fixed allowance for the rest.
fn weight(change: &Change) -> usize {
    const FIXED: usize = 256;
    FIXED + change.json_bytes()
}
