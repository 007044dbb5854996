//! `esker bench network`: a personal relay learns its owner's network from another relay, and then decides about mentions.

use std::{
    path::PathBuf,
    time::{Duration, Instant},
};

use anyhow::ensure;
use esker_events_api::Clock;
use esker_nostr::{Event, Keys, kind};
use esker_support::table;
use serde_json::json;

use crate::{
    Program,
    client::{Reply, Socket},
    measure,
    random::Random,
    relay::{Relay, Target},
    rooms::publish,
};

/// The first seed of the keys, which no corpus uses.
const FIRST_SEED: u64 = 1 << 60;
/// The rounds in which notes and mentions alternate, so that both meet a store of the same size.
const ROUNDS: usize = 10;
/// The authors of the mentions. Every follow follows them, and the owner does not.
const FRIENDS_OF_FRIENDS: usize = 10;
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const LEARNING_TIMEOUT: Duration = Duration::from_mins(10);

/// Arguments of `bench network`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
It starts two relays on new stores. One has the follow lists, and the other fetches them. The network is known once a \
stranger's mention is refused. Eight connections then publish the owner's notes, and mentions by keys that only her follows \
follow. Memory is the relay's resident memory without mapped files.")]
pub(crate) struct NetworkArgs {
    /// Number of keys that the owner follows
    #[arg(long, value_name = "N", default_value_t = 2000)]
    follows: usize,
    /// Number of keys that each of them follows
    #[arg(long, value_name = "N", default_value_t = 1000)]
    each: usize,
    /// Number of keys from which those are drawn
    #[arg(long, value_name = "N", default_value_t = 200_000)]
    population: usize,
    /// Number of mentions, and of notes
    #[arg(long, value_name = "N", default_value_t = 50_000)]
    events: usize,
    /// Write the figures to this file, as JSON
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
}

/// The owner is person 0. The friends of friends come next, then the follows, and then the population.
fn person(number: usize) -> Keys {
    Keys::from_seed(FIRST_SEED + number as u64)
}

fn sign(author: &Keys, kind: u16, tagged: impl IntoIterator<Item = impl AsRef<str>>, text: &str) -> Event {
    let tags: Vec<_> = tagged
        .into_iter()
        .map(|key| vec!["p".to_owned(), key.as_ref().to_owned()])
        .collect();
    author.sign(kind, Clock::system().now(), &tags, text)
}

/// Publishes the follow lists of the owner and of her follows.
async fn publish_lists(url: &str, args: &NetworkArgs) -> anyhow::Result<()> {
    let people = 1..=FRIENDS_OF_FRIENDS + args.follows + args.population;
    let keys: Vec<_> = people.map(|number| person(number).public().to_string()).collect();
    let (common, others) = keys.split_at(FRIENDS_OF_FRIENDS);
    let (follows, population) = others.split_at(args.follows);

    // A fixed, arbitrary seed always gives the same network.
    let mut random = Random::at(4, 4);
    let mut list = |number| {
        let drawn = (common.len()..args.each).map(|_| &population[random.below(population.len())]);
        sign(
            &person(1 + FRIENDS_OF_FRIENDS + number),
            kind::CONTACTS,
            common.iter().chain(drawn),
            "",
        )
    };
    let lists = (0..args.follows)
        .map(&mut list)
        .chain([sign(&person(0), kind::CONTACTS, follows, "")]);
    publish(url, lists.collect()).await.map(drop)
}

/// Returns once the relay refuses a stranger's mention, with the most memory that it has used until then.
async fn wait_for_network(relay: &Relay, owner: &str) -> anyhow::Result<Option<u64>> {
    let began = Instant::now();
    let mut socket = Socket::connect(&relay.url).await?;
    let mut peak = None;
    loop {
        peak = peak.max(relay.usage().map(|usage| usage.anonymous));
        let text = began.elapsed().as_nanos().to_string();
        let spam = sign(&Keys::from_seed(FIRST_SEED - 1), kind::TEXT_NOTE, [owner], &text);
        socket.send(&[b"[\"EVENT\",", spam.json(), b"]"]).await?;
        if matches!(
            Reply::of(socket.answer("OK").await?),
            Reply::Ok { accepted: false, .. }
        ) {
            return Ok(peak);
        }
        ensure!(
            began.elapsed() < LEARNING_TIMEOUT,
            "the relay has not learnt the network"
        );
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

pub(crate) async fn run(program: &dyn Program, args: NetworkArgs) -> anyhow::Result<()> {
    ensure!(
        args.follows >= 3 && args.each >= FRIENDS_OF_FRIENDS && args.population > 0 && args.events >= ROUNDS,
        "`--follows` must be at least 3, `--each` {FRIENDS_OF_FRIENDS}, `--population` 1, and `--events` {ROUNDS}"
    );
    ensure!(
        program.chosen_store().is_none(),
        "this benchmark needs two new stores, so it takes no --store"
    );

    let target = Target { url: None, out: None };
    let source = Relay::start(program, &target, &[], None).await?;
    publish_lists(&source.url, &args).await?;

    let owner = person(0).public().to_string();
    let settings = [
        format!("relay.pubkey={owner}"),
        "policy.writers=allowed".to_owned(),
        "policy.accept_replies=true".to_owned(),
        "policy.stranger_events_per_minute=1000000".to_owned(),
        "policy.stranger_daily_bytes=100GB".to_owned(),
        "personal.trust_network=true".to_owned(),
        format!("personal.lookup_relays={}", source.url),
    ];
    let relay = Relay::start(program, &target, &settings, None).await?;
    let began = Instant::now();
    let memory = || relay.usage().map(|usage| usage.anonymous);
    let at_start = memory();
    let peak = wait_for_network(&relay, &owner).await?;
    let seconds = measure::round(began.elapsed().as_secs_f64());
    let [at_start, peak, when_known] = [at_start, peak, memory()].map(|bytes| bytes.map(|bytes| bytes >> 20));

    // Notes and mentions are alike except for their authors. Each sort goes first in every other round.
    let authors: Vec<_> = (0..=FRIENDS_OF_FRIENDS).map(person).collect();
    let each = args.events / ROUNDS;
    let mut times = [Duration::ZERO; 2];
    for round in 0..ROUNDS {
        for sort in [round % 2, 1 - round % 2] {
            let event = |number: usize| {
                let author = &authors[sort * (1 + number % FRIENDS_OF_FRIENDS)];
                sign(
                    author,
                    kind::TEXT_NOTE,
                    [&owner],
                    &format!("Note {number} of round {round}."),
                )
            };
            times[sort] += publish(&relay.url, (0..each).map(event).collect()).await?;
        }
    }
    relay.stop().await?;
    source.stop().await?;

    let [notes, mentions] = times.map(|time| measure::rate((each * ROUNDS) as u64, time));
    let mut figures = json!({ "bench": "network", "follows": args.follows, "each": args.each });
    let mut rows = table::new(["", "value"]);
    for (name, label, value) in [
        ("known_seconds", "until the network is known, s", json!(seconds)),
        ("start_mib", "memory at the start, MiB", json!(at_start)),
        ("peak_mib", "memory at most, MiB", json!(peak)),
        ("known_mib", "memory once it is known, MiB", json!(when_known)),
        ("notes_per_second", "the owner's notes, OK/s", json!(notes)),
        ("mentions_per_second", "mentions, OK/s", json!(mentions)),
    ] {
        rows.add_row([label.to_owned(), value.to_string()]);
        figures[name] = value;
    }
    measure::report(program, args.out.as_deref(), &figures, &rows)
}
