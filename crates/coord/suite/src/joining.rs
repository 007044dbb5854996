//! An engine whose transactions belong to an application (CJ-01): it opens them with a driver of its own, and the store joins
//! them. Whatever a transaction can do, this engine does in one, so the rules' tests show that they hold there too (CJ-02).

use std::{any::Any, ops::RangeInclusive, sync::Arc};

use esker_coord_runtime::{
    BoxFuture, Channel, CheckedJob, CheckedSchedule, Claim, Effects, Engine, EngineEffects,
    EngineTransaction, Error, ForeignError, ForeignTransaction, Job, JobHandle, LocalName, Name, NewEvent,
    Payload, QueueOptions, ReadFrom, Result, SavedOffset, StepCall, StepReply, Store, StreamEvent,
};
use tokio::sync::{Mutex, RwLock, Semaphore};

use crate::{Wrapped, Wrapper};

/// A transaction that a test has opened with a driver of its own.
pub trait AppTransaction: ForeignTransaction + 'static {
    /// Commits or rolls back.
    fn end(self: Box<Self>, commit: bool) -> BoxFuture<'static, Result<(), ForeignError>>;
}

type Open = dyn Fn() -> BoxFuture<'static, Result<Box<dyn AppTransaction>, ForeignError>> + Send + Sync;

type Join<E> = fn(&Arc<E>, Box<dyn ForeignTransaction>) -> Result<Box<dyn EngineEffects>>;

/// An engine that works in an application's transactions wherever it can.
pub struct Joining<E> {
    engine: Arc<E>,
    open: Arc<Open>,
    join: Join<E>,
    /// Each transaction that the engine itself has opened reads it until its end.
    running: Arc<RwLock<()>>,
    /// Limits the calls' transactions, as an application's pool would. Hundreds would use up the server's connections.
    connections: Arc<Semaphore>,
}

impl<E: Engine> Joining<E> {
    /// An engine, and a function that opens a transaction on the same database.
    pub fn new(
        engine: E,
        open: impl Fn() -> BoxFuture<'static, Result<Box<dyn AppTransaction>, ForeignError>>
        + Send
        + Sync
        + 'static,
    ) -> Self {
        Self {
            engine: Arc::new(engine),
            open: Arc::new(open),
            join: |engine, transaction| engine.join(transaction),
            running: Arc::default(),
            connections: Arc::new(Semaphore::new(64)),
        }
    }

    /// Lets `join` make the effects of a transaction.
    #[must_use]
    pub fn join_with(self, join: Join<E>) -> Self {
        Self { join, ..self }
    }

    /// Returns a store on this engine.
    pub fn store(self) -> Store {
        Store::new(Wrapped(self))
    }

    /// Runs `work` in a transaction of its own. Dropping the future does not stop it (CX-10).
    fn within<T: Send + 'static>(
        &self,
        work: impl for<'t> FnOnce(&'t mut Joined) -> BoxFuture<'t, Result<T>> + Send + 'static,
    ) -> BoxFuture<'_, Result<T>> {
        let begun = begin(self.engine.clone(), self.open.clone(), self.join);
        let running = self.running.clone().try_read_owned();
        let connections = self.connections.clone();
        let done = tokio::spawn(async move {
            let _running = running.map_err(|_| Error::Closed)?;
            let _connection = connections.acquire().await.expect("it is never closed");
            let mut transaction = begun.await?;
            let value = work(&mut transaction).await?;
            Box::new(transaction).commit().await?;
            Ok(value)
        });
        Box::pin(async move { done.await.expect("the transaction does not panic") })
    }
}

async fn begin<E: Engine>(engine: Arc<E>, open: Arc<Open>, join: Join<E>) -> Result<Joined> {
    let transaction = Arc::new(Mutex::new(Some(open().await?)));
    let effects = join(&engine, Box::new(Shared(transaction.clone())))?;
    Ok(Joined {
        effects,
        transaction,
        wakes: Vec::new(),
        wake: Arc::new(move |channel| {
            let engine = engine.clone();
            Box::pin(async move {
                let mut transaction = engine.begin().await?;
                transaction.wake(channel).await?;
                transaction.commit().await
            })
        }),
    })
}

type Held = Arc<Mutex<Option<Box<dyn AppTransaction>>>>;

