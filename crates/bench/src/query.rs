//! `esker bench query`: the time from REQ to EOSE for typical queries, sent by one connection and by several.

mod fresh;
mod interleaved;
mod requests;

use std::{sync::Arc, time::Duration};

use anyhow::{Context as _, ensure};
use comfy_table::Table;
use esker_support::{output, progress, table};
use serde_json::{Value, json};

use crate::{
    Program,
    corpus::{self, Source},
    corpus_summary::CorpusSummary,
    measure,
    relay::{Relay, Target},
    shapes::{self, Request, Shape},
};

/// Arguments of `bench query`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
The queries are made from the corpus. The relay of --url and the store of --store must have its events already: use \
`bench ingest` or `import` first. Without both, the corpus is imported into a new store.")]
pub(crate) struct QueryArgs {
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    source: Source,
    /// Concurrent connections
    #[arg(long, value_name = "N", default_value_t = 16)]
    connections: usize,
    /// Seconds for each kind of query, once alone and once concurrently
    #[arg(long, value_name = "SECONDS", value_parser = crate::duration::seconds, default_value_t = 3.0)]
    seconds: f64,
    /// Measure searches too (NIP-50). The relay must have built its search index
    #[arg(long)]
    search: bool,
    /// Measure only the kinds of query that have this text in their name
    #[arg(long, value_name = "TEXT")]
    only: Option<String>,
    /// Offer compression, as a browser does
    #[arg(long)]
    browser: bool,
    /// Another relay with the same events. The relays take turns at each kind of query. Repeatable with --fresh
    #[arg(long, value_name = "ws://…")]
    peer: Vec<String>,
    /// Send each filter only once, on one connection, and add queries for random old events. Each seed gives other filters
    #[arg(long, value_name = "SEED", conflicts_with_all = ["connections", "seconds"])]
    fresh: Option<u64>,
}

/// The figures of one relay for one kind of query.
#[derive(serde::Serialize)]
struct Figures {
    /// The mean number of events in an answer.
    events: f64,
    /// The mean size of an answer without compression, in KiB.
    kib: f64,
    /// The mean size of an answer as it was received, in KiB.
    wire_kib: f64,
    /// The median latency of the first use of each filter, before the relay's caches are warm.
    first_p50_ms: f64,
    /// The median latency of repeated filters on one connection.
    p50_ms: f64,
    /// The 99th percentile of the same latencies.
    p99_ms: f64,
    /// The rate on `--connections` concurrent connections.
    queries_per_second: f64,
}

pub(crate) async fn run(program: &dyn Program, args: QueryArgs) -> anyhow::Result<()> {
    ensure!(
        args.connections > 0 && args.seconds > 0.0,
        "`--connections` and `--seconds` must be greater than 0"
    );
    ensure!(
        args.peer.len() <= 1 || args.fresh.is_some(),
        "more than one `--peer` needs `--fresh`"
    );

    let (corpus, _folder) = corpus::provide(program, &args.source)?;
    let summary = CorpusSummary::read(&corpus)?;
    let (shapes, mut skipped) = select_shapes(&summary, &args)?;

    let relay = Relay::start(program, &args.target, &[], Some(&corpus)).await?;
    let (figures, refused, rows) = if args.fresh.is_some() {
        let urls: Vec<_> = [&relay.url].into_iter().chain(&args.peer).collect();
        fresh::compare(&urls, &shapes, args.browser).await?
    } else {
        measure_repeatedly(program, &relay, shapes, &args).await?
    };
    skipped.extend(refused);
    let connections = if args.fresh.is_some() { 1 } else { args.connections };

    let usage = relay.usage();
    relay.stop().await?;

    let figures = json!({
        "bench": "query", "url": args.target.url, "connections": connections, "shapes": figures,
        "not_measured": skipped, "relay_memory": usage,
    });
    measure::report(program, args.target.out.as_deref(), &figures, &rows)
}

