//! The path from an offered event to its `OK`: a bounded intake, the checks, the store.
//!
//! The offers of all connections wait in one fair queue. Verifying threads take a chunk at a time and parse its events, ask
//! the cheap policies, ask the store once which events it has already, check the signatures of the rest, and ask the
//! policies that concern a key. A signature costs forty times as much as the other checks. The accepted events go
//! to the store, and the thread continues without waiting for the disk.
//!
//! The chunks go to the store in the order in which they were taken, so that the events of a connection take effect in
//! the order in which it sent them. Only so many are on their way that the store always has work. The others stay in the
//! queue, where a client with few events passes those with many.
//!
//! An offer whose policy looks something up leaves its chunk and waits in a task. Later offers of its connection
//! stay behind it ([`order`]); nothing else waits. An offer that a handler wants goes through the [`lane`].

mod answers;
mod held;
mod lane;
mod offer;
mod order;

use std::{
    future::poll_fn,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    sync::atomic::Ordering::Relaxed,
    task::{Context, Poll, Waker},
    thread,
};

use esker_db_api::BoxFuture;
use esker_events_api::{Clock, EventStore, Outcome, Rejection, admission, audience};
use esker_nostr::{Event, EventFields};
use parking_lot::{Condvar, Mutex};
use tokio::{runtime::Handle, sync::Semaphore};

pub(crate) use self::offer::{Offer, Publisher};
use self::{held::HeldOffers, lane::Lane, order::Order};
use super::fair_queue::FairQueue;
use crate::{
    counters::{Counters, Refusal},
    error::Error,
    handlers::Handlers,
    limits::Limits,
    node::{Arrivals, Node},
    policy::{Lookup, Policies, Progress, Stage, Verdict},
};

/// The most offers of a chunk.
const CHUNK: usize = 64;

/// The size of a chunk, in bytes, above which it gets no further offer.
const CHUNK_BYTES: usize = 256 << 10;

/// The most offers that are checked and stored at the same time, but for one chunk. That is several times as many as one
/// commit has, so that the store always has work.
const UNDER_WAY: usize = 768;

/// The least that an offer counts for in the intake, in bytes.
const WEIGHT_MIN: usize = 1 << 10;

/// The intake and its threads. They end when it is closed or dropped.
pub(crate) struct Ingest {
    shared: Arc<Shared>,
    /// A permit for each byte of offers that are not answered yet.
    intake: Arc<Semaphore>,
    intake_max: u32,
}

struct Shared {
    queue: Mutex<Queue>,
    ready: Condvar,
    /// The chunks that have not been given to the store.
    chunks: Order,
    threads: usize,
    policies: Arc<Policies>,
    lane: Lane,
    node: Arc<Node>,
    clock: Clock,
    store: Arc<dyn EventStore>,
    counters: Arc<Counters>,
    arrivals: Arc<Arrivals>,
    runtime: Handle,
}

#[derive(Default)]
struct Queue {
    offers: FairQueue<Offer>,
    /// The number of chunks that were taken.
    chunks: u64,
    /// The number of offers that are being checked or stored.
    under_way: usize,
    closed: bool,
}

/// Offers that a thread took together.
struct Chunk {
    offers: Vec<Offer>,
    turn: ChunkTurn,
    under_way: UnderWay,
}

/// The place of a chunk in the order of all chunks. Later ones go to the store when this is dropped.
struct ChunkTurn {
    shared: Arc<Shared>,
    number: u64,
}

/// Offers that count as under way until this is dropped.
struct UnderWay {
    shared: Arc<Shared>,
    offers: usize,
}

/// An offer that nothing speaks against so far.
struct Checked {
    offer: Offer,
    event: Arc<Event>,
    /// The time at which the checks began.
    now: i64,
    /// The lookup that a policy waits for.
    lookup: Option<Lookup>,
}

