//! `esker bench rooms`: chat in private rooms, beside plain notes on the same relay.
//!
//! A *message* is a chat event in a room, and a *note* is a public event of the same size. The
//! difference between their figures is the cost of the room's access checks.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::ensure;
use esker_events_api::Clock;
use esker_nostr::{Event, Keys, kind};
use esker_support::table;
use futures_util::future::try_join_all;
use serde_json::json;
use tokio::sync::{Mutex, mpsc};

use crate::{
    Program,
    client::{Reply, Socket},
    ingest,
    measure::{self, Latencies},
    random::Random,
    relay::{Relay, Target},
};

/// The first seed of the members' keys, which no corpus uses.
const FIRST_MEMBER_SEED: u64 = 1 << 61;
/// The rounds in which notes and messages alternate, so that both meet a store of the same size.
const ROUNDS: usize = 10;
/// The number of notes, and of messages, whose delivery to all members of a room is timed.
const TIMED_EVENTS: usize = 300;
/// The kind of a chat message.
const CHAT: u16 = 9;

/// Arguments of `bench rooms`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
A note has a `t` tag where a message has its `h`. Eight connections publish, with 100 unanswered events each. The latency lasts \
until the last member of one room has the event.")]
pub(crate) struct RoomsArgs {
    #[command(flatten)]
    target: Target,
    /// Number of private rooms
    #[arg(long, value_name = "N", default_value_t = 1000)]
    rooms: usize,
    /// Members of each room
    #[arg(long, value_name = "N", default_value_t = 100)]
    members: usize,
    /// Number of messages, and of notes
    #[arg(long, value_name = "N", default_value_t = 50_000)]
    messages: usize,
}

/// The rooms of one measurement, and their members.
struct Community {
    /// Differs between measurements.
    id_prefix: String,
    /// The keys of all people. If there are fewer people than memberships, a person is in several rooms.
    keys: Vec<Keys>,
    members_per_room: usize,
}

impl Community {
    /// The keys of a room's member. Member 0 creates the room.
    fn member(&self, room: usize, number: usize) -> &Keys {
        &self.keys[(room * self.members_per_room + number) % self.keys.len()]
    }

    fn id(&self, room: usize) -> String {
        format!("{}-{room}", self.id_prefix)
    }

    /// A message or a note by the room's member `author`. `number` makes its text unique.
    fn event(&self, kind: u16, room: usize, author: usize, number: usize) -> Event {
        let tag = vec![if kind == CHAT { "h" } else { "t" }.to_owned(), self.id(room)];
        let text = format!("Message {number}, of about the length that people type in a chat.");
        self.member(room, author)
            .sign(kind, Clock::system().now(), &[tag], &text)
    }

    /// Creates the rooms (kind 9007), and then adds their members (kind 9000), at most 500 in each event.
    async fn create(&self, url: &str, rooms: usize) -> anyhow::Result<()> {
        let now = Clock::system().now();
        let h = |room| vec!["h".to_owned(), self.id(room)];
        let create = |room| {
            let tags = [h(room), vec!["private".into()], vec!["restricted".into()]];
            self.member(room, 0).sign(9007, now, &tags, "")
        };
        publish(url, (0..rooms).map(create).collect()).await?;

        let mut puts = Vec::new();
        for room in 0..rooms {
            let others: Vec<_> = (1..self.members_per_room)
                .map(|number| vec!["p".into(), self.member(room, number).public().to_string()])
                .collect();
            puts.extend(others.chunks(500).map(|part| {
                self.member(room, 0)
                    .sign(9000, now, &[&[h(room)], part].concat(), "")
            }));
        }
        publish(url, puts).await.map(drop)
    }

    /// Connects each member of the first room, and subscribes to its messages and notes.
    async fn gather(&self, url: &str) -> anyhow::Result<Vec<Socket>> {
        let mut sockets = Vec::new();
        for number in 0..self.members_per_room {
            let mut socket = Socket::connect(url).await?;
            // Provoke the `AUTH` challenge, which the relay sends before it refuses an unauthenticated request for a
            // private room.
            let stranger = json!(["REQ", "room", { "#h": [self.id(0)] }]);
            socket.send(&[stranger.to_string().as_bytes()]).await?;
            socket.answer("answer").await?;
            socket.authenticate(url, self.member(0, number)).await?;

            let request = json!(["REQ", "room", { "#h": [self.id(0)], "limit": 0 }, { "#t": [self.id(0)], "limit": 0 }]);
            socket.send(&[request.to_string().as_bytes()]).await?;
            socket.read_to_eose().await?;
            sockets.push(socket);
        }
        Ok(sockets)
    }
}

