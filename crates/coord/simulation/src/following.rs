//! Readers that share the reads of one stream, while they are cancelled, frozen and replaced (CS-21).

use std::{pin::pin, sync::Arc, time::Duration};

use esker_coord_memory::{MemoryEngine, Options};
use esker_coord_runtime::{EventReceiver, Store, Stream, sleep};
use esker_db_api::{Instant, random, seed_random};
use fastrand::Rng;
use futures_util::future::{Either, join_all, select};
use parking_lot::Mutex;

use crate::{
    clock::{Pace, SimulatedClock},
    cluster::Cluster,
    history::History,
    network::{FaultRates, Network},
};

const STREAM: &str = "s";
const READERS: usize = 6;
const BATCHES: usize = 30;

/// The payload of the last event.
const END: &[u8] = b"end";

/// Runs the readers of a seed in simulated time.
///
/// # Panics
///
/// If a reader skips an event without counting it, gets one twice, or never gets the last one.
pub fn simulate_readers(seed: u64) {
    let _clock = SimulatedClock::start();
    seed_random(seed);
    let engine = MemoryEngine::open(Options::default());
    let mut cluster = Cluster::simulated();
    let history = History::new(seed, Pace::Simulated);
    let rates = FaultRates::draw(&mut Rng::with_seed(seed));
    let network = Network::new(rates, Pace::Simulated, cluster.network.clone(), history);

    let (_, store) = network.connect(1, Store::new(engine.open_again()));
    let last_offsets = Arc::new(Mutex::new(Vec::new()));
    let results = Arc::clone(&last_offsets);
    cluster.start(1, async move {
        let readers = (0..READERS).map(|_| follow(store.stream(STREAM).unwrap()));
        *results.lock() = join_all(readers).await;
    });

    let client = Store::new(engine.open_again());
    for _ in 0..BATCHES {
        let stream = client.stream(STREAM).unwrap();
        cluster.call(publish_and_trim(stream));
        cluster.run_until(Instant::now() + up_to(500));
    }
    let stream = client.stream(STREAM).unwrap();
    let newest = cluster.call(async move { stream.publish(END.to_vec()).await.unwrap() });

    network.calm_down();
    cluster.run_until(Instant::now() + Duration::from_mins(10));
    assert_eq!(*last_offsets.lock(), [Ok(newest); READERS], "seed {seed}");
}

async fn publish_and_trim(stream: Stream) {
    let events = vec!["event"; random(|rng| rng.usize(1..5))];
    let offsets = stream.publish_batch(events).await.unwrap();
    if happens(0.1) {
        stream.trim_to(offsets[0] - 1).await.unwrap();
    }
}

/// Returns the offset of the last event, or as an error that of the first one that is out of place.
async fn follow(stream: Stream) -> Result<i64, i64> {
    let mut position = 0;
    loop {
        let Ok(mut receiver) = stream.subscribe_after(position).await else {
            sleep(up_to(100)).await;
            continue;
        };

        while !happens(0.05) {
            let missed_before = receiver.missed();
            let Some((offset, is_end)) = receive(&mut receiver).await else {
                continue;
            };

            let missed = i64::try_from(receiver.missed() - missed_before).unwrap();
            if position > 0 && offset != position + missed + 1 {
                return Err(offset);
            }
            if is_end {
                return Ok(offset);
            }
            position = offset;
        }
    }
}

/// Returns an event's offset and whether it is the last, or `None` after an error or a cancellation.
async fn receive(receiver: &mut EventReceiver) -> Option<(i64, bool)> {
    let answer = match select(pin!(receiver.recv()), pin!(sleep(up_to(1000)))).await {
        Either::Left((answer, _)) => answer,
        Either::Right(_) if happens(0.5) => return None,
        Either::Right(((), frozen)) => {
            sleep(up_to(3000)).await;
            frozen.await
        }
    };
    let event = answer?.ok()?;
    Some((event.offset, event.payload.as_bytes() == END))
}

fn up_to(millis: u64) -> Duration {
    Duration::from_millis(random(|rng| rng.u64(1..=millis)))
}

fn happens(rate: f64) -> bool {
    random(Rng::f64) < rate
}
