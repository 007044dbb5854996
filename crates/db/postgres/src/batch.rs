//! Group commit: concurrent calls of one kind share a statement and a commit.
//!
//! There is no timer. A [`Call`] starts a batch at once, unless [`Call::IN_FLIGHT`] batches are
//! running. Then it queues in a [`Lane`], and the end of a batch starts the next one with the calls
//! that have gathered.
//!
//! Normally there is only the shared lane. A call that needs a lock of a held transaction would
//! stall its whole batch, so it moves to a lane named after what it waits for ([`Call::lane`]).
//! Later calls with that name queue behind it. A named lane runs one batch at a time, and is
//! removed when it is empty. Waiting for the lock on the server takes a connection, so only a few
//! lanes get a permit for that. The others retry their calls without waiting, at growing intervals.

use std::{
    borrow::Cow,
    collections::{HashMap, VecDeque},
    future::Future,
    mem,
    pin::pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use futures_util::future::BoxFuture;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, oneshot},
    time::timeout,
};

use crate::{Database, Error, eager};

/// The pause of a lane that cannot wait on the server doubles within these limits.
const FIRST_PAUSE: Duration = Duration::from_millis(10);
const LONGEST_PAUSE: Duration = Duration::from_secs(1);

/// One caller's request, such as enqueueing a job, which can share its commit with others of its
/// kind.
pub trait Call: Send + Sync + Sized + 'static {
    /// The caller's result.
    type Answer: Send;

    /// The most batches of this kind that run at once. With two, one commits while the next is written. With
    /// one, batches grow larger.
    const IN_FLIGHT: usize;

    /// The call's share of a batch, whose size is [`Options::max_batch`](crate::Options::max_batch).
    fn weight(&self) -> usize;

    /// Executes the calls in one transaction, and gives their answers in order.
    fn run(
        database: &Database,
        calls: &[&Self],
    ) -> impl Future<Output = Result<Vec<Self::Answer>, Error>> + Send;

    /// Executes the calls that need not wait for a held transaction, and answers the others with `None`.
    /// Those move to their [`lane`](Self::lane), where they are [run](Self::run).
    fn run_unless_held(
        database: &Database,
        calls: &[&Self],
    ) -> impl Future<Output = Result<Vec<Option<Self::Answer>>, Error>> + Send {
        async move { Ok(Self::run(database, calls).await?.into_iter().map(Some).collect()) }
    }

    /// Names what the call may wait for, if a held transaction can delay it. Calls with different names do
    /// not wait for each other.
    fn lane(&self) -> Option<Cow<'_, str>> {
        None
    }
}

/// Gathers calls of one kind into batches while earlier batches are under way.
pub struct Batcher<C: Call>(Arc<BatcherState<C>>);

struct BatcherState<C: Call> {
    database: Database,
    lanes: Mutex<Lanes<C>>,
}

struct Lanes<C: Call> {
    shared: Lane<C>,
    /// The lanes whose calls wait for a held transaction.
    named: HashMap<String, Lane<C>>,
}

#[derive(Default)]
enum LaneId {
    #[default]
    Shared,
    Named(String),
}

/// A queue of calls that wait for a batch.
struct Lane<C: Call> {
    /// Limits the calls that wait for a batch.
    capacity: Arc<Semaphore>,
    waiting: VecDeque<QueuedCall<C>>,
    running_batches: usize,
    last_batch_had_several_calls: bool,
}

struct QueuedCall<C: Call> {
    submitted: SubmittedCall<C>,
    /// A permit of the lane's `capacity`. A call that has moved here from another lane needs none.
    _queue_slot: Option<OwnedSemaphorePermit>,
}

struct SubmittedCall<C: Call> {
    call: C,
    caller: oneshot::Sender<Result<C::Answer, Error>>,
    /// Keeps the `Database` from closing before the call is answered.
    _close_guard: OwnedSemaphorePermit,
}

impl<C: Call> Batcher<C> {
    /// A batcher for calls on this database.
    pub fn new(database: &Database) -> Self {
        Self(Arc::new(BatcherState {
            lanes: Mutex::new(Lanes {
                shared: Lane::new(database),
                named: HashMap::new(),
            }),
            database: database.clone(),
        }))
    }

