//! The path from an incoming event to its `OK`.
//!
//! 1. The events of all connections wait in one fair queue, whose size in bytes is limited (the intake).
//! 2. A verifying thread takes a chunk of them (`checks.rs`). It parses them, runs the cheap policies, drops
//!    duplicates, verifies the signatures, and runs the policies that trust the author's key. Signatures come late
//!    because they cost forty times as much as the other checks.
//! 3. An event whose policy needs an asynchronous lookup is *delayed*: it leaves its chunk, and waits in a task of its
//!    own. So do the later events of its connection.
//! 4. `submission.rs` passes every accepted event to the store, either directly or through the
//!    [`handler_queue`]. The thread goes on without waiting for the commit.
//! 5. After the commit, `outcomes.rs` counts each outcome and sends the `OK`s.
//!
//! # Invariants
//!
//! - Every event gets exactly one answer, in the order in which its connection sent them ([`answers`]).
//! - A connection's events take effect in that order too. Chunks are submitted in the order in which they
//!   were taken, and an event that waits for a lookup or a handler holds back its connection's later events.
//! - Only enough events to keep the store busy are in flight. The rest stay in the fair queue, where a client
//!   with few events overtakes those with many.

mod answers;
mod checks;
mod handler_queue;
mod held;
mod incoming;
mod order;
mod outcomes;
mod submission;

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    thread,
};

use esker_nostr::Event;
use parking_lot::{Condvar, Mutex};
use tokio::{runtime::Handle, sync::Semaphore};

pub(crate) use self::incoming::{IncomingEvent, Publisher};
use self::{handler_queue::HandlerQueue, order::Order};
use super::fair_queue::FairQueue;
use crate::{
    error::Error,
    handlers::Handlers,
    limits::Limits,
    node::Node,
    policy::{Lookup, Policies},
};

const CHUNK_EVENTS_MAX: usize = 64;

/// The size of a chunk, in bytes, above which it gets no further event.
const CHUNK_BYTES: usize = 256 << 10;

/// No chunk is taken while this many events are being checked or stored. They fill several commits, so the
/// store always has work.
const IN_FLIGHT_MAX: usize = 768;

/// The least that an event counts for in the intake, in bytes.
const INTAKE_BYTES_MIN: usize = 1 << 10;

/// The intake and its threads. They end when it is closed or dropped.
pub(crate) struct Ingest {
    shared: Arc<IngestState>,
    /// A permit for each byte of events that are not answered yet.
    intake: Arc<Semaphore>,
    intake_max: u32,
}

/// The state that the verifying threads and the tasks of delayed events share.
struct IngestState {
    queue: Mutex<IntakeQueue>,
    /// Notified when a thread may be able to take a chunk, or has to end.
    ready: Condvar,
    /// Makes chunks go to the store in the order in which they were taken.
    chunk_order: Order,
    threads: usize,
    policies: Arc<Policies>,
    handler_queue: HandlerQueue,
    node: Arc<Node>,
    runtime: Handle,
}

#[derive(Default)]
struct IntakeQueue {
    events: FairQueue<IncomingEvent>,
    chunks_taken: u64,
    /// The number of events that are being checked or stored.
    in_flight: usize,
    closed: bool,
}

/// Events that a thread took together.
struct Chunk {
    events: Vec<IncomingEvent>,
    ticket: ChunkTicket,
    in_flight: InFlight,
}

/// The place of a chunk in the order of all chunks. Dropping it lets the next chunk go to the store.
struct ChunkTicket {
    shared: Arc<IngestState>,
    number: u64,
}

/// Events that count as in flight until this is dropped.
struct InFlight {
    shared: Arc<IngestState>,
    events: usize,
}

/// An event that has passed its checks so far.
struct Checked {
    incoming: IncomingEvent,
    event: Arc<Event>,
    /// The time at which the checks began.
    now: i64,
    /// The lookup that a policy waits for.
    lookup: Option<Lookup>,
}

/// An event with a valid signature that every policy has accepted.
struct Accepted {
    incoming: IncomingEvent,
    event: Arc<Event>,
}

impl Ingest {
    /// Starts the threads. They use the store on the runtime that this is called in.
    pub(crate) fn start(
        limits: &Limits,
        policies: Arc<Policies>,
        handlers: &Arc<Handlers>,
    ) -> Result<Self, Error> {
        let threads = limits.verify_threads();
        let shared = Arc::new(IngestState {
            queue: Mutex::default(),
            ready: Condvar::new(),
            chunk_order: Order::default(),
            threads,
            policies,
            handler_queue: HandlerQueue::start(Arc::clone(handlers)),
            node: Arc::clone(&handlers.node),
            runtime: Handle::current(),
        });

        let intake_max = limits.intake_bytes;
        let ingest = Self {
            shared,
            intake: Arc::new(Semaphore::new(intake_max as usize)),
            intake_max,
        };

        for number in 0..threads {
            let shared = Arc::clone(&ingest.shared);
            thread::Builder::new()
                .name(format!("esker-verify-{number}"))
                .spawn(move || shared.process_chunks())
                .map_err(Error::Thread)?;
        }
        Ok(ingest)
    }

