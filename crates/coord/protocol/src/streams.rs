//! The requests that publish to streams, read and follow them, and listen to notifications (WORK-05, WORK-50).

mod read;

use std::{iter, time::Duration};

use anyhow::Context as _;
use esker_coord_runtime::{EventReceiver, NewEvent, Store, Stream, StreamEvent, failed_reads, next_buffered};
use serde::{Deserialize, Serialize};
use tokio::{sync::Notify, time::Instant};
use tokio_util::sync::CancellationToken;

use super::{
    link::Link,
    messages::{Json, text_of, to_json},
    session::Session,
};

pub(super) use self::read::Read;

/// The payload bytes after which a subscription's batch ends. Thousands of readers may ask for one at once.
const BATCH_BYTES: usize = 64 << 10;

/// The time for which a subscription retries a failing database before it reports the error.
const OUTAGE_LIMIT: Duration = Duration::from_secs(30);

/// An event whose payload travels as a string, so that a program can read the message even if its parser
/// refuses the payload (WORK-53).
#[derive(Serialize)]
pub(super) struct Event<'a> {
    offset: i64,
    key: Option<&'a str>,
    created_at: i64,
    /// The number of events right before this one that were trimmed unread (CS-10).
    missed: u64,
    payload_json: Option<String>,
    /// The payload if it is not UTF-8.
    hex: Option<String>,
}

impl<'a> Event<'a> {
    /// The events of one read, before which `missed` others were trimmed.
    pub(super) fn list(events: &'a [StreamEvent], missed: u64) -> Vec<Self> {
        let gaps = iter::once(missed).chain(iter::repeat(0));
        iter::zip(events, gaps)
            .map(|(event, missed)| Self::of(event, missed))
            .collect()
    }

    fn of(event: &'a StreamEvent, missed: u64) -> Self {
        let payload_json = text_of(&event.payload);
        Self {
            offset: event.offset,
            key: event.key.as_deref(),
            created_at: event.created_at,
            missed,
            hex: payload_json.is_none().then(|| hex_of(event)),
            payload_json,
        }
    }
}

fn hex_of(event: &StreamEvent) -> String {
    const_hex::encode(event.payload.as_bytes())
}

/// The request `publish_events`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct NewEvents {
    stream: String,
    payloads: Vec<Json>,
    keys: Option<Vec<Option<String>>>,
}

impl NewEvents {
    /// Returns the offsets in order.
    pub(super) async fn publish(&self, store: &Store) -> anyhow::Result<Vec<i64>> {
        let stream = store.stream(&self.stream)?;
        anyhow::ensure!(
            self.keys
                .as_ref()
                .is_none_or(|keys| keys.len() == self.payloads.len()),
            "a list of keys must have one entry for each payload"
        );

        let keys = self.keys.iter().flatten().map(Option::as_deref);
        let events = iter::zip(keys.chain(iter::repeat(None)), &self.payloads)
            .map(|(key, payload)| NewEvent::with_optional_key(key, payload.get()))
            .collect::<Result<Vec<_>, _>>()?;
        Ok(stream.publish_batch(events).await?)
    }
}

/// The request `subscribe`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Subscribe {
    stream: String,
    consumer: Option<String>,
    after: Option<i64>,
}

/// Returns the offset after which a reader starts: the later of the consumer's and `after`.
async fn start_offset(stream: &Stream, consumer: Option<&str>, after: Option<i64>) -> anyhow::Result<i64> {
    let after = after.unwrap_or(0);
    Ok(match consumer {
        Some(consumer) => stream.get_offset(consumer).await?.max(after),
        None => after,
    })
}

