//! The path from an incoming event to its `OK`.
//!
//! 1. The events of all connections wait in one fair queue, whose size in bytes is limited (the intake).
//! 2. A verifying thread takes a chunk of them. It parses them, runs the cheap policies, drops duplicates,
//!    verifies the signatures, and runs the policies that trust the author's key. Signatures come late
//!    because they cost forty times as much as the other checks.
//! 3. An event whose policy needs an asynchronous lookup leaves its chunk, and waits in a task of its own.
//! 4. [`IngestState::submit`] passes every accepted event to the store, either directly or through the
//!    [`handler_queue`]. The thread goes on without waiting for the commit.
//! 5. After the commit, [`answer_batch`] sends the `OK`s.
//!
//! # Invariants
//!
//! - Every event gets exactly one answer, in the order in which its connection sent them ([`answers`]).
//! - A connection's events take effect in that order too. Chunks are submitted in the order in which they
//!   were taken, and an event that waits for a lookup or a handler holds back its connection's later events.
//! - Only enough events to keep the store busy are in flight. The rest stay in the fair queue, where a client
//!   with few events overtakes those with many.
//!
//! # Terms
//!
//! - A *policy* accepts or refuses an event.
//! - A *handler* is code that decides about an event inside the transaction that stores it, such as a request to join a
//!   room (a NIP-29 group).
//! - An event is *delayed* while it waits for a lookup, or behind an earlier event of its connection that does.
//! - An `IncomingEvent` is an event's raw text with the duty to answer it. `answer(id, accepted, reason)` sends the
//!   `OK`, and dropping it unanswered sends an error.
//! - A `Publisher` is the state that the events of one connection share.
//! - The `Node` is the running relay, with its store, clock and counters.

mod answers;
mod handler_queue;
mod held;
mod incoming;
mod order;

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    sync::atomic::Ordering::Relaxed,
    task::{Context, Waker},
    thread,
    time::Instant,
};

use esker_events_api::{Clock, Outcome, Rejection, admission, audience};
use esker_nostr::{Event, EventFields};
use parking_lot::{Condvar, Mutex};
use tokio::{runtime::Handle, sync::Semaphore};

pub(crate) use self::incoming::{IncomingEvent, Publisher};
use self::{handler_queue::HandlerQueue, order::Order};
use super::fair_queue::FairQueue;
use crate::{
    counters::Refusal,
    error::Error,
    handlers::{Handled, Handlers},
    limits::Limits,
    node::Node,
    policy::{Lookup, Policies, PolicyProgress, Stage, Verdict},
    reason::PrefixedReason,
};

/// The most events of a chunk.
const CHUNK_EVENTS: usize = 64;

/// The size of a chunk, in bytes, above which it gets no further event.
const CHUNK_BYTES: usize = 256 << 10;

/// No chunk is taken while this many events are being checked or stored. They fill several commits, so the
/// store always has work.
const IN_FLIGHT_MAX: usize = 768;

/// The least that an event counts for in the intake, in bytes.
const WEIGHT_MIN: usize = 1 << 10;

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
    /// Makes chunks go to the store in the order in which they were taken. A chunk calls `enter` when it is taken,
    /// waits in `reach` for all earlier chunks, and calls `pass` once it is submitted.
    chunks: Order,
    threads: usize,
    policies: Arc<Policies>,
    handler_queue: HandlerQueue,
    node: Arc<Node>,
    runtime: Handle,
}