pub(crate) async fn run(program: &dyn Program, args: RoomsArgs) -> anyhow::Result<()> {
    ensure!(
        args.rooms > 0 && args.members > 0 && args.messages >= ROUNDS,
        "`--rooms` and `--members` must be at least 1, and `--messages` {ROUNDS}"
    );

    let settings = [
        "rooms.enabled=true".to_owned(),
        format!("rooms.max={}", args.rooms.max(10_000)),
    ];
    let relay = Relay::start(program, &args.target, &settings, None).await?;

    // One key for each membership, but at most 10,000 unless a single room needs more.
    let people = (args.rooms * args.members).min(args.members.max(10_000)) as u64;
    let community = Community {
        id_prefix: format!("bench-{}", Clock::system().now()),
        keys: (0..people)
            .map(|seed| Keys::from_seed(FIRST_MEMBER_SEED + seed))
            .collect(),
        members_per_room: args.members,
    };
    community.create(&relay.url, args.rooms).await?;

    // Measure the rates. Each kind goes first in every other round.
    let kinds = [kind::TEXT_NOTE, CHAT];
    let each = args.messages / ROUNDS;
    // A fixed, arbitrary seed always picks the same rooms and authors.
    let mut random = Random::at(3, 3);
    let mut times = [Duration::ZERO; 2];
    for round in 0..ROUNDS {
        for kind_index in [round % 2, 1 - round % 2] {
            let event = |number| {
                community.event(
                    kinds[kind_index],
                    random.below(args.rooms),
                    random.below(args.members),
                    round * each + number,
                )
            };
            times[kind_index] += publish(&relay.url, (0..each).map(event).collect()).await?;
        }
    }

    // Measure the latency, with notes and messages in turn.
    let mut members = community.gather(&relay.url).await?;
    let mut publisher = Socket::connect(&relay.url).await?;
    let mut latencies = [Latencies::default(), Latencies::default()];
    for number in 0..2 * TIMED_EVENTS {
        let event = community.event(kinds[number % 2], 0, 0, args.messages + number);
        let began = Instant::now();
        publisher.send(&[b"[\"EVENT\",", event.json(), b"]"]).await?;
        for member in &mut members {
            member.answer("EVENT").await?;
        }
        latencies[number % 2].push(began.elapsed());
        while !matches!(Reply::of(publisher.answer("OK").await?), Reply::Ok { .. }) {}
    }
    drop((members, publisher));
    relay.stop().await?;

    let mut figures =
        json!({ "bench": "rooms", "url": args.target.url, "rooms": args.rooms, "members": args.members });
    let mut rows = table::new(["", "OK/s", "p50, ms", "p99, ms"]);
    for ((name, time), mut latencies) in ["notes", "chat"].into_iter().zip(times).zip(latencies) {
        let [rate, p50, p99] = [
            measure::rate((each * ROUNDS) as u64, time),
            latencies.percentile(50.0),
            latencies.percentile(99.0),
        ];
        figures[name] = json!({ "ok_per_second": rate, "p50_ms": p50, "p99_ms": p99 });
        rows.add_row([
            name.to_owned(),
            rate.to_string(),
            p50.to_string(),
            p99.to_string(),
        ]);
    }
    measure::report(program, args.target.out.as_deref(), &figures, &rows)
}

/// Publishes events that must all be accepted, and returns the time that it took.
pub(crate) async fn publish(url: &str, events: Vec<Event>) -> anyhow::Result<Duration> {
    // `ingest::publish` takes blocks of events from a shared channel. Fill it first, so that only publishing is timed.
    // Eight connections then publish, each with up to 100 unanswered events.
    let (sender, receiver) = mpsc::channel(events.len() + 1);
    for block in events.chunks(64) {
        sender
            .send(block.iter().map(|event| event.json().clone()).collect())
            .await?;
    }
    drop(sender);

    let lines = Arc::new(Mutex::new(receiver));
    let sockets = try_join_all((0..8).map(|_| Socket::connect(url))).await?;

    let began = Instant::now();
    let tallies = try_join_all(
        sockets
            .into_iter()
            .map(|socket| ingest::publish(socket, Arc::clone(&lines), 100)),
    )
    .await?;

    let accepted: u64 = tallies.iter().map(|tally| tally.accepted).sum();
    ensure!(
        accepted == events.len() as u64,
        "the relay accepted only {accepted} of {} events; its rules must admit them all",
        events.len()
    );
    Ok(began.elapsed())
}