struct Shared(Held);

impl ForeignTransaction for Shared {
    fn database(&self) -> &'static str {
        unreachable!("the engine was asked directly")
    }

    fn run<'a>(
        &'a mut self,
        sql: &'a str,
        parameters: &'a [Option<&'a str>],
    ) -> BoxFuture<'a, Result<Option<String>, ForeignError>> {
        Box::pin(async move {
            let mut transaction = self.0.lock().await;
            let open = transaction.as_mut().expect("the transaction is open");
            open.run(sql, parameters).await
        })
    }
}

struct Joined {
    effects: Box<dyn EngineEffects>,
    transaction: Held,
    wakes: Vec<Channel>,
    wake: Arc<dyn Fn(Channel) -> BoxFuture<'static, Result<()>> + Send + Sync>,
}

impl Joined {
    fn end(self: Box<Self>, commit: bool) -> BoxFuture<'static, Result<()>> {
        // The end goes on if the future is dropped (CX-10).
        let ended = tokio::spawn(async move {
            let open = self.transaction.lock().await.take();
            open.expect("the transaction is open").end(commit).await?;
            for channel in self.wakes {
                (self.wake)(channel).await?;
            }
            Ok(())
        });
        Box::pin(async move { ended.await.expect("the transaction does not panic") })
    }
}

/// Methods that call those of `effects`.
macro_rules! forward {
    ($($name:ident($($argument:ident: $type:ty),*) -> $answer:ty;)*) => {$(
        fn $name(&mut self, $($argument: $type),*) -> BoxFuture<'_, Result<$answer>> {
            self.effects.$name($($argument),*)
        }
    )*};
}

impl EngineEffects for Joined {
    forward! {
        enqueue(queue: Name, jobs: Vec<CheckedJob>) -> Vec<i64>;
        ack(queue: Name, claims: Vec<Claim>) -> Vec<bool>;
        cancel(queue: Name, id: i64) -> u64;
        schedule(schedule: CheckedSchedule) -> Option<i64>;
        unschedule(name: Name) -> bool;
        publish(stream: Name, events: Vec<NewEvent>) -> Vec<i64>;
        publish_at_commit(stream: Name, events: Vec<NewEvent>) -> ();
        notify(channel: Name, payload: Payload) -> ();
        save_offset(stream: Name, consumer: LocalName, offset: i64, from: RangeInclusive<i64>) -> SavedOffset;
        get_offset(stream: Name, consumer: LocalName) -> i64;
        consumer_version(stream: Name, consumer: LocalName) -> Option<i64>;
        get_job(queue: Name, id: i64) -> Option<Job>;
        read(stream: Name, from: ReadFrom, limit: usize) -> Vec<StreamEvent>;
        step(call: StepCall) -> StepReply;
    }
}

impl EngineTransaction for Joined {
    fn held(&mut self) -> Option<&mut (dyn Any + Send)> {
        None
    }

    fn wake(&mut self, channel: Channel) -> BoxFuture<'_, Result<()>> {
        self.wakes.push(channel);
        Box::pin(std::future::ready(Ok(())))
    }

    fn commit(self: Box<Self>) -> BoxFuture<'static, Result<()>> {
        self.end(true)
    }

    fn rollback(self: Box<Self>) -> BoxFuture<'static, Result<()>> {
        self.end(false)
    }
}

impl<E: Engine> Wrapper for Joining<E> {
    fn inner(&self) -> &dyn Engine {
        &*self.engine
    }