    /// Executes the call in one of the next batches. If the queue is full, this waits for capacity. Once the
    /// call is queued, dropping the future loses only the answer (CX-10).
    pub async fn submit(&self, call: C) -> Result<C::Answer, Error> {
        let batcher = &self.0;
        let close_guard = batcher.database.shared().enter().await?;
        let (caller, answer) = oneshot::channel();
        let submitted = SubmittedCall {
            call,
            caller,
            _close_guard: close_guard,
        };

        let lane = batcher.enqueue(submitted).await;
        if let Some(batch) = batcher.reserve_batch(lane) {
            // The batch's first poll runs on this thread, which saves a context switch.
            eager::spawn(&batcher.database.shared().runtime, batch);
        }
        answer.await.unwrap_or(Err(Error::Lost))
    }
}

impl<C: Call> Lanes<C> {
    /// Returns the lane in which a call queues.
    fn for_call(&mut self, call: &C) -> (LaneId, &mut Lane<C>) {
        // Most calls meet no held transaction, and then need no name.
        if !self.named.is_empty()
            && let Some(name) = call.lane()
            && let Some(lane) = self.named.get_mut(&*name)
        {
            return (LaneId::Named(name.into_owned()), lane);
        }
        (LaneId::Shared, &mut self.shared)
    }

    fn capacity_for(&mut self, call: &C) -> Arc<Semaphore> {
        let (_, lane) = self.for_call(call);
        lane.capacity.clone()
    }

    fn get(&mut self, id: &LaneId) -> Option<&mut Lane<C>> {
        match id {
            LaneId::Shared => Some(&mut self.shared),
            LaneId::Named(name) => self.named.get_mut(name),
        }
    }
}

impl<C: Call> Lane<C> {
    fn new(database: &Database) -> Self {
        Self {
            capacity: Arc::new(Semaphore::new(database.options().waiting)),
            waiting: VecDeque::new(),
            running_batches: 0,
            last_batch_had_several_calls: false,
        }
    }
}

impl<C: Call> BatcherState<C> {
    /// Waits for capacity in the call's lane, and queues it there.
    async fn enqueue(&self, submitted: SubmittedCall<C>) -> LaneId {
        loop {
            let capacity = self.lanes().capacity_for(&submitted.call);
            let queue_slot = capacity.clone().acquire_owned().await;
            let queue_slot = queue_slot.expect("this semaphore is never closed");

            let mut lanes = self.lanes();
            let (id, lane) = lanes.for_call(&submitted.call);
            // The call may belong to another lane by now.
            if Arc::ptr_eq(&lane.capacity, &capacity) {
                lane.waiting.push_back(QueuedCall {
                    submitted,
                    _queue_slot: Some(queue_slot),
                });
                return id;
            }
        }
    }

    fn spawn_next_batch(self: &Arc<Self>, lane: LaneId) {
        if let Some(batch) = self.reserve_batch(lane) {
            self.database.shared().runtime.spawn(batch);
        }
    }

    /// Counts one more batch of the lane as running, and returns the future that runs it. Returns `None` unless calls
    /// are waiting and another batch may start.
    fn reserve_batch(self: &Arc<Self>, lane: LaneId) -> Option<BoxFuture<'static, ()>> {
        let max_batches = match lane {
            LaneId::Shared => C::IN_FLIGHT,
            LaneId::Named(_) => 1,
        };
        let mut lanes = self.lanes();
        let found = lanes.get(&lane)?;
        if found.waiting.is_empty() || found.running_batches == max_batches {
            return None;
        }

        found.running_batches += 1;
        let last_batch_had_several_calls = found.last_batch_had_several_calls;
        drop(lanes);

        let mut running = RunningBatch {
            batcher: self.clone(),
            lane,
            was_polled: false,
        };
        Some(Box::pin(async move {
            running.was_polled = true;
            if last_batch_had_several_calls {
                // Yield, so that the callers of the previous batch can submit their next calls in time for this one.
                tokio::task::yield_now().await;
            }
            let batch = running.take_calls();
            if !batch.is_empty() {
                running.execute_and_answer(batch).await;
            }
        }))
    }

    /// Queues a blocked call in its named lane, where it can wait without delaying other calls.
    fn move_to_named_lane(self: &Arc<Self>, submitted: SubmittedCall<C>) {
        let name = submitted.call.lane().unwrap_or_default().into_owned();
        let mut lanes = self.lanes();
        let lane = lanes.named.entry(name.clone());
        let lane = lane.or_insert_with(|| Lane::new(&self.database));
        lane.waiting.push_back(QueuedCall {
            submitted,
            _queue_slot: None,
        });
        drop(lanes);
        self.spawn_next_batch(LaneId::Named(name));
    }

    /// Ignores poisoning, because a panic cannot leave the lanes half changed.
    fn lanes(&self) -> MutexGuard<'_, Lanes<C>> {
        self.lanes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// One of the batches in flight. Dropping it starts the next of its lane.
