//! The state that a handle shares with its transactions and background tasks, and how it is closed.

use std::sync::{Arc, atomic::AtomicBool};

use futures_util::{FutureExt as _, future::BoxFuture};
use tokio::{
    runtime::Handle,
    sync::{OwnedSemaphorePermit, Semaphore, oneshot},
};
use tokio_util::sync::CancellationToken;

use crate::{
    Error, Options, commits::CommitWatcher, connections::Connections, stats::Counters, vacuum::DeadRows,
    wakes::Wakes,
};

/// The most [operations](Shared::enter) at a time. Further callers wait.
const MAX_OPERATIONS: u32 = 1 << 16;

pub(crate) struct Shared {
    pub(crate) connections: Connections,
    pub(crate) options: Options,
    pub(crate) runtime: Handle,
    pub(crate) stats: Arc<Counters>,
    pub(crate) wakes: Arc<Wakes>,
    pub(crate) commits: Arc<CommitWatcher>,
    pub(crate) dead_rows: Arc<DeadRows>,
    /// True if the server was a read-only standby at the last check.
    pub(crate) is_standby: AtomicBool,
    /// Ends the background tasks.
    pub(crate) stop: CancellationToken,
    /// Each running operation holds a permit, so taking all permits waits for them.
    operations: Arc<Semaphore>,
}

impl Shared {
    pub(crate) fn new(connections: Connections, options: Options, stats: Arc<Counters>) -> Self {
        let wakes = Arc::new(Wakes::new(connections.clone(), stats.clone()));
        Self {
            commits: Arc::new(CommitWatcher::new(connections.clone(), wakes.clone())),
            wakes,
            connections,
            options,
            runtime: Handle::current(),
            stats,
            dead_rows: Arc::default(),
            is_standby: AtomicBool::new(false),
            stop: CancellationToken::new(),
            operations: Arc::new(Semaphore::new(MAX_OPERATIONS as usize)),
        }
    }

    /// Begins an *operation*: work that [`close`](Self::close) waits for, until this permit is
    /// dropped.
    pub(crate) async fn enter(&self) -> Result<OwnedSemaphorePermit, Error> {
        self.check_open()?;
        let permit = self.operations.clone().acquire_owned().await;
        permit.map_err(|_| Error::Closed)
    }

    /// Runs work in a task of its own: it continues when the future is dropped, and [`close`](Self::close) waits for it
    /// (CX-10).
    pub(crate) async fn run<T, E>(
        &self,
        work: impl Future<Output = Result<T, E>> + Send + 'static,
    ) -> Result<T, E>
    where
        T: Send + 'static,
        E: From<Error> + Send + 'static,
    {
        let (sender, answer) = oneshot::channel();
        self.spawn(Box::pin(work.map(|result| drop(sender.send(result)))))
            .await?;
        answer.await.unwrap_or_else(|_| Err(Error::Lost.into()))
    }

    /// Spawns work as an operation. The work is boxed, because tokio's task code would be compiled again for each type
    /// of future.
    async fn spawn(&self, work: BoxFuture<'static, ()>) -> Result<(), Error> {
        let operation = self.enter().await?;
        self.runtime.spawn(work.map(|()| drop(operation)));
        Ok(())
    }

    pub(crate) fn check_open(&self) -> Result<(), Error> {
        if self.stop.is_cancelled() {
            Err(Error::Closed)
        } else {
            Ok(())
        }
    }

    /// Refuses new operations, waits for those that have begun, and closes the connections.
    pub(crate) async fn close(&self) {
        self.stop.cancel();
        let all = self.operations.acquire_many(MAX_OPERATIONS).await;

        // The last wakes are sent while the connections are still open. They include those of open
        // joined transactions, because nothing will watch for their commits afterwards.
        self.commits.wake_all_watched();
        self.wakes.send().await;

        self.operations.close();
        drop(all);
        self.wakes.hub.close();
        self.connections.close();
    }
}