    /// Queues an event. Waits while the intake is full.
    pub(crate) async fn enqueue(&self, mut incoming: IncomingEvent) {
        let intake_bytes = u32::try_from(intake_bytes(&incoming))
            .unwrap_or(u32::MAX)
            .min(self.intake_max);
        incoming.intake_permit = Arc::clone(&self.intake)
            .acquire_many_owned(intake_bytes)
            .await
            .ok();
        self.shared.enqueue(incoming);
    }

    /// Ends the threads once the queue is empty.
    pub(crate) fn close(&self) {
        self.shared.queue.lock().closed = true;
        self.shared.ready.notify_all();
    }
}

impl Drop for Ingest {
    fn drop(&mut self) {
        self.close();
    }
}

fn intake_bytes(incoming: &IncomingEvent) -> usize {
    incoming.raw().len().max(INTAKE_BYTES_MIN)
}

impl IntakeQueue {
    /// True while a thread can neither take a chunk nor end.
    fn must_wait(&self) -> bool {
        if self.events.is_empty() {
            !self.closed
        } else {
            self.in_flight >= IN_FLIGHT_MAX
        }
    }

    /// Takes the events of one chunk. A short queue is divided among the threads, so that they verify it in parallel.
    fn pop_chunk(&mut self, threads: usize) -> Vec<IncomingEvent> {
        let most = self.events.len().div_ceil(threads).min(CHUNK_EVENTS_MAX);
        let mut events = Vec::with_capacity(most);
        let mut bytes = 0;
        while events.len() < most && bytes < CHUNK_BYTES {
            let Some(incoming) = self.events.pop() else { break };
            bytes += incoming.raw().len();
            events.push(incoming);
        }
        events
    }
}

impl IngestState {
    /// Queues an event for the threads. A closed queue drops the event, which answers it with an error.
    fn enqueue(&self, incoming: IncomingEvent) {
        let publisher = Arc::clone(incoming.publisher());
        let mut queue = self.queue.lock();
        if !queue.closed {
            queue
                .events
                .push(publisher.queue_share(), intake_bytes(&incoming) as u64, incoming);
            drop(queue);
            self.ready.notify_one();
        }
    }

    /// Processes chunks until the queue is closed and empty.
    fn process_chunks(self: &Arc<Self>) {
        while let Some(chunk) = self.next_chunk() {
            // The threads must survive any event. A panic drops the chunk, which answers its events.
            if catch_unwind(AssertUnwindSafe(|| self.process(chunk))).is_err() {
                tracing::error!("event verification panicked");
            }
        }
    }

    /// Waits for the next chunk. Returns `None` when the queue is closed and empty.
    fn next_chunk(self: &Arc<Self>) -> Option<Chunk> {
        let mut queue = self.queue.lock();
        self.ready.wait_while(&mut queue, |queue| queue.must_wait());
        let events = queue.pop_chunk(self.threads);
        if events.is_empty() {
            return None;
        }

        let number = queue.chunks_taken;
        queue.chunks_taken += 1;
        self.chunk_order.enter(number);
        queue.in_flight += events.len();

        Some(Chunk {
            ticket: ChunkTicket {
                shared: Arc::clone(self),
                number,
            },
            in_flight: InFlight {
                shared: Arc::clone(self),
                events: events.len(),
            },
            events,
        })
    }

    /// Checks the events of a chunk, waits until all earlier chunks are submitted, and then passes its events on.
    fn process(self: &Arc<Self>, chunk: Chunk) {
        let Chunk {
            events,
            ticket,
            in_flight,
        } = chunk;
        let checked = self.check(events);

        ticket.wait_for_earlier_chunks();
        self.pass_on(checked, in_flight);
        drop(ticket);
    }
}

impl ChunkTicket {
    /// Blocks the thread until the tickets of all earlier chunks are dropped.
    fn wait_for_earlier_chunks(&self) {
        let shared = &self.shared;
        shared.runtime.block_on(shared.chunk_order.reach(self.number));
    }
}

impl Drop for ChunkTicket {
    fn drop(&mut self) {
        self.shared.chunk_order.pass(self.number);
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.shared.queue.lock().in_flight -= self.events;
        self.shared.ready.notify_one();
    }
}

fn events_of(batch: &[Accepted]) -> Vec<Arc<Event>> {
    batch.iter().map(|accepted| Arc::clone(&accepted.event)).collect()
}