#[derive(Default)]
struct IntakeQueue {
    events: FairQueue<IncomingEvent>,
    /// The number of chunks that were taken.
    chunks: u64,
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
            chunks: Order::default(),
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
                .spawn(move || shared.run())
                .map_err(Error::Thread)?;
        }
        Ok(ingest)
    }

    /// Queues an event. Waits while the intake is full.
    pub(crate) async fn enqueue(&self, mut incoming: IncomingEvent) {
        let weight = u32::try_from(weight(&incoming))
            .unwrap_or(u32::MAX)
            .min(self.intake_max);
        incoming.intake_permit = Arc::clone(&self.intake).acquire_many_owned(weight).await.ok();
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

/// The size of an event in the intake, in bytes.
fn weight(incoming: &IncomingEvent) -> usize {
    incoming.raw().len().max(WEIGHT_MIN)
}

impl IngestState {
    /// Queues an event for the threads. A closed queue drops the event, which answers it with an error.
    fn enqueue(&self, incoming: IncomingEvent) {
        let publisher = Arc::clone(incoming.publisher());
        let mut queue = self.queue.lock();
        if !queue.closed {
            queue
                .events
                .push(publisher.queue_share(), weight(&incoming) as u64, incoming);
            drop(queue);
            self.ready.notify_one();
        }
    }

    /// Processes chunks until the queue is closed and empty.
    fn run(self: &Arc<Self>) {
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
        let most = queue.events.len().div_ceil(self.threads).min(CHUNK_EVENTS);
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

        let number = queue.chunks;
        queue.chunks += 1;
        self.chunks.enter(number);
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

        self.runtime.block_on(self.chunks.reach(ticket.number));
        self.pass_on(checked, in_flight);
    }

    /// Checks the events of a chunk. Answers those that are refused or already stored, and returns the others.
    fn check(&self, events: Vec<IncomingEvent>) -> Vec<Checked> {
        let now = self.node.clock.now();
        let parsed: Vec<_> = events
            .into_iter()
            .filter_map(|incoming| self.parse(incoming, now))
            .collect();

        // One read finds the duplicates among the `decided` events, which the policies have accepted so far without a
        // lookup. The others skip that read and the signature check, and are queued again after their lookup.
        let decided = |checked: &Checked| checked.lookup.is_none();
        let ids: Vec<_> = parsed
            .iter()
            .filter(|checked| decided(checked))
            .map(|checked| checked.event.id())
            .collect();
        if ids.is_empty() {
            return parsed;
        }
        let mut known = match self.runtime.block_on(self.node.store.contains(ids)) {
            Ok(known) => known.into_iter(),
            Err(error) => {
                let (failed, waiting): (Vec<_>, _) = parsed.into_iter().partition(decided);
                for Checked { incoming, event, .. } in failed {
                    self.node.counters.events_failed.increment();
                    log_failure(&self.node, &error.to_string());
                    incoming.answer(event.id(), false, &PrefixedReason::failure(&error));
                }
                return waiting;
            }
        };

        parsed
            .into_iter()
            .filter_map(|checked| {
                if !decided(&checked) {
                    Some(checked)
                } else if known.next() == Some(true) {
                    answer(&self.node, checked.incoming, &checked.event, &Outcome::Duplicate);
                    None
                } else {
                    self.verify(checked)
                }
            })
            .collect()
    }

    /// Parses an event and asks the policies before the signature check. `None` if it was refused.
    fn parse(&self, mut incoming: IncomingEvent, now: i64) -> Option<Checked> {
        let checked = |incoming, event| Checked {
            incoming,
            event,
            now,
            lookup: None,
        };

        // The event returns from a lookup, and has already passed the policies of this stage.
        if let Some(event) = incoming.prechecked.take() {
            return Some(checked(incoming, event));
        }

        match Event::parse(incoming.raw()) {
            // An expired event may still be stored, and must not be answered as a duplicate.
            Ok(event) if admission::is_expired(event.expiration(), now) => {
                let outcome = Outcome::Rejected(Rejection::Expired);
                answer(&self.node, incoming, &event, &outcome);
                None
            }
            Ok(event) => self.run_policies(Stage::BeforeSignature, checked(incoming, Arc::new(event))),
            Err(error) => {
                self.node.counters.refused(Refusal::Malformed).increment();
                incoming.refuse_malformed(&PrefixedReason::invalid(error));
                None
            }
        }
    }

    /// Checks a signature and asks the policies after it. `None` if the event was refused.
    fn verify(&self, checked: Checked) -> Option<Checked> {
        self.node.counters.verifications.increment();
        if let Err(error) = checked.event.verify() {
            let reason = PrefixedReason::invalid(error);
            refuse(
                &self.node,
                checked.incoming,
                &checked.event,
                Refusal::Signature,
                &reason,
            );
            return None;
        }
        self.run_policies(Stage::AfterSignature, checked)
    }

    /// Asks the policies of a stage. `None` if one of them refused the event.
    fn run_policies(&self, stage: Stage, mut checked: Checked) -> Option<Checked> {
        let offered = checked.incoming.describe(&checked.event, checked.now);
        match self.policies.check(stage, &offered) {
            PolicyProgress::Decided(Verdict::Accept) => {}
            PolicyProgress::Decided(Verdict::Refuse { reason, message }) => {
                refuse(
                    &self.node,
                    checked.incoming,
                    &checked.event,
                    reason,
                    &PrefixedReason::parse(message),
                );
                return None;
            }
            PolicyProgress::Pending(lookup) => checked.lookup = Some(lookup),
        }
        Some(checked)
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
            // `mark_reply` flags a reply whose parent may be in a private room. The store then *holds* the reply, which
            // means that it hides it while that parent is missing.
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
        self.shared.chunks.pass(self.number);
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

/// Sends each submitted event its `OK`, with the result from the store or from a handler.
async fn answer_batch(node: &Node, batch: Vec<Accepted>, results: Vec<Handled>) {
    // A held reply is stored, but only its author can read it until its parent arrives. Its `OK` says so.
    let held_ids = held::find(node, &events_of(&batch)).await;

    for (Accepted { incoming, event }, result) in batch.into_iter().zip(results) {
        match result {
            Handled::Inserted(Outcome::Stored) if held_ids.contains(&event.id()) => {
                count_outcome(node, &incoming, &event, &Outcome::Stored);
                incoming.answer(event.id(), true, &PrefixedReason::parse(held::MESSAGE));
            }
            Handled::Inserted(outcome) => answer(node, incoming, &event, &outcome),
            Handled::Accepted(text) => incoming.answer(event.id(), true, &PrefixedReason::parse(text)),
            Handled::Refused(text) => refuse(
                node,
                incoming,
                &event,
                Refusal::Policy,
                &PrefixedReason::parse(text),
            ),
        }
    }
}

/// Counts the store's outcome for an event, and sends the matching `OK`.
fn answer(node: &Node, incoming: IncomingEvent, event: &Event, outcome: &Outcome) {
    count_outcome(node, &incoming, event, outcome);
    if let Outcome::Failed(cause) = outcome {
        log_failure(node, cause);
    }
    let (is_accepted, reason) = PrefixedReason::of_outcome(outcome);
    incoming.answer(event.id(), is_accepted, &reason);
}

/// Logs why an event was not stored, which its client is not told.
fn log_failure(node: &Node, error: &str) {
    let counters = &node.counters;
    if counters.insert_warning.is_due(Instant::now()) {
        tracing::warn!(
            error,
            failed = counters.events_failed.get(),
            "an event could not be stored"
        );
    }
}

/// Counts a refusal, and sends its `OK`.
fn refuse(node: &Node, incoming: IncomingEvent, event: &Event, refusal: Refusal, reason: &PrefixedReason) {
    node.counters.refused(refusal).increment();
    // With `Refusal::Hidden`, the policy wants the client to be told that the event was accepted.
    incoming.answer(event.id(), refusal == Refusal::Hidden, reason);
}

/// Updates the counters, and notes a stored event's IP address, with which the operators' web console shows spam.
fn count_outcome(node: &Node, incoming: &IncomingEvent, event: &Event, outcome: &Outcome) {
    let counters = &*node.counters;
    if *outcome == Outcome::Stored {
        node.arrivals
            .sent(event.id(), incoming.publisher().client().address());
    }
    if matches!(outcome, Outcome::Stored | Outcome::Ephemeral) {
        counters.by_kind.increment(event.kind());
    }

    // `failed_at` is the time of the last failed write, or 0 if an event was stored since.
    match outcome {
        Outcome::Stored => counters.failed_at.store(0, Relaxed),
        Outcome::Failed(_) => counters.failed_at.store(Clock::system().now(), Relaxed),
        _ => {}
    }

    match outcome {
        Outcome::Stored => &counters.events_stored,
        Outcome::Ephemeral => &counters.events_ephemeral,
        Outcome::Duplicate => &counters.events_duplicate,
        Outcome::Replaced => &counters.events_replaced,
        Outcome::Rejected(Rejection::Expired) => counters.refused(Refusal::Expired),
        Outcome::Rejected(Rejection::Deleted) => counters.refused(Refusal::Deleted),
        Outcome::Rejected(Rejection::Vanished) => counters.refused(Refusal::Vanished),
        Outcome::Rejected(_) => counters.refused(Refusal::Other),
        Outcome::Failed(_) => &counters.events_failed,
    }
    .increment();
}
