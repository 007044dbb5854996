//! The requests that read streams and listen to notifications (WORK-05).

use anyhow::Context as _;
use esker_coord_api::{Stream, StreamEvent};
use serde::Serialize;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::{
    messages::{Json, json_of, to_json},
    options::duration,
    requests::Session,
};

impl Session<'_> {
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
            self.reply(tag, Ok(to_json(&true)));
        }
        Ok(to_json(&()))
    }
}

/// Returns the events after an offset. If there are none, it waits up to `seconds` for one.
pub(super) async fn read(
    stream: &Stream,
    after: i64,
    limit: i64,
    seconds: f64,
    closed: &CancellationToken,
) -> anyhow::Result<Json> {
    let mut events = stream.read_since(after, limit).await?;
    if events.is_empty() && seconds > 0.0 {
        let mut subscription = stream.subscribe_after(after).await?;
        closed
            .run_until_cancelled(timeout(duration(seconds), subscription.recv()))
            .await;
        events = stream.read_since(after, limit).await?;
    }

    Ok(to_json(&events.iter().map(Event::of).collect::<Vec<_>>()))
}

#[derive(Serialize)]
struct Event<'a> {
    offset: i64,
    key: Option<&'a str>,
    created_at: i64,
    payload: Option<Json>,
    /// The payload if it is not JSON.
    hex: Option<String>,
}

impl<'a> Event<'a> {
    fn of(event: &'a StreamEvent) -> Self {
        let payload = json_of(&event.payload);
        let hex = payload
            .is_none()
            .then(|| const_hex::encode(event.payload.as_bytes()));
        Self {
            offset: event.offset,
            key: event.key.as_deref(),
            created_at: event.created_at,
            payload,
            hex,
        }
    }
}
