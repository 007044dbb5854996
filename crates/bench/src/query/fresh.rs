//! `esker bench query --fresh`: compares relays on filters that are sent only once.
//!
//! A filter that is sent only once cannot be answered from a cache of its earlier result. The first
//! relay is the baseline for the others.

use std::collections::HashSet;

use anyhow::Context as _;
use comfy_table::Table;
use esker_support::{output, table};
use serde_json::{Value, json};

use super::{interleaved::connect, requests::QueryTotals};
use crate::{
    measure,
    shapes::{Request, Shape},
};

/// Measures each shape on each relay. Returns the figures, the names of the shapes that a relay refused, and the table.
/// With `is_browser`, the connections offer compression.
pub(super) async fn compare(
    urls: &[&String],
    shapes: &[Shape],
    is_browser: bool,
) -> anyhow::Result<(Vec<Value>, Vec<&'static str>, Table)> {
    let mut figures = Vec::new();
    let mut skipped = Vec::new();
    let mut rows = table::new([
        "",
        "relay",
        "queries",
        "events",
        "p50 ms",
        "p99 ms",
        "p50 / first relay's",
    ]);

    for shape in shapes {
        let mut tallies = match ask_round_robin(urls, shape, is_browser).await {
            Ok(tallies) => tallies,
            // Many relays support only `REQ`, so a failed shape of another request type, such as `COUNT`, is skipped.
            Err(error) if shape.request != Request::Events => {
                eprintln!("{}", output::printable(&format!("{error:#}")));
                skipped.push(shape.name);
                continue;
            }
            Err(error) => return Err(error),
        };

        let baseline = tallies[0].latencies.percentile(50.0);
        let mut relays = Vec::new();
        for (&url, tally) in urls.iter().zip(&mut tallies) {
            let events = measure::per(tally.events, tally.queries);
            let p50 = tally.latencies.percentile(50.0);
            let p99 = tally.latencies.percentile(99.0);
            let ratio = measure::round(p50 / baseline);
            let mut row = vec![shape.name.to_owned(), url.clone(), tally.queries.to_string()];
            row.extend([events, p50, p99, ratio].map(|figure| figure.to_string()));
            rows.add_row(row);
            relays.push(json!({
                "url": url, "queries": tally.queries, "events": events, "p50_ms": p50, "p99_ms": p99, "ratio": ratio,
            }));
        }
        figures.push(json!({ "shape": shape.name, "relays": relays }));
    }
    Ok((figures, skipped, rows))
}

/// Sends each distinct filter to every relay, and returns the totals in the order of `urls`. The relay that goes first
/// rotates, so that the order favours none.
async fn ask_round_robin(
    urls: &[&String],
    shape: &Shape,
    is_browser: bool,
) -> anyhow::Result<Vec<QueryTotals>> {
    let mut relays = Vec::new();
    for url in urls {
        relays.push((url, connect(url, is_browser).await?, QueryTotals::default()));
    }

    let mut asked = HashSet::new();
    for filter in &shape.filters {
        if !asked.insert(filter) {
            continue;
        }
        for position in 0..urls.len() {
            let (url, socket, tally) = &mut relays[(asked.len() + position) % urls.len()];
            let answered = tally.ask(socket, shape, filter).await;
            answered.with_context(|| format!("cannot measure {url}: {}", shape.name))?;
        }
    }
    Ok(relays.into_iter().map(|(_, _, tally)| tally).collect())
}