struct RunningBatch<C: Call> {
    batcher: Arc<BatcherState<C>>,
    lane: LaneId,
    /// Stays `false` if the runtime has shut down, and drops the future instead of running it.
    was_polled: bool,
}

impl<C: Call> RunningBatch<C> {
    /// Takes calls until their weight reaches the limit, so the last one may exceed it.
    fn take_calls(&self) -> Vec<SubmittedCall<C>> {
        let mut lanes = self.batcher.lanes();
        let mut weight = 0_usize;
        let mut batch = Vec::new();
        let Some(lane) = lanes.get(&self.lane) else {
            return batch;
        };

        while weight < self.batcher.database.options().max_batch
            && let Some(QueuedCall { submitted, .. }) = lane.waiting.pop_front()
        {
            weight = weight.saturating_add(submitted.call.weight());
            batch.push(submitted);
        }

        lane.last_batch_had_several_calls = batch.len() > 1;
        batch
    }

    /// Executes the batch, and answers each call or moves it to its named lane.
    async fn execute_and_answer(&self, batch: Vec<SubmittedCall<C>>) {
        let calls: Vec<&C> = batch.iter().map(|submitted| &submitted.call).collect();
        self.batcher.database.shared().stats.batches.increment();

        match self.execute(&calls).await {
            Ok(answers) => {
                debug_assert_eq!(answers.len(), batch.len());
                for (submitted, answer) in batch.into_iter().zip(answers) {
                    self.answer_or_move(submitted, Ok(answer));
                }
            }
            // A call with a bad value must not fail the other calls, so each is repeated alone.
            Err(error) if batch.len() > 1 && error.is_of_one_call() => {
                for submitted in batch {
                    let alone = self.execute(&[&submitted.call]).await;
                    let alone = alone.map(|mut answers| answers.pop().expect("each call has an answer"));
                    self.answer_or_move(submitted, alone);
                }
            }
            Err(error) => {
                for submitted in batch {
                    self.answer_or_move(submitted, Err(error.clone()));
                }
            }
        }
    }

    /// Runs the calls in one transaction. Only in a named lane may they wait for a held transaction. In the shared
    /// lane, a call that would have to wait gets `None`.
    async fn execute(&self, calls: &[&C]) -> Result<Vec<Option<C::Answer>>, Error> {
        let database = &self.batcher.database;
        match self.lane {
            LaneId::Shared => C::run_unless_held(database, calls).await,
            LaneId::Named(_) => Self::execute_blocked(database, calls).await,
        }
    }

    /// Waits on the server for the held transaction, once this lane has a permit for that. Until then, it retries
    /// without waiting, and returns as soon as any of the calls has succeeded.
    async fn execute_blocked(database: &Database, calls: &[&C]) -> Result<Vec<Option<C::Answer>>, Error> {
        let mut server_wait_permit = pin!(database.shared().connections.permit_for_lane());
        let mut pause = FIRST_PAUSE;
        loop {
            if let Ok(acquired) = timeout(pause, &mut server_wait_permit).await {
                let _server_wait_permit = acquired?;
                return Ok(C::run(database, calls).await?.into_iter().map(Some).collect());
            }
            let answers = C::run_unless_held(database, calls).await?;
            if answers.iter().any(Option::is_some) {
                return Ok(answers);
            }
            pause = LONGEST_PAUSE.min(2 * pause);
        }
    }

    /// Sends the answer to the caller. `Ok(None)` means that the call is blocked, and moves it to its named lane.
    fn answer_or_move(&self, submitted: SubmittedCall<C>, answer: Result<Option<C::Answer>, Error>) {
        match answer.transpose() {
            Some(answer) => drop(submitted.caller.send(answer)),
            None => self.batcher.move_to_named_lane(submitted),
        }
    }
}

impl<C: Call> Drop for RunningBatch<C> {
    fn drop(&mut self) {
        let mut lanes = self.batcher.lanes();
        let Some(lane) = lanes.get(&self.lane) else {
            return;
        };
        lane.running_batches -= 1;

        // Without a runtime, no batch can follow. Dropping the waiting calls answers them with `Error::Lost`.
        let lost = if self.was_polled {
            VecDeque::new()
        } else {
            mem::take(&mut lane.waiting)
        };

        let is_empty = lane.waiting.is_empty();
        let id = mem::take(&mut self.lane);
        // A named lane has only one batch at a time, so nothing else uses it now.
        if is_empty && let LaneId::Named(name) = &id {
            lanes.named.remove(name);
        }

        drop(lanes);
        drop(lost);
        if self.was_polled {
            self.batcher.spawn_next_batch(id);
        }
    }
}