impl Session<'_> {
    /// Follows a stream. Replies with the offset after which it starts, and then with a batch of events each
    /// time the program asks for `more`, until the request is closed.
    pub(super) async fn subscribe(
        &self,
        tag: u64,
        request: &Subscribe,
        more: &Notify,
        closed: &CancellationToken,
    ) -> anyhow::Result<Json> {
        let stream = self.store.stream(&request.stream)?;
        let after = start_offset(&stream, request.consumer.as_deref(), request.after).await?;
        let mut receiver = stream.subscribe_after(after).await?;
        self.reply(tag, Ok(to_json(&after)));

        while closed.run_until_cancelled(more.notified()).await.is_some()
            && let Some(batch) = closed
                .run_until_cancelled(next_batch(&mut receiver, self.link))
                .await
        {
            self.reply_large(tag, batch?);
        }
        Ok(to_json(&()))
    }

    /// Listens to a channel. Replies when listening has begun, and again at each wake, until the request is
    /// closed.
    pub(super) async fn listen(
        &self,
        tag: u64,
        channel: &str,
        closed: &CancellationToken,
    ) -> anyhow::Result<Json> {
        let mut wakes = self.store.listen(channel).await?;
        self.reply(tag, Ok(to_json(&true)));

        while let Some(wake) = closed.run_until_cancelled(wakes.recv()).await {
            wake.context("the store was closed")?;
            // Wakes coalesce while this waits.
            self.link.wait_for_room().await;
            self.reply(tag, Ok(to_json(&true)));
        }
        Ok(to_json(&()))
    }
}

/// Waits for an event, and adds those that were read with it. Subscriptions share their events, but each answer is a copy, so
/// it also waits for room on the link (WORK-77).
async fn next_batch(receiver: &mut EventReceiver, link: &Link) -> anyhow::Result<Json> {
    let missed_before = receiver.missed();
    let first = next_event(receiver).await?;
    link.wait_for_room().await;

    let mut bytes = first.payload.as_bytes().len();
    let mut events = vec![first];
    while bytes < BATCH_BYTES
        && let Some(event) = next_buffered(receiver)
    {
        bytes += event.payload.as_bytes().len();
        events.push(event);
    }
    Ok(to_json(&Event::list(&events, receiver.missed() - missed_before)))
}

/// Waits for an event, also through a short outage of the database.
async fn next_event(receiver: &mut EventReceiver) -> anyhow::Result<StreamEvent> {
    let mut outage_start = Instant::now();
    loop {
        let error = match receiver.recv().await.context("the store was closed")? {
            Ok(event) => return Ok(event),
            Err(error) => error,
        };

        // The first of consecutive failures begins an outage. The receiver retries by itself.
        if failed_reads(receiver) == 1 {
            outage_start = Instant::now();
        } else if outage_start.elapsed() >= OUTAGE_LIMIT {
            let seconds = OUTAGE_LIMIT.as_secs();
            return Err(error).context(format!("the stream could not be read for {seconds} s"));
        }
    }
}

#[cfg(test)]
mod tests {
    use esker_coord_memory::{MemoryEngine, Options};
    use esker_coord_simulation::{Fault, Script};
    use esker_db_api::{BoxFuture, SimulatedTime, simulate};
    use tokio::time::sleep;

    use super::*;

    /// Gives Esker the time of tokio's paused clock.
    struct PausedTime;

    impl SimulatedTime for PausedTime {
        fn now(&self) -> std::time::Instant {
            Instant::now().into_std()
        }

        fn since_epoch(&self) -> Duration {
            Duration::ZERO
        }

        fn sleep(&self, wait: Duration) -> BoxFuture<'static, ()> {
            Box::pin(sleep(wait))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn work_54_a_subscription_reports_an_outage_thirty_seconds_after_its_first_failure() {
        simulate(Some(&PausedTime));
        let script = Script::default();
        let store = script.wrap(Store::new(MemoryEngine::open(Options::default())));
        let stream = store.stream("s").unwrap();
        let mut receiver = stream.subscribe_after(0).await.unwrap();

        // The wait before the outage does not count.
        let outage = async {
            sleep(Duration::from_mins(1)).await;
            script.fail("read", vec![Fault::Aborted; 100]);
            stream.publish("x").await.unwrap();
            Instant::now()
        };
        let (outcome, began) = tokio::join!(next_event(&mut receiver), outage);
        let waited = began.elapsed();
        simulate(None);

        let error = outcome.unwrap_err().to_string();
        assert_eq!(error, "the stream could not be read for 30 s");
        // The pause between two reads is at most five seconds.
        assert!((30..=35).contains(&waited.as_secs()), "{waited:?}");
    }
}
