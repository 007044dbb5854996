//! The dispatcher: a thread that owns the filter index and delivers each committed event to its subscribers.
//!
//! A [`Registration`] is known by its slot. A slot is reused only after this thread has handled the end of its
//! registration, so no command can reach the wrong subscriber.

mod dispatch;

use std::{
    io,
    sync::{Arc, mpsc},
    thread::{self, JoinHandle},
};

use esker_events_api::{Filters, Observer};

use self::dispatch::dispatch_until_stopped;
use crate::{
    Budget, Counters, Observation, Registration, Sink,
    observer::Delivery,
    queue::{Queue, Target},
};

/// The options of a dispatcher.
#[derive(Debug, Clone)]
pub struct Options {
    /// Bytes of committed events that may wait for the dispatcher, which may be working on as many again. A
    /// commit above this limit blocks the store's writer ([`Counters::waits`]).
    pub backlog_bytes: usize,
    /// The budget that counts each event for as long as a connection keeps it.
    pub memory: Arc<Budget>,
    /// Whether events are matched against the searches of filters (RELAY-05), as in a store that
    /// [`has_search`](esker_events_api::EventStore::has_search). If not, such filters get no events.
    pub search: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            backlog_bytes: 32 << 20,
            memory: Budget::new(usize::MAX),
            search: false,
        }
    }
}

/// Delivers committed events to sinks, in commit order (LIVE-11).
///
/// Commits and registrations go through one queue, first in, first out. The store calls the
/// [commit callback](Dispatcher::observer) after each commit, in order. So a registration that is made before a
/// query takes its snapshot precedes every commit that the snapshot lacks, and gets all of them. Neither side
/// has to wait for the other (LIVE-10).
///
/// The thread takes the whole queue at once, and holds no lock while it matches and delivers. When the
/// dispatcher is dropped, the thread dispatches the rest of the queue and ends. Later commits are ignored.
pub struct Dispatcher {
    pub(crate) queue: Arc<Queue>,
    thread: Option<JoinHandle<()>>,
}

impl Dispatcher {
    /// Starts the thread. It fails if the system refuses a thread.
    pub fn start(options: &Options) -> io::Result<Self> {
        let queue = Arc::new(Queue::new(options, Arc::default()));
        let thread = {
            let queue = Arc::clone(&queue);
            let memory = Arc::clone(&options.memory);
            thread::Builder::new()
                .name("esker-dispatch".into())
                .spawn(move || dispatch_until_stopped(&queue, &memory))?
        };

        Ok(Self {
            queue,
            thread: Some(thread),
        })
    }

    /// The commit callback, to be passed to [`esker_events_api::EventStore::observe`].
    pub fn observer(&self) -> Observer {
        let queue = Arc::clone(&self.queue);
        Arc::new(move |changes| queue.commit(changes))
    }

    /// Delivers the events that match any of the filters to the sink, from now on.
    ///
    /// An empty list matches nothing. Searches are compared too, if [`Options::search`] is on.
    pub fn register(&self, filters: Filters, sink: Arc<dyn Sink>) -> Registration {
        self.register_target(filters, Target::Sink(sink), None)
    }

    /// Replaces a registration atomically between two commits, so each event goes to exactly one of the two.
    pub fn replace(&self, mut replaced: Registration, filters: Filters, sink: Arc<dyn Sink>) -> Registration {
        let replaced = replaced.take_slot();
        self.register_target(filters, Target::Sink(sink), replaced)
    }

    /// Streams matching inserts and removals, from now on. The stream buffers at most `capacity` changes, and
    /// ends if its reader does not keep up (LIVE-15).
    pub fn observe(&self, filters: Filters, capacity: usize) -> Observation {
        Observation::begin(Arc::clone(&self.queue), filters, capacity, Delivery::Changes)
    }

    /// Waits until everything that is queued now is dispatched.
    pub fn flush(&self) {
        let (done, wait) = mpsc::sync_channel(1);
        self.queue.flush(done);
        // An error means that the dispatcher has stopped, so there is nothing to wait for.
        let _ = wait.recv();
    }

    /// The dispatcher's counters.
    pub fn counters(&self) -> &Arc<Counters> {
        &self.queue.counters
    }

    fn register_target(&self, filters: Filters, target: Target, replaced: Option<u32>) -> Registration {
        let slot = self.queue.register(filters, target, replaced);
        Registration::new(slot, Arc::clone(&self.queue))
    }
}

impl Drop for Dispatcher {
    fn drop(&mut self) {
        self.queue.stop();
        // A thread cannot join itself, so the join is skipped if the dispatcher's own thread drops it.
        if let Some(thread) = self.thread.take()
            && thread.thread().id() != thread::current().id()
        {
            // An error means that the thread has panicked, which the panic hook has reported.
            let _ = thread.join();
        }
    }
}

#[cfg(test)]
mod tests;
