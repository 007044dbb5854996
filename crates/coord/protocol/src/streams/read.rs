//! The request `read`, which returns a page of a stream's events, and may wait for the first one.
//!
//! A request that waits does so through a subscription, because the subscriptions of a stream share their reads of the
//! database. All other cases read directly.

use std::{iter, time::Duration};

use esker_coord_runtime::{
    EVENTS_PER_PAGE, Stream, StreamEvent, count_missed, follow_after, has_subscriptions, next_buffered,
};
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::{Event, hex_of, start_offset};
use crate::{
    link::Link,
    messages::{Json, json_of, to_json},
    options::duration,
    session::Session,
};

/// The time for which a waiting `read` keeps its subscription after its answer. The subscribers of a stream share
/// their reads of the database, and the program's next `read` need not set that up again.
const SUBSCRIPTION_LINGER: Duration = Duration::from_secs(1);

/// An event whose payload is a part of the message, as `read` sends it by default.
#[derive(Serialize)]
struct EmbeddedEvent<'a> {
    offset: i64,
    key: Option<&'a str>,
    created_at: i64,
    missed: u64,
    payload: Option<Json>,
    /// The payload if it is not JSON.
    hex: Option<String>,
}

impl<'a> EmbeddedEvent<'a> {
    fn of((event, missed): (&'a StreamEvent, u64)) -> Self {
        let payload = json_of(&event.payload);
        Self {
            offset: event.offset,
            key: event.key.as_deref(),
            created_at: event.created_at,
            missed,
            hex: payload.is_none().then(|| hex_of(event)),
            payload,
        }
    }
}

/// The events that a request gets.
struct EventPage {
    events: Vec<StreamEvent>,
    /// The number of events before the first that were trimmed unread.
    missed: u64,
}

/// The request `read`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Read {
    stream: String,
    consumer: Option<String>,
    after: Option<i64>,
    limit: i64,
    /// The longest wait for a first event.
    #[serde(default)]
    seconds: f64,
    /// Whether the payloads travel as strings.
    #[serde(default)]
    text: bool,
}

impl Read {
    pub(crate) async fn answer(
        &self,
        session: &Session<'_>,
        closed: &CancellationToken,
    ) -> anyhow::Result<Json> {
        let stream = session.store.stream(&self.stream)?;
        let after = start_offset(&stream, self.consumer.as_deref(), self.after).await?;
        let EventPage { events, missed } = self.read_page(&stream, after, session.link, closed).await?;

        if self.text {
            return Ok(to_json(&Event::list(&events, missed)));
        }

        let gaps = iter::once(missed).chain(iter::repeat(0));
        let events: Vec<_> = iter::zip(&events, gaps).map(EmbeddedEvent::of).collect();
        Ok(to_json(&events))
    }

    /// Returns the events after an offset. Waits for an event if there is none.
    async fn read_page(
        &self,
        stream: &Stream,
        after: i64,
        link: &Link,
        closed: &CancellationToken,
    ) -> anyhow::Result<EventPage> {
        let read_directly = || link.read_large(self.read_directly(stream, after));
        // Read directly, unless this request may wait and the stream has subscribers whose reads it can share. If
        // that read finds nothing and the request may wait, go on to subscribe.
        let waits = self.seconds > 0.0;
        if !(waits && has_subscriptions(stream)) {
            let page = read_directly().await?;
            if !(waits && page.events.is_empty()) {
                return Ok(page);
            }
        }

        let mut receiver = follow_after(stream, after).await?;
        let waiting = timeout(duration(self.seconds), receiver.recv());
        // If the request is closed, the time is up or the subscription fails, a direct read gives the answer or the
        // error.
        let Some(Ok(Some(Ok(first)))) = closed.run_until_cancelled(waiting).await else {
            return read_directly().await;
        };
        link.wait_for_room().await;

        let limit = usize::try_from(self.limit).unwrap_or(0);
        let buffered = iter::once(first).chain(iter::from_fn(|| next_buffered(&mut receiver)));
        let events: Vec<_> = buffered.take(limit).collect();

        // A subscription buffers only one page. If that page is full and the program has asked for more, a direct read
        // can return more.
        if events.len() == EVENTS_PER_PAGE && limit > EVENTS_PER_PAGE {
            return read_directly().await;
        }

        let missed = receiver.missed();
        // Keep the subscription for the next `read`, unless it has events left over.
        if next_buffered(&mut receiver).is_none() {
            tokio::spawn(async move {
                sleep(SUBSCRIPTION_LINGER).await;
                drop(receiver);
            });
        }
        Ok(EventPage { events, missed })
    }

    /// Reads from the database without a subscription.
    async fn read_directly(&self, stream: &Stream, after: i64) -> anyhow::Result<EventPage> {
        let events = stream.read_since(after, self.limit).await?;
        let missed = count_missed(stream, self.consumer.as_deref(), after, &events).await?;
        Ok(EventPage { events, missed })
    }
}
