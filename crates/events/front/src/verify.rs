//! Verifies the signatures of a batch in parallel, without a runtime.

use std::{num::NonZero, sync::Arc, thread};

use esker_nostr::{Event, EventError};
use tokio::sync::oneshot;

/// The fewest events for which a thread is started. Verifying that many takes about a millisecond.
const EVENTS_PER_THREAD: usize = 16;

type Verified = Result<Arc<Event>, EventError>;

/// Returns each event, or the reason why it is invalid, in input order.
pub(crate) async fn verify_all(events: &[Arc<Event>]) -> Vec<Verified> {
    if events.len() <= EVENTS_PER_THREAD {
        return verify(events);
    }

    let cores = thread::available_parallelism().map_or(1, NonZero::get);
    let chunks = events.chunks(events.len().div_ceil(cores).max(EVENTS_PER_THREAD));
    let receivers: Vec<_> = chunks.clone().map(verify_on_thread).collect();

    let mut verified = Vec::with_capacity(events.len());
    for (chunk, receiver) in chunks.zip(receivers) {
        verified.extend(receiver.await.unwrap_or_else(|_| verify(chunk)));
    }
    verified
}

/// Verifies the events on a new thread. If the thread cannot be started, the receiver fails, and the caller verifies
/// them itself.
fn verify_on_thread(events: &[Arc<Event>]) -> oneshot::Receiver<Vec<Verified>> {
    let events = events.to_vec();
    let (sender, receiver) = oneshot::channel();
    let thread = thread::Builder::new().name("esker-verify".to_owned());
    drop(thread.spawn(move || drop(sender.send(verify(&events)))));
    receiver
}

fn verify(events: &[Arc<Event>]) -> Vec<Verified> {
    events
        .iter()
        .map(|event| event.verify().map(|()| Arc::clone(event)))
        .collect()
}
