//! Lets every part of the state forget the keys that have asked to vanish (RELAY-102).
//!
//! The store itself deletes the author's events. For the rest, such as memberships and roles, the leader calls
//! [`Part::forget`] on each part. It then saves the offset of the last handled request. Forgetting a key twice is
//! harmless, so a new leader continues at that offset.

use std::{mem::take, sync::Arc};

use esker_events_api::{Accepted, Change, Observing, Pager, Query};
use esker_nostr::EventFields as _;
use esker_nostr::{Event, Filter, kind};
use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    time::{Instant, sleep},
};

use crate::{
    node::{Copier, Item, Node, Part, PartFuture, Transfer},
    services::{Service, ServiceError},
};

/// The name of the blob with the offset of the last request that all parts have carried out.
const PROGRESS: &str = "relay.vanished";

/// The pause after a batch of requests is this many times as long as their work, so that a flood of requests
/// takes a bounded share of the time.
const REST_FACTOR: u32 = 4;

pub(crate) struct VanishProgress;

impl Part for VanishProgress {
    fn owns(&self, item: Item<'_>) -> bool {
        item == Item::Blob(PROGRESS)
    }

    fn copier(&self) -> Option<Box<dyn Copier>> {
        Some(Box::new(Self))
    }
}

impl Copier for VanishProgress {
    /// Runs once the events are copied. It puts the source's requests in force in the target too, and translates the
    /// saved offset, because offsets differ between stores.
    fn after_events<'t>(&'t mut self, transfer: &'t Transfer) -> PartFuture<'t> {
        Box::pin(async move {
            super::vanish_requests::carry_over(&transfer.source, &transfer.target).await?;
            if let Some(offset) = transfer.source.blob(PROGRESS).await? {
                transfer
                    .target
                    .save_blob(PROGRESS, &transfer.translate_offset(offset).await?)
                    .await?;
            }
            Ok(())
        })
    }
}

/// Requests to vanish, with their offsets.
type Requests = Vec<(i64, Arc<Event>)>;

pub(super) fn service() -> Service {
    Service::on_leader("requests to vanish", forget_vanished)
}

/// The requests that were committed since the leader last took them.
#[derive(Default)]
struct NewRequests {
    requests: Mutex<Requests>,
    arrived: Notify,
}

/// Handles the stored requests after the saved offset, and then each new request as it is committed.
async fn forget_vanished(node: Arc<Node>) -> Result<(), ServiceError> {
    // Observing begins before the first read, so that no request falls between the two.
    let waiting = Arc::new(NewRequests::default());
    let heard = Arc::clone(&waiting);
    let _observing = Observing::new(&node.store, move |changes| {
        for change in changes {
            if let Change::Accepted(Accepted {
                offset: Some(offset),
                event,
            }) = change
                && event.kind() == kind::VANISH
            {
                heard.requests.lock().push((*offset, Arc::clone(event)));
                heard.arrived.notify_one();
            }
        }
    });

    let mut done = node.blob(PROGRESS).await?.unwrap_or(0);
    let mut requests = stored_after(&node, done).await?;
    loop {
        // A request may have been both read from the store and observed, so drop those that are already handled.
        requests.retain(|(offset, _)| *offset > done);
        if let Some(last) = requests.iter().map(|(offset, _)| *offset).max() {
            let began = Instant::now();
            // Only the requests that name this relay, or all relays, count.
            let vanished = node.vanished_by(requests.iter().map(|(_, request)| &**request));
            for part in node.extensions.parts.iter().filter(|_| !vanished.is_empty()) {
                part.forget(&node, &vanished).await?;
            }

            node.save_blob(PROGRESS, &last).await?;
            done = last;
            sleep(REST_FACTOR * began.elapsed()).await;
        }

        waiting.arrived.notified().await;
        requests = take(&mut *waiting.requests.lock());
    }
}

/// Returns the stored requests to vanish whose offsets are greater than `done`.
pub(super) async fn stored_after(node: &Node, done: i64) -> Result<Requests, esker_events_api::Error> {
    let mut requests = Requests::new();
    let mut pager = Pager::unbudgeted(Query::new([Filter::default().kinds([kind::VANISH])]));
    while let Some(page) = pager.page(&*node.store).await? {
        let found = page
            .offsets
            .into_iter()
            .zip(page.events)
            .filter(|(offset, _)| *offset > done);
        requests.extend(
            found.filter_map(|(offset, json)| Some((offset, Arc::new(Event::from_canonical(json).ok()?)))),
        );
    }
    Ok(requests)
}
