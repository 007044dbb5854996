//! `esker bench stream`: the rates of publishing and reading, and the latency to a subscriber.

use std::{
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
    },
    time::{Duration, Instant},
};

use anyhow::{Context as _, ensure};
use esker_coord_runtime::{Payload, Stream};
use esker_support::table;
use tokio::sync::mpsc;

use crate::{
    Program,
    coord::{self, Figures, LoadArgs, MeasuredStore},
    measure::Latencies,
};

/// Arguments of `bench stream`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
The latency is the time from publishing an event until a subscriber in the same process receives it, one event after \
the other.")]
pub(crate) struct StreamArgs {
    #[command(flatten)]
    load: LoadArgs,
    /// Events in the stream that is read
    #[arg(long, value_name = "N", default_value_t = 100_000)]
    events: usize,
    /// Events for the latency to the subscriber
    #[arg(long, value_name = "N", default_value_t = 500)]
    messages: usize,
}

/// The time limit for an event to reach the subscriber.
const EVENT_TIMEOUT: Duration = Duration::from_mins(1);

pub(crate) async fn run(program: &dyn Program, args: StreamArgs) -> anyhow::Result<()> {
    let time = args.load.time()?;
    ensure!(args.events > 0, "`--events` must be greater than 0");
    let measured = MeasuredStore::open(program).await?;
    let mut figures = Figures::new(program, "events");

    let new_stream = || stream(&measured);
    let publish = |stream: Stream, count| async move {
        if count == 1 {
            stream.publish(coord::payload(0)).await?;
        } else {
            stream.publish_batch(events(count)).await?;
        }
        Ok(())
    };
    figures.writes("publish", &args.load, new_stream, publish).await?;

    let stream = stream(&measured)?;
    figures.begin("filling the stream");
    for size in coord::batch_sizes(args.events, 1_000) {
        stream.publish_batch(events(size)).await?;
    }

    read(&stream, &args.load, time, &mut figures).await?;
    follow(&stream, args.events, args.messages, &mut figures).await?;

    figures.report(program, args.load.out.as_deref(), "stream", &measured)?;
    measured.store.close().await;
    Ok(())
}

/// Reads the stream from its first event to its last, again and again.
async fn read(stream: &Stream, load: &LoadArgs, time: Duration, figures: &mut Figures) -> anyhow::Result<()> {
    let name = format!("read {} at a time", table::number(load.batch as u64));
    figures.begin(&name);
    let stream = stream.clone();
    let offset = Arc::new(AtomicI64::new(0));
    let limit = i64::try_from(load.batch)?;
    // A single caller reads page after page, and starts over at the end of the stream.
    let work = coord::repeat(1, time, move |_| {
        let stream = stream.clone();
        let offset = Arc::clone(&offset);
        async move {
            let mut page = stream.read_since(offset.load(Ordering::Relaxed), limit).await?;
            if page.is_empty() {
                page = stream.read_since(0, limit).await?;
            }
            let last = page.last().context("the stream is empty")?;
            offset.store(last.offset, Ordering::Relaxed);
            Ok(page.len())
        }
    });
    figures.rate(&name, work.await?);
    Ok(())
}

/// Measures the rate at which a new subscriber reads the `stored` events. Then publishes `messages` events one by one,
/// and times each until the subscriber has it.
async fn follow(
    stream: &Stream,
    stored: usize,
    messages: usize,
    figures: &mut Figures,
) -> anyhow::Result<()> {
    let name = "subscribe, from the first event";
    figures.begin(name);
    let mut receiver = stream.subscribe("bench").await?;
    let began = Instant::now();
    for _ in 0..stored {
        receiver.recv().await.context("the store is closed")??;
    }
    figures.rate(name, coord::Throughput::of(stored as u64, began.elapsed()));

    let name = "publish to a subscriber";
    figures.begin(name);
    let (seen, mut arrivals) = mpsc::channel(1);
    let follower = tokio::spawn(async move {
        while let Some(event) = receiver.recv().await {
            let event = event?;
            let at = Instant::now();
            if seen.send((event.offset, at)).await.is_err() {
                break;
            }
        }
        anyhow::Ok(())
    });

    let mut latencies = Latencies::default();
    for number in 0..messages as u64 {
        let called = Instant::now();
        let offset = stream.publish(coord::payload(number)).await?;
        loop {
            let (arrived, at) = tokio::time::timeout(EVENT_TIMEOUT, arrivals.recv())
                .await
                .context("an event did not reach its subscriber")?
                .context("the subscriber ended")?;
            if arrived == offset {
                latencies.push(at.saturating_duration_since(called));
                break;
            }
        }
    }

    follower.abort();
    figures.latency(name, latencies);
    Ok(())
}

/// Returns a new, empty stream.
fn stream(measured: &MeasuredStore) -> anyhow::Result<Stream> {
    Ok(measured.store.stream(&coord::unique("stream"))?)
}

fn events(count: usize) -> impl Iterator<Item = Payload> {
    (0..count as u64).map(coord::payload)
}
