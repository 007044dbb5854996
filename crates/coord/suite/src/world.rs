//! A store under test with its clock, and short functions to use it.

use std::time::Duration;

use esker_coord_runtime::{
    CheckedJob, Clock, DeadPage, Job, JobDetails, JobHandle, LocalName, Name, NewJob, Payload, Queue,
    QueueOptions, Start, Store, Stream, StreamEvent, engine,
};

use crate::{Engine, engine::Subject};

/// The time at which tests begin.
pub const NOW: i64 = 1_700_000_000;

/// A store under test. It hides the engine's type, so that the tests are compiled once for all engines.
pub struct World {
    subject: Box<dyn Subject>,
    clock: Clock,
    store: Store,
}

impl World {
    /// Opens a new, empty store of this engine at [`NOW`].
    pub async fn open<E: Engine>() -> Self {
        let clock = Clock::manual(NOW);
        let engine = E::open(clock.clone()).await;
        Self::new(Box::new(engine), clock).await
    }

    async fn new(subject: Box<dyn Subject>, clock: Clock) -> Self {
        subject.clock_moved(clock.now()).await;
        Self {
            store: subject.store(),
            subject,
            clock,
        }
    }

    /// The store.
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// Another handle on the same store.
    pub async fn second(&self) -> Store {
        self.subject.open_again().await
    }

    /// The engine of the store.
    pub fn inner(&self) -> &dyn esker_coord_runtime::Engine {
        self.inner_of(&self.store)
    }

    /// The engine of another handle.
    pub fn inner_of<'s>(&self, store: &'s Store) -> &'s dyn esker_coord_runtime::Engine {
        engine(store)
    }

    /// Enqueues a job with an expiry that may be negative, as it may be in SQL.
    pub async fn enqueue_expiring(&self, queue: &Queue, job: NewJob, seconds: i64) -> i64 {
        let mut job = CheckedJob::new(job, queue.options()).unwrap();
        job.expires_after = Some(seconds);
        self.inner().enqueue(name(queue.name()), vec![job]).await.unwrap()[0]
    }

    /// See [`Engine::WRITERS_WAIT`].
    pub fn writers_wait(&self) -> bool {
        self.subject.writers_wait()
    }

    /// See [`Engine::PAYLOAD_LIMIT`].
    pub fn payload_limit(&self) -> Option<usize> {
        self.subject.payload_limit()
    }

    /// See [`Engine::cut_connections`].
    pub async fn cut_connections(&self) -> bool {
        self.subject.cut_connections().await
    }

    /// Closes the store and opens it again.
    pub async fn reopen(self) -> Self {
        let Self {
            subject,
            clock,
            store,
        } = self;
        store.close().await;
        drop(store);
        Self::new(subject.reopen().await, clock).await
    }

    /// The clock.
    pub(crate) fn clock(&self) -> Clock {
        self.clock.clone()
    }

    /// The current time of the clock.
    pub fn now(&self) -> i64 {
        self.clock.now()
    }

    /// Sets the clock.
    pub async fn set(&self, now: i64) {
        self.clock.set(now);
        self.subject.clock_moved(now).await;
    }

    /// Moves the clock forward.
    pub async fn advance(&self, seconds: i64) {
        self.set(self.now() + seconds).await;
    }

    /// A queue with the default options.
    pub fn queue(&self, name: &str) -> Queue {
        queue(&self.store, name)
    }

    /// A queue with these options.
    pub fn queue_with(&self, name: &str, options: QueueOptions) -> Queue {
        self.store.queue(name, options).expect("a queue")
    }

    /// A stream.
    pub fn stream(&self, name: &str) -> Stream {
        stream(&self.store, name)
    }

    /// The details of a job, which must exist.
    pub(crate) async fn job_details(&self, queue: &str, id: i64) -> JobDetails {
        let details = self.inner().job_details(name(queue), id).await.unwrap();
        details.expect("a stored job")
    }
}

/// A queue with the default options, through this handle.
pub fn queue(store: &Store, name: &str) -> Queue {
    store.queue(name, QueueOptions::default()).expect("a queue")
}

/// A stream, through this handle.
pub fn stream(store: &Store, name: &str) -> Stream {
    store.stream(name).expect("a stream")
}

/// Queue options with this visibility timeout and number of attempts.
pub fn options(visibility: i64, attempts: i64) -> QueueOptions {
    QueueOptions {
        visibility_timeout_s: visibility,
        max_attempts: attempts,
        ..QueueOptions::default()
    }
}

/// A time of the tests, which count in seconds, as a duration.
pub fn secs(seconds: i64) -> Duration {
    Duration::from_secs(seconds.try_into().expect("a duration is not negative"))
}

/// A job that starts after so many seconds.
pub fn delayed(payload: impl Into<Payload>, seconds: i64) -> NewJob {
    NewJob::new(payload).start(Start::After(seconds))
}

/// A job that starts now and expires after so many seconds.
pub fn expiring(payload: impl Into<Payload>, seconds: i64) -> NewJob {
    NewJob::new(payload).expires_in(secs(seconds))
}

/// A job of this priority.
pub fn important(payload: impl Into<Payload>, priority: i64) -> NewJob {
    NewJob::new(payload).priority(priority)
}

/// The payloads of `n` jobs.
pub fn batch(n: usize) -> Vec<String> {
    (0..n).map(|n| n.to_string()).collect()
}

/// The ids of claimed jobs, in order.
pub fn ids(handles: &[JobHandle]) -> Vec<i64> {
    handles.iter().map(|handle| handle.job().id).collect()
}

/// Claims a job, which must exist.
pub async fn claim(queue: &Queue, worker: &str) -> JobHandle {
    let claimed = queue.claim_one(worker).await.unwrap();
    claimed.expect("a job that can be claimed")
}

/// Reads a job, which must exist.
pub async fn job(queue: &Queue, id: i64) -> Job {
    let found = queue.get_job(id).await.unwrap();
    found.expect("a job that is stored")
}

/// All dead jobs.
pub async fn dead(queue: &Queue) -> Vec<Job> {
    let all = DeadPage {
        after: i64::MIN,
        limit: i64::MAX,
    };
    queue.dead_jobs(all).await.unwrap()
}

/// All events of a stream.
pub async fn events(stream: &Stream) -> Vec<StreamEvent> {
    stream.read_since(0, i64::MAX).await.unwrap()
}

/// The offsets of events, and their payloads as text.
pub fn texts(events: &[StreamEvent]) -> Vec<(i64, String)> {
    let text = |event: &StreamEvent| String::from_utf8_lossy(event.payload.as_bytes()).into_owned();
    events.iter().map(|event| (event.offset, text(event))).collect()
}

/// A checked name.
pub fn name(text: &str) -> Name {
    Name::new(text).expect("a name")
}

/// A checked local name.
pub fn local(text: &str) -> LocalName {
    LocalName::new(text).expect("a local name")
}
