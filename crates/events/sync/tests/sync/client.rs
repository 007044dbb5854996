//! The mirror of a client. A sleep on the paused clock returns only when nothing else can happen first.

mod calls;
mod changes;
mod comparisons;
mod connections;
mod deletions;
mod filters;
mod generated;
mod probing;
mod resuming;

use std::{collections::BTreeSet, time::Duration};

use esker_events_api::Indexes;
use esker_events_sync::{ClientMirror, ClientMirrorBuilder, Direction, Status, client_mirror};
use esker_nostr::{Event, EventFields as _, Filter, Keys};
use esker_testing::relay::Reconciliation;
use tokio::time::{sleep, timeout};

use crate::support::{MINUTE, Pair, script};

const HOUR: i64 = 3_600;
const DAY: i64 = 24 * HOUR;

fn without_nip_77() -> Pair {
    Pair::new(script(|script| script.reconciliation = Reconciliation::Unknown))
}

fn both_sorts_of_relay() -> impl Iterator<Item = Pair> {
    [Reconciliation::Supported, Reconciliation::Unknown]
        .into_iter()
        .map(|reconciliation| Pair::new(script(|script| script.reconciliation = reconciliation)))
}

fn builder(pair: &Pair) -> ClientMirrorBuilder {
    client_mirror(pair.synchronisation(Direction::Both), Indexes::default())
}

fn notes_by(authors: impl IntoIterator<Item = u64>) -> Filter {
    let keys = authors.into_iter().map(|seed| Keys::from_seed(seed).public());
    Filter::default().kinds([1]).authors(keys)
}

fn geology() -> Filter {
    Filter::default().kinds([1, 30_023]).tag('t', ["geology"])
}

fn tagged(kind: u16, created_at: i64, content: &str) -> Event {
    Keys::from_seed(2).sign(
        kind,
        created_at,
        &[vec!["t", "geology"], vec!["d", content]],
        content,
    )
}

fn deletion(author: u64, created_at: i64, target: &Event) -> Event {
    Keys::from_seed(author).sign(5, created_at, &[vec!["e", &target.id().to_string()]], "")
}

fn ids<'a>(events: impl IntoIterator<Item = &'a Event>) -> BTreeSet<String> {
    events.into_iter().map(|event| event.id().to_string()).collect()
}

/// The number of distinct events that the relay has sent since the last call. Each subscription gets one.
fn served(pair: &Pair) -> usize {
    let events = pair.relay.take_served();
    let ids: BTreeSet<_> = events.iter().map(|event| event["id"].as_str()).collect();
    ids.len()
}

/// The ids of the events that the mirror has sent, with repetitions.
fn uploaded(pair: &Pair) -> Vec<String> {
    let messages = pair.relay.heard("EVENT");
    let ids = messages.iter().map(|message| message[1]["id"].as_str().unwrap());
    ids.map(str::to_owned).collect()
}

/// The filters of all `REQ`s so far, in their order.
fn requests(pair: &Pair) -> Vec<Filter> {
    let messages = pair.relay.heard("REQ");
    let filters = messages.iter().map(|message| message[2].to_string());
    filters
        .map(|json| Filter::parse(json.as_bytes()).unwrap())
        .collect()
}

/// A mirror subscribes with a limit of 1.
fn is_subscription(request: &Filter) -> bool {
    request.limit == Some(1)
}

fn is_for_deletions(request: &Filter) -> bool {
    request.kinds.as_deref() == Some(&[5])
}

/// The requests that begin to read a filter page by page, without their limits.
fn first_pages(requests: &[Filter]) -> Vec<Filter> {
    let pages = requests
        .iter()
        .filter(|request| !is_subscription(request) && request.until.is_none());
    pages
        .map(|request| Filter {
            limit: None,
            ..request.clone()
        })
        .collect()
}

/// Filters in a form that compares equal in any order.
fn texts(filters: impl IntoIterator<Item = Filter>) -> BTreeSet<String> {
    filters.into_iter().map(|filter| filter.to_string()).collect()
}

/// A number of milliseconds.
const fn ms(milliseconds: u64) -> Duration {
    Duration::from_millis(milliseconds)
}

async fn checkpoints(pair: &Pair) -> Vec<(String, Vec<u8>)> {
    pair.store
        .log()
        .states_after(String::new(), String::new())
        .await
        .unwrap()
}

/// Waits for a status, but not so long that a retry or a full comparison could hide a fault.
async fn reaches(mirror: &mut ClientMirror, is_wanted: impl Fn(&Status) -> bool) {
    let waiting = async {
        while !is_wanted(&mirror.status()) {
            mirror.next_status().await.unwrap();
        }
    };
    let reached = timeout(50 * MINUTE, waiting).await;
    assert!(reached.is_ok(), "the mirror stays at: {}", mirror.status());
}

async fn up_to_date(builder: ClientMirrorBuilder) -> ClientMirror {
    let mut mirror = builder.try_start().unwrap();
    reaches(&mut mirror, Status::is_up_to_date).await;
    mirror
}

/// Runs an app that exits as soon as it is up to date.
async fn download_once(pair: &Pair, filter: Filter) {
    up_to_date(builder(pair).download([filter])).await.stop().await;
}

fn matching(events: &[Event], filters: &[Filter]) -> BTreeSet<String> {
    ids(events
        .iter()
        .filter(|event| filters.iter().any(|filter| filter.matches(*event))))
}

/// Ends the connection, and lets the mirror or a new one connect again.
async fn interrupt(pair: &Pair, mirror: &mut ClientMirror, restart: Option<ClientMirrorBuilder>) {
    pair.relay.set_down(true);
    pair.relay.set_down(false);
    if let Some(builder) = restart {
        *mirror = builder.try_start().unwrap();
    }
    sleep(3 * MINUTE).await;
}