/// Returns the shapes to measure, and the names of those that are left out.
fn select_shapes(
    summary: &CorpusSummary,
    args: &QueryArgs,
) -> anyhow::Result<(Vec<Shape>, Vec<&'static str>)> {
    let mut shapes = shapes::of(summary, args.search, args.fresh);

    // Many other relays do not support reconciliation (NIP-77) or reading the change log, and some never answer such
    // requests.
    let unusual = shapes::reconciliations(summary)
        .into_iter()
        .chain([shapes::changes()]);
    let mut skipped = Vec::new();
    if args.target.url.is_some() && args.only.is_none() {
        skipped.extend(unusual.map(|shape| shape.name));
        eprintln!(
            "not measured with --url, unless --only selects them: {}",
            skipped.join("; ")
        );
    } else {
        shapes.extend(unusual);
    }

    if let Some(only) = &args.only {
        let names: Vec<_> = shapes.iter().map(|shape| shape.name).collect();
        shapes.retain(|shape| shape.name.contains(only));
        ensure!(
            !shapes.is_empty(),
            "no kind of query has {only:?} in its name; they are: {}",
            names.join("; ")
        );
    }
    Ok((shapes, skipped))
}

/// Repeats each shape's filters for a time. Returns the figures, the names of the shapes that the relay refused, and the table.
async fn measure_repeatedly(
    program: &dyn Program,
    relay: &Relay,
    shapes: Vec<Shape>,
    args: &QueryArgs,
) -> anyhow::Result<(Vec<Value>, Vec<&'static str>, Table)> {
    let mut skipped = Vec::new();
    let time = Duration::try_from_secs_f64(args.seconds).context("`--seconds` is too large")?;
    let bar = progress::count(Some(shapes.len() as u64), program.json());
    let mut figures = Vec::new();
    let mut rows = table::new(headings(args));

    for shape in shapes {
        bar.set_message(shape.name);
        let name = shape.name;
        let shape = Arc::new(shape);

        let mut measured = Vec::new();
        // Few relays have a change log.
        let peer = args.peer.iter().filter(|_| shape.request != Request::Changes);
        let urls: Vec<_> = [&relay.url].into_iter().chain(peer).collect();
        for (url, result) in urls
            .iter()
            .zip(interleaved::measure(&urls, &shape, args, time).await)
        {
            match result {
                Ok(figures) => measured.push(figures),
                // Only a failed `REQ` ends the benchmark. Many relays do not support the other requests, such as
                // `COUNT`, and a large store may take too long for them.
                Err(error) if shape.request != Request::Events => {
                    let error = format!("{error:#}");
                    bar.suspend(|| eprintln!("not measured at {url}: {name}: {}", output::printable(&error)));
                    break;
                }
                Err(error) => return Err(error.context(format!("cannot measure {url}: {name}"))),
            }
        }
        bar.inc(1);

        let Some((own, peer)) = measured.split_first() else {
            skipped.push(name);
            continue;
        };
        rows.add_row(own.row(name, peer.first()));
        let mut own = serde_json::to_value(own)?;
        own["shape"] = json!(name);
        own["peer"] = json!(peer.first());
        figures.push(own);
    }
    bar.finish_and_clear();
    Ok((figures, skipped, rows))
}

fn headings(args: &QueryArgs) -> Vec<String> {
    let rate = format!("queries/s at {}", args.connections);
    let own = [
        "",
        "events",
        "KiB",
        "on the wire",
        "first time, p50 ms",
        "p50 ms",
        "p99 ms",
        &rate,
    ];
    let peer = ["peer: events", "on the wire", "first time", "p50 ms", "queries/s"];
    let peer = peer.into_iter().filter(|_| !args.peer.is_empty());
    own.into_iter().chain(peer).map(str::to_owned).collect()
}

impl Figures {
    /// The cells under the [`headings`].
    fn row(&self, name: &str, peer: Option<&Self>) -> Vec<String> {
        let own = [
            self.events,
            self.kib,
            self.wire_kib,
            self.first_p50_ms,
            self.p50_ms,
            self.p99_ms,
            self.queries_per_second,
        ];

        let peer = peer.map(|peer| {
            [
                peer.events,
                peer.wire_kib,
                peer.first_p50_ms,
                peer.p50_ms,
                peer.queries_per_second,
            ]
        });

        let figures = own.into_iter().chain(peer.into_iter().flatten());
        [name.to_owned()]
            .into_iter()
            .chain(figures.map(|figure| figure.to_string()))
            .collect()
    }
}