impl Ingest {
    /// Starts the threads. They use the store on the runtime that this is called in.
    pub(crate) fn start(
        limits: &Limits,
        policies: Arc<Policies>,
        handlers: &Arc<Handlers>,
    ) -> Result<Self, Error> {
        let (node, threads) = (&handlers.node, limits.verify_threads());
        let shared = Arc::new(Shared {
            queue: Mutex::default(),
            ready: Condvar::new(),
            chunks: Order::default(),
            threads,
            policies,
            lane: Lane::start(Arc::clone(handlers)),
            node: Arc::clone(node),
            clock: node.clock.clone(),
            store: Arc::clone(&node.store),
            counters: Arc::clone(&node.counters),
            arrivals: Arc::clone(&node.arrivals),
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

    /// Queues an offer. Waits while the intake is full.
    pub(crate) async fn offer(&self, mut offer: Offer) {
        let weight = u32::try_from(weight(&offer))
            .unwrap_or(u32::MAX)
            .min(self.intake_max);
        offer.share = Arc::clone(&self.intake).acquire_many_owned(weight).await.ok();
        self.shared.enqueue(offer);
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

/// The size of an offer in the intake, in bytes.
fn weight(offer: &Offer) -> usize {
    offer.raw().len().max(WEIGHT_MIN)
}

impl Shared {
    /// Queues an offer for the threads. After the end it is dropped, which answers it.
    fn enqueue(&self, offer: Offer) {
        let publisher = Arc::clone(offer.publisher());
        let mut queue = self.queue.lock();
        if !queue.closed {
            queue.offers.push(publisher.turns(), weight(&offer) as u64, offer);
            drop(queue);
            self.ready.notify_one();
        }
    }

    /// Processes chunks until the queue is closed and empty.
    fn run(self: &Arc<Self>) {
        while let Some(chunk) = self.next_chunk() {
            // The threads must survive any event. The offers that a panic drops are answered by that.
            if catch_unwind(AssertUnwindSafe(|| self.process(chunk))).is_err() {
                tracing::error!("event verification panicked");
            }
        }
    }

    /// Takes a fair share of the offers that wait; `None` at the end.
    fn next_chunk(self: &Arc<Self>) -> Option<Chunk> {
        let mut queue = self.queue.lock();
        self.ready.wait_while(&mut queue, |queue| {
            if queue.offers.is_empty() {
                !queue.closed
            } else {
                queue.under_way >= UNDER_WAY
            }
        });
        let most = queue.offers.len().div_ceil(self.threads).min(CHUNK);
        let (mut offers, mut bytes) = (Vec::with_capacity(most), 0);
        while offers.len() < most && bytes < CHUNK_BYTES {
            let Some(offer) = queue.offers.pop() else { break };
            bytes += offer.raw().len();
            offers.push(offer);
        }
        if offers.is_empty() {
            return None;
        }
        let number = queue.chunks;
        queue.chunks += 1;
        self.chunks.enter(number);
        queue.under_way += offers.len();
        Some(Chunk {
            turn: ChunkTurn {
                shared: Arc::clone(self),
                number,
            },
            under_way: UnderWay {
                shared: Arc::clone(self),
                offers: offers.len(),
            },
            offers,
        })
    }

    /// Checks the offers of a chunk, and passes them on when the chunks before it have been.
    fn process(self: &Arc<Self>, chunk: Chunk) {
        let Chunk {
            offers,
            turn,
            under_way,
        } = chunk;
        let checked = self.check(offers);
        self.runtime.block_on(self.chunks.reach(turn.number));
        self.pass_on(checked, under_way);
    }

    /// Answers the offers that need no write, and returns the others.
    fn check(&self, offers: Vec<Offer>) -> Vec<Checked> {
        let now = self.clock.now();
        let parsed: Vec<_> = offers
            .into_iter()
            .filter_map(|offer| self.parse(offer, now))
            .collect();
        let decided = |checked: &Checked| checked.lookup.is_none();
        let ids: Vec<_> = parsed
            .iter()
            .filter(|checked| decided(checked))
            .map(|checked| checked.event.id())
            .collect();
        if ids.is_empty() {
            return parsed;
        }
        let mut known = match self.runtime.block_on(self.store.contains(ids)) {
            Ok(known) => known.into_iter(),
            Err(error) => {
                let (failed, waiting): (Vec<_>, _) = parsed.into_iter().partition(decided);
                for Checked { offer, event, .. } in failed {
                    self.counters.events_failed.increment();
                    offer.answer(event.id(), false, &format!("error: {error}"));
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
                    answer(
                        &self.counters,
                        &self.arrivals,
                        checked.offer,
                        &checked.event,
                        &Outcome::Duplicate,
                    );
                    None
                } else {
                    self.verify(checked)
                }
            })
            .collect()
    }

    /// Parses an offer and asks the policies before the signature check. `None` if it was refused.
    fn parse(&self, mut offer: Offer, now: i64) -> Option<Checked> {
        let of = |offer, event| Checked {
            offer,
            event,
            now,
            lookup: None,
        };
        if let Some(event) = offer.accepted.take() {
            return Some(of(offer, event));
        }
        match Event::parse(offer.raw()) {
            // The store would say the same, but the event may still be there, and then count as a duplicate.
            Ok(event) if admission::is_expired(event.expiration(), now) => {
                let outcome = Outcome::Rejected(Rejection::Expired);
                answer(&self.counters, &self.arrivals, offer, &event, &outcome);
                None
            }
            Ok(event) => self.ask(Stage::BeforeSignature, of(offer, Arc::new(event))),
            Err(error) => {
                self.counters.refused(Refusal::Malformed).increment();
                offer.refuse_malformed(&format!("invalid: {error}"));
                None
            }
        }
    }

    /// Checks a signature and asks the policies after it. `None` if the offer was refused.
    fn verify(&self, checked: Checked) -> Option<Checked> {
        self.counters.verifications.increment();
        if let Err(error) = checked.event.verify() {
            let reason = format!("invalid: {error}");
            self.refuse(checked.offer, &checked.event, Refusal::Signature, &reason);
            return None;
        }
        self.ask(Stage::AfterSignature, checked)
    }

    /// Asks the policies of a stage. `None` if one of them refused the offer.
    fn ask(&self, stage: Stage, mut checked: Checked) -> Option<Checked> {
        let offered = checked.offer.describe(&checked.event, checked.now);
        match self.policies.check(stage, &offered) {
            Progress::Decided(Verdict::Accept) => {}
            Progress::Decided(Verdict::Refuse { reason, message }) => {
                self.refuse(checked.offer, &checked.event, reason, &message);
                return None;
            }
            Progress::Pending(lookup) => checked.lookup = Some(lookup),
        }
        Some(checked)
    }

    /// Gives the events of a chunk to the store, but for those that have to wait for a lookup. These wait in tasks, which
    /// start last, so that none of them overtakes an earlier offer.
    fn pass_on(self: &Arc<Self>, chunk: Vec<Checked>, under_way: UnderWay) {
        let mut offers = Vec::with_capacity(chunk.len());
        let mut diverted = Vec::new();
        let mut waiting: Vec<BoxFuture<'static, ()>> = Vec::new();
        for mut checked in chunk {
            if checked.lookup.is_none() && !checked.offer.keeps_order() {
                match self.lane.divert(checked.offer, checked.event) {
                    Ok(waiting) => diverted.push(waiting),
                    Err(direct) => offers.push(direct),
                }
                continue;
            }
            checked.offer.wait_in_order();
            let shared = Arc::clone(self);
            waiting.push(match checked.lookup.take() {
                Some(lookup) if lookup.stage() == Stage::BeforeSignature => {
                    Box::pin(shared.look_up(checked, lookup))
                }
                lookup => Box::pin(shared.insert_in_order(checked, lookup)),
            });
        }
        if !offers.is_empty() {
            self.insert(offers, under_way);
        }
        for waiting in diverted {
            self.lane.push(waiting);
        }
        for task in waiting {
            self.runtime.spawn(task);
        }
    }

    /// Waits for a lookup, and asks the rest of its stage.
    async fn finish(&self, lookup: Lookup, offer: &Offer, event: &Event, now: i64) -> Verdict {
        // An answer may follow the request to join its room, or the event that it answers.
        let follows_turns =
            offer.publisher().has_offers_in_lane() && audience::answered(event).next().is_some();
        if lookup.reads_store || follows_turns {
            offer.earlier_answered().await;
        }
        self.policies.finish(lookup, offer.describe(event, now)).await
    }

    /// Waits for a policy before the signature check, then returns the offer to the threads.
    async fn look_up(self: Arc<Self>, checked: Checked, lookup: Lookup) {
        let Checked {
            mut offer,
            event,
            now,
            ..
        } = checked;
        match self.finish(lookup, &offer, &event, now).await {
            Verdict::Accept => {
                offer.accepted = Some(event);
                self.enqueue(offer);
            }
            Verdict::Refuse { reason, message } => self.refuse(offer, &event, reason, &message),
        }
    }

    /// Waits for a policy after the signature check, if one looks something up, and for earlier offers of the
    /// connection. Then it inserts the event.
    async fn insert_in_order(self: Arc<Self>, checked: Checked, lookup: Option<Lookup>) {
        let Checked {
            offer, event, now, ..
        } = checked;
        if let Some(lookup) = lookup {
            let verdict = self.finish(lookup, &offer, &event, now).await;
            if let Verdict::Refuse { reason, message } = verdict {
                return self.refuse(offer, &event, reason, &message);
            }
        }
        offer.earlier_inserted().await;
        // On a relay with rooms, every reply waits for a lookup, and so comes this way.
        let event = self.node.mark_reply(event);
        let pass = offer.passing();
        let (mut offer, event) = match self.lane.divert(offer, event) {
            Ok(waiting) => {
                self.lane.push(waiting);
                return pass();
            }
            Err(direct) => direct,
        };
        offer.inserts(event.id());
        let mut inserting = self.store.insert_batch(vec![Arc::clone(&event)]);
        // The first poll puts the event into the store's queue. Later events may follow it there at once.
        let polled = poll_fn(|cx| Poll::Ready(inserting.as_mut().poll(cx))).await;
        pass();
        let outcomes = match polled {
            Poll::Ready(outcomes) => outcomes,
            Poll::Pending => inserting.await,
        };
        if let Some(outcome) = outcomes.first() {
            let held = HeldOffers::among(&self.node, std::slice::from_ref(&event)).await;
            held.answer(&self.node, offer, &event, outcome);
        }
    }

    /// Inserts a batch. It is in the store's queue when this returns, and a task waits for its outcomes.
    fn insert(&self, mut offers: Vec<(Offer, Arc<Event>)>, under_way: UnderWay) {
        let events = offers.iter().map(|(_, event)| Arc::clone(event)).collect();
        for (offer, event) in &mut offers {
            offer.inserts(event.id());
        }
        let (store, counters, arrivals) = (
            Arc::clone(&self.store),
            Arc::clone(&self.counters),
            Arc::clone(&self.arrivals),
        );
        let mut inserting: BoxFuture<'static, ()> = Box::pin(async move {
            let outcomes = store.insert_batch(events).await;
            drop(under_way);
            for ((offer, event), outcome) in offers.into_iter().zip(&outcomes) {
                answer(&counters, &arrivals, offer, &event, outcome);
            }
        });
        let _runtime = self.runtime.enter();
        let polled = inserting.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        if polled.is_pending() {
            // The task polls it again, with its own waker.
            self.runtime.spawn(inserting);
        }
    }

    fn refuse(&self, offer: Offer, event: &Event, refusal: Refusal, reason: &str) {
        self.counters.refused(refusal).increment();
        offer.answer(event.id(), refusal == Refusal::Hidden, reason);
    }
}

impl Drop for ChunkTurn {
    fn drop(&mut self) {
        self.shared.chunks.pass(self.number);
    }
}

impl Drop for UnderWay {
    fn drop(&mut self) {
        self.shared.queue.lock().under_way -= self.offers;
        self.shared.ready.notify_one();
    }
}

fn answer(counters: &Counters, arrivals: &Arrivals, offer: Offer, event: &Event, outcome: &Outcome) {
    count_outcome(counters, arrivals, &offer, event, outcome);
    let (accepted, message) = outcome.reply();
    offer.answer(event.id(), accepted, &message);
}

fn count_outcome(counters: &Counters, arrivals: &Arrivals, offer: &Offer, event: &Event, outcome: &Outcome) {
    if *outcome == Outcome::Stored {
        arrivals.sent(event.id(), offer.publisher().client().address());
    }
    if matches!(outcome, Outcome::Stored | Outcome::Ephemeral) {
        counters.by_kind.increment(event.kind());
    }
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
