//! The path from an incoming event to its `OK`.
//!
//! 1. The events of all connections wait in one fair queue, whose size in bytes is limited (the intake).
//! 2. A verifying thread takes a chunk of them (`checks.rs`). It parses them, runs the cheap policies, drops
//!    duplicates, verifies the signatures, and runs the policies that trust the author's key. Signatures come late
//!    because they cost forty times as much as the other checks.
//! 3. An event whose policy needs an asynchronous lookup is *delayed*: it leaves its chunk, and waits in a task of its
//!    own. So do the later events of its connection.
//! 4. [`IngestState::submit`] passes every accepted event to the store, either directly or through the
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

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    task::{Context, Waker},
    thread,
};

use esker_events_api::audience;
use esker_nostr::{Event, EventFields};
use parking_lot::{Condvar, Mutex};
use tokio::{runtime::Handle, sync::Semaphore};

pub(crate) use self::incoming::{IncomingEvent, Publisher};
use self::{
    handler_queue::HandlerQueue,
    order::Order,
    outcomes::{answer_batch, refuse},
};
use super::fair_queue::FairQueue;
use crate::{
    error::Error,
    handlers::{Handled, Handlers},
    limits::Limits,
    node::Node,
    policy::{Lookup, Policies, Stage, Verdict},
    reason::PrefixedReason,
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
        self.ready.wait_while(&mut queue, |queue| {
            if queue.events.is_empty() {
                !queue.closed
            } else {
                queue.in_flight >= IN_FLIGHT_MAX
            }
        });

        // A short queue is divided among the threads, so that they verify it in parallel.
        let most = queue.events.len().div_ceil(self.threads).min(CHUNK_EVENTS_MAX);
        let mut events = Vec::with_capacity(most);
        let mut bytes = 0;
        while events.len() < most && bytes < CHUNK_BYTES {
            let Some(incoming) = queue.events.pop() else { break };
            bytes += incoming.raw().len();
            events.push(incoming);
        }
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

        self.runtime.block_on(self.chunk_order.reach(ticket.number));
        self.pass_on(checked, in_flight);
    }

    /// Submits the events of a chunk as one batch, except those that must wait for a lookup or behind one.
    fn pass_on(self: &Arc<Self>, chunk: Vec<Checked>, in_flight: InFlight) {
        let mut batch = Vec::with_capacity(chunk.len());
        let mut delayed = Vec::new();
        for mut checked in chunk {
            if checked.lookup.is_some() || checked.incoming.must_wait() {
                checked.incoming.delay();
                delayed.push(checked);
            } else {
                let Checked { incoming, event, .. } = checked;
                batch.push(Accepted { incoming, event });
            }
        }
        self.submit(batch, Some(in_flight));

        // The tasks start last, so that none of them overtakes an earlier event of the batch.
        for checked in delayed {
            self.runtime.spawn(Arc::clone(self).resume(checked));
        }
    }

    /// Submits a delayed event after its lookup, if it has one, and after its connection's earlier events.
    async fn resume(self: Arc<Self>, checked: Checked) {
        let Checked {
            mut incoming,
            event,
            now,
            lookup,
        } = checked;

        if let Some(lookup) = lookup {
            // The lookup waits until the connection's earlier events have taken effect if it reads the store. So does
            // that of a reply while the handler queue has an earlier event, such as the request to join its room.
            let follows_handled =
                incoming.publisher().has_events_in_handler_queue() && audience::is_reply(&event);
            if lookup.reads_store || follows_handled {
                incoming.earlier_answered().await;
            }

            let stage = lookup.stage();
            let verdict = self.policies.finish(lookup, incoming.describe(&event, now)).await;
            if let Verdict::Refuse { reason, message } = verdict {
                return refuse(
                    &self.node,
                    incoming,
                    &event,
                    reason,
                    &PrefixedReason::parse(message),
                );
            }
            if stage == Stage::BeforeSignature {
                // The signature is still unchecked, and that work belongs on the verifying threads.
                incoming.prechecked = Some(event);
                return self.enqueue(incoming);
            }
        }

        incoming.earlier_submitted().await;

        // `submit` consumes the event, and the later events may go on only after it has returned.
        let release_later_events = incoming.releaser();
        self.submit(vec![Accepted { incoming, event }], None);
        release_later_events();
    }

    /// The only entry to the store. When it returns, each event has its place in the store's queue or in the
    /// handler queue, so later events of the same connection may follow at once.
    fn submit(&self, batch: Vec<Accepted>, in_flight: Option<InFlight>) {
        let mut direct = Vec::with_capacity(batch.len());
        let mut queued = Vec::new();
        for Accepted { mut incoming, event } in batch {
            let event = self.node.mark_reply(event);
            // An event without a handler takes the handler queue too if an earlier event of its connection is there, so
            // that it cannot overtake that event.
            let handler = self.handler_queue.handlers.wanting(&event);
            let is_queued = handler.is_some() || incoming.publisher().has_events_in_handler_queue();
            incoming.mark_submitted(event.id(), is_queued);
            if is_queued {
                queued.push((Accepted { incoming, event }, handler));
            } else {
                direct.push(Accepted { incoming, event });
            }
        }

        if !direct.is_empty() {
            // The store orders its calls by their first poll, which therefore cannot be left to a new task.
            let mut inserting = Box::pin(insert(Arc::clone(&self.node), direct, in_flight));
            let _runtime = self.runtime.enter();
            let polled = inserting.as_mut().poll(&mut Context::from_waker(Waker::noop()));
            if polled.is_pending() {
                self.runtime.spawn(inserting);
            }
        }

        // A connection's queued events are later than its direct ones, so they go second.
        for (accepted, handler) in queued {
            self.handler_queue.push(accepted, handler);
        }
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

/// Inserts submitted events in one transaction, and answers them. The first poll queues them in the store.
async fn insert(node: Arc<Node>, batch: Vec<Accepted>, in_flight: Option<InFlight>) {
    let outcomes = node.store.insert_batch(events_of(&batch)).await;
    drop(in_flight);

    let results = outcomes.into_iter().map(Handled::Inserted).collect();
    answer_batch(&node, batch, results).await;
}

fn events_of(batch: &[Accepted]) -> Vec<Arc<Event>> {
    batch.iter().map(|accepted| Arc::clone(&accepted.event)).collect()
}
