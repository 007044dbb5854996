//! A live query's reads of the store. They own their inputs, so that they can outlive a cancelled call.

use std::sync::Arc;

use esker_events_api::{BoxFuture, Error, EventStore, LogPage, LogPosition, PageLimits};
use esker_nostr::{Event, Filter};
use futures_util::FutureExt as _;
use tokio::{runtime::Handle, sync::oneshot};

use super::draft::Refill;

/// The result of one read of the store.
pub(super) enum ReadResult {
    /// The current end of the store's change log.
    LogEnd(LogPosition),
    /// The changes after a position in that log.
    LogPage(LogPage),
    /// A query for the events that a result lacks to reach its limit, and the events that it found.
    Refill(Refill, Vec<Arc<Event>>),
}

type Read = BoxFuture<'static, Result<ReadResult, Error>>;

pub(super) fn log_end(store: Arc<dyn EventStore>) -> Read {
    start(async move { store.log().end().await.map(ReadResult::LogEnd) })
}

pub(super) fn log_page(store: Arc<dyn EventStore>, after: LogPosition) -> Read {
    start(async move {
        let page = store.log().changes(Some(after), PageLimits::default()).await?;
        Ok(ReadResult::LogPage(page))
    })
}

pub(super) fn refill(store: Arc<dyn EventStore>, refill: Refill) -> Read {
    start(async move {
        let mut events = Vec::new();
        for json in store.query([Filter::clone(&refill.filter)].into()).await? {
            let event = Event::from_canonical(json).map_err(|error| Error::Engine(Box::new(error)))?;
            events.push(Arc::new(event));
        }
        Ok(ReadResult::Refill(refill, events))
    })
}

/// Starts a read, and returns a future of its result. A read that has to wait is also spawned on the current
/// runtime, if there is one. It then completes even if the app stops polling, and so releases its connection to
/// PostgreSQL.
fn start(read: impl Future<Output = Result<ReadResult, Error>> + Send + 'static) -> Read {
    // `shared` needs an output that is `Clone`, so the result travels through a channel instead.
    let (sender, receiver) = oneshot::channel();
    let read = read.map(|result| drop(sender.send(result))).boxed().shared();

    if read.clone().now_or_never().is_none()
        && let Ok(runtime) = Handle::try_current()
    {
        runtime.spawn(read.clone());
    }
    Box::pin(async move {
        read.await;
        receiver.await.expect("the completed read has sent its answer")
    })
}