    fn enqueue(&self, queue: Name, jobs: Vec<CheckedJob>) -> BoxFuture<'_, Result<Vec<i64>>> {
        self.within(move |transaction| transaction.enqueue(queue, jobs))
    }

    fn ack(&self, queue: Name, claims: Vec<Claim>) -> BoxFuture<'_, Result<Vec<bool>>> {
        self.within(move |transaction| transaction.ack(queue, claims))
    }

    fn publish(&self, stream: Name, events: Vec<NewEvent>) -> BoxFuture<'_, Result<Vec<i64>>> {
        self.within(move |transaction| transaction.publish(stream, events))
    }

    fn notify(&self, channel: Name, payload: Payload) -> BoxFuture<'_, Result<()>> {
        self.within(move |transaction| transaction.notify(channel, payload))
    }

    fn save_offset(
        &self,
        stream: Name,
        consumer: LocalName,
        offset: i64,
        from: RangeInclusive<i64>,
    ) -> BoxFuture<'_, Result<SavedOffset>> {
        self.within(move |transaction| transaction.save_offset(stream, consumer, offset, from))
    }

    fn step(&self, call: StepCall) -> BoxFuture<'_, Result<StepReply>> {
        self.within(move |transaction| transaction.step(call))
    }

    fn begin(&self) -> BoxFuture<'_, Result<Box<dyn EngineTransaction>>> {
        let begun = begin(self.engine.clone(), self.open.clone(), self.join);
        Box::pin(async move {
            let transaction: Box<dyn EngineTransaction> = Box::new(begun.await?);
            Ok(transaction)
        })
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            let _ended = self.running.write().await;
            self.engine.close().await;
        })
    }
}

/// One use of everything that a joined transaction can do, for the adapters of database libraries. They only pass statements on,
/// so each kind of statement once is enough.
pub struct EveryCall {
    store: Store,
    claimed: JobHandle,
}

impl EveryCall {
    /// Prepares a store without jobs and events.
    pub async fn on(store: &Store) -> Result<Self> {
        let queue = store.queue("done", QueueOptions::default())?;
        queue.enqueue("job").await?;
        let claimed = queue.claim_one("worker").await?.expect("the job is free");
        Ok(Self {
            store: store.clone(),
            claimed,
        })
    }

    /// Makes each call in a transaction, and checks the answers.
    pub async fn run(&self, effects: &mut Effects<'_>) -> Result<()> {
        let text = "ünï\u{1}cöde 'quoted'";
        let mails = self.store.queue("mails", QueueOptions::default())?;
        let id = mails.enqueue_in(effects, text).await?;
        let job = effects
            .get_job("mails", id)
            .await?
            .expect("the transaction sees its own job");
        assert_eq!(job.payload.as_bytes(), text.as_bytes());
        let offset = effects.publish("orders", NewEvent::with_key(text, text)?).await?;
        let events = effects.read_from_consumer("orders", "report", 10).await?;
        assert_eq!((events[0].offset, events[0].key.as_deref()), (offset, Some(text)));
        effects.save_offset("orders", "report", offset).await?;
        assert_eq!(effects.get_offset("orders", "report").await?, offset);
        effects.publish_at_commit("orders", "later").await?;
        effects.notify("prices", "").await?;
        assert!(
            mails.signal_in(effects, id, "approval", text).await?
                && !mails.signal_in(effects, id, "approval", text).await?
        );
        assert!(self.claimed.ack_in(effects).await?);
        Ok(())
    }

    /// Checks that the calls had their effects, if the transaction was committed, and otherwise none.
    pub async fn check(&self, committed: bool) -> Result<()> {
        let count = usize::from(committed);
        let mails = self.store.queue("mails", QueueOptions::default())?;
        assert_eq!(mails.claim_batch("worker", 10).await?.len(), count);
        let orders = self.store.stream("orders")?;
        assert_eq!(orders.read_since(0, 10).await?.len(), 2 * count);
        assert_eq!(orders.get_offset("report").await?, i64::from(committed));
        let done = self.store.queue("done", QueueOptions::default())?;
        assert_eq!(done.get_job(self.claimed.job().id).await?.is_none(), committed);
        Ok(())
    }
}

/// Checks that a transaction has committed a job and two events `before` a savepoint and as many `after` it, and none between.
pub async fn check_savepoint(store: &Store) -> Result<()> {
    let events = store.stream("s")?.read_since(0, 10).await?;
    let events: Vec<_> = events
        .iter()
        .map(|event| (event.offset, event.payload.as_bytes()))
        .collect();
    let [before, after] = [&b"before"[..], b"after"];
    assert_eq!(events, [(1, before), (2, before), (3, after), (4, after)]);
    let jobs = store
        .queue("q", QueueOptions::default())?
        .claim_batch("worker", 10)
        .await?;
    let jobs: Vec<_> = jobs.iter().map(|claim| claim.job().payload.as_bytes()).collect();
    assert_eq!(jobs, [before, after]);
    Ok(())
}
