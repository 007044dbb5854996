//! Ends the rounds of [a feed](super): at the next wake, or else within the safety interval.
//!
//! After that interval, the feed polls its stream's newest offset, so a stream that has not grown needs no read. All feeds
//! of an engine poll at the same ticks, so that these calls share a statement.

use std::{
    future::{pending, poll_fn},
    pin::pin,
    sync::{Arc, Mutex},
    time::Duration,
};

use esker_db_api::{Instant, sleep};
use futures_util::{FutureExt as _, StreamExt as _, select_biased};

use super::lock;
use crate::{BoxFuture, Stream, WakeReceiver};

/// The number of ticks in a safety interval.
const TICKS_PER_INTERVAL: u32 = 5;

/// The reason why a round has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RoundEnd {
    Wake,
    /// `newest_offset` is `None` if it could not be read.
    SafetyInterval {
        newest_offset: Option<i64>,
    },
    Closed,
}

pub(super) struct RoundTimer {
    first_tick: Instant,
    /// The stream's wakes. Only the future of the current round polls them.
    wakes: Arc<Mutex<WakeReceiver>>,
}

impl RoundTimer {
    pub(super) fn new(first_tick: Instant, wakes: WakeReceiver) -> Self {
        Self {
            first_tick,
            wakes: Arc::new(Mutex::new(wakes)),
        }
    }

    /// Returns a future that ends with the next wake, the safety interval, or the end of the wakes.
    pub(super) fn start(&self, stream: &Stream) -> BoxFuture<'static, RoundEnd> {
        let wakes = Arc::clone(&self.wakes);
        let Stream { engine, name, .. } = stream.clone();
        let tick =
            (engine.safety_interval()).map(|interval| sleep(until_last_tick(self.first_tick, interval)));
        let safety = async move {
            let Some(tick) = tick else { return pending().await };
            tick.await;
            engine.newest_offset(name).await.ok()
        };
        Box::pin(async move {
            select_biased! {
                wake = poll_fn(|cx| lock(&wakes).poll_next_unpin(cx)).fuse() => match wake {
                    Some(_) => RoundEnd::Wake,
                    None => RoundEnd::Closed,
                },
                newest_offset = pin!(safety.fuse()) => RoundEnd::SafetyInterval { newest_offset },
            }
        })
    }
}

/// Returns the time until the last tick within a safety interval from now.
fn until_last_tick(first_tick: Instant, interval: Duration) -> Duration {
    let period = (interval / TICKS_PER_INTERVAL).as_nanos().max(1);
    interval.saturating_sub(Duration::from_nanos_u128(
        first_tick.elapsed().as_nanos() % period,
    ))
}
