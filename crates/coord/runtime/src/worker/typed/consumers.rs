//! The consumers of a [`Worker`]: their handlers run as tokio tasks (CS-13).
//!
//! A [`Consumer`] takes the lock, reads the batches and retries them. This module registers the handlers, and runs one
//! batch with a timeout.

use std::{fmt, ops::Deref, pin::pin, sync::Arc};

use esker_db_api::{panic_message, sleep};
use futures_util::{
    FutureExt as _,
    future::{Either, select},
};
use tokio::task::JoinSet;
use tracing::Instrument as _;

use super::{RunFuture, Worker, context::Shared, failures::FailureReporter};
use crate::{
    ConsumerFailure, ConsumerOptions, EventBatch, JobError, Result, Store, last_error,
    worker::consumer::{BatchHandler, Consumer},
};

/// A batch, as the handler of a [consumer](Worker::consumer) gets it. It dereferences to the [`EventBatch`].
pub struct BatchContext<S = ()> {
    batch: EventBatch,
    shared: Arc<Shared<S>>,
}

impl<S> BatchContext<S> {
    /// Returns the value that was given to [`Worker::with_state`].
    pub fn state(&self) -> &S {
        &self.shared.state
    }

    /// Returns the worker's store.
    pub fn store(&self) -> &Store {
        &self.shared.store
    }
}

impl<S> Deref for BatchContext<S> {
    type Target = EventBatch;

    fn deref(&self) -> &EventBatch {
        &self.batch
    }
}

impl<S> fmt::Debug for BatchContext<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("BatchContext").field(&self.batch).finish()
    }
}

/// A consumer as the app has registered it.
pub(super) struct ConsumerSetup {
    stream: String,
    name: String,
    options: ConsumerOptions,
    handler: Arc<dyn Fn(EventBatch) -> RunFuture + Send + Sync>,
}

impl<S: Send + Sync + 'static> Worker<S> {
    /// Registers a consumer of a stream, whose handler gets the events in batches, in order (CS-13).
    ///
    /// The handler must save each batch. With [`save_in`](EventBatch::save_in), its writes in that transaction
    /// happen exactly once:
    ///
    /// ```no_run
    /// # use esker_coord_runtime::Worker;
    /// # fn add(worker: Worker) -> Worker {
    /// worker.consumer("orders", "billing", async |batch| {
    ///     let mut transaction = batch.store().begin().await?;
    ///     for event in batch.events() {
    ///         transaction.enqueue("invoices", event.payload.clone()).await?;
    ///     }
    ///     batch.save_in(&mut transaction).await?;
    ///     Ok(transaction.commit().await?)
    /// })
    /// # }
    /// ```
    ///
    /// Of all workers with this consumer, one is active (CS-14). After any error or panic, the batch's events are
    /// retried one at a time with back-off, until the failing one succeeds or is [skipped](crate::Stream::skip)
    /// (CS-15). Middleware does not wrap the handler.
    pub fn consumer<F>(
        self,
        stream: &str,
        name: &str,
        handler: impl Fn(BatchContext<S>) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<(), JobError>> + Send + 'static,
    {
        self.consumer_with(stream, name, ConsumerOptions::default(), handler)
    }

    /// Like [`consumer`](Self::consumer), with options.
    pub fn consumer_with<F>(
        mut self,
        stream: &str,
        name: &str,
        options: ConsumerOptions,
        handler: impl Fn(BatchContext<S>) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<(), JobError>> + Send + 'static,
    {
        if self
            .consumers
            .iter()
            .any(|other| other.stream == stream && other.name == name)
        {
            self.setup_error = Some(format!(
                "the consumer {name:?} of the stream {stream:?} has two handlers"
            ));
        }

        let shared = Arc::clone(&self.shared);
        let untyped = move |batch| {
            let shared = Arc::clone(&shared);
            handler(BatchContext { batch, shared }).boxed()
        };
        self.consumers.push(ConsumerSetup {
            stream: stream.to_owned(),
            name: name.to_owned(),
            options,
            handler: Arc::new(untyped),
        });
        self
    }

    /// Calls `hook` for each failed batch of a [consumer](Self::consumer), as [`on_error`](Self::on_error) does
    /// for jobs.
    pub fn on_consumer_error<F>(mut self, hook: impl Fn(ConsumerFailure) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.error_hooks
            .of_consumers
            .push(Arc::new(move |failure| hook(failure).boxed()));
        self
    }

    /// Checks the consumers, and pairs each with its handler.
    pub(super) fn consumers<'a>(
        &'a self,
        failures: &'a FailureReporter,
    ) -> Result<Vec<(Consumer, SpawnedHandler<'a>)>> {
        let pair = |setup: &'a ConsumerSetup| {
            let consumer = Consumer::new(&self.shared.store, &setup.stream, &setup.name, setup.options)?;
            Ok((consumer, SpawnedHandler { setup, failures }))
        };
        self.consumers.iter().map(pair).collect()
    }
}

/// Runs each batch as a task, so that a blocking handler does not delay the renewal of the lock.
pub(super) struct SpawnedHandler<'a> {
    setup: &'a ConsumerSetup,
    failures: &'a FailureReporter,
}

impl BatchHandler for SpawnedHandler<'_> {
    async fn handle(&self, batch: EventBatch) -> Result<(), JobError> {
        let ConsumerSetup {
            stream,
            name,
            options,
            handler,
        } = self.setup;
        // A batch is never empty.
        let offset = batch.events()[0].offset;
        let span = tracing::info_span!("batch", stream, consumer = name, offset);

        self.failures.backlog.room().await;
        // Dropping the set aborts the task.
        let mut task = JoinSet::new();
        let handler = Arc::clone(handler);
        task.spawn(async move { handler(batch).await }.instrument(span));

        match select(pin!(task.join_next()), pin!(sleep(options.timeout))).await {
            Either::Left((Some(Ok(result)), _)) => result,
            Either::Left((Some(Err(error)), _)) if error.is_panic() => Err(JobError::retry(format!(
                "panicked: {}",
                panic_message(&*error.into_panic())
            ))),
            // The runtime is shutting down.
            Either::Left(_) => Err(JobError::release()),
            Either::Right(_) => Err(JobError::retry(last_error::TIMED_OUT)),
        }
    }

    fn report(&self, failure: ConsumerFailure) {
        self.failures.on_consumer_failure(&failure);
    }
}
