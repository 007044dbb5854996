//! `esker bench app`: users open an app again and again, while notes are written.
//!
//! Each relay is measured twice: with one connection, and with `--users` connections. Each loads
//! first screens (`screen.rs`), with filters that are made from the corpus.

mod screen;

use std::{
    convert::Infallible,
    process,
    sync::{
        Arc, LazyLock,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use anyhow::{Context as _, ensure};
use esker_events_api::Clock;
use esker_nostr::Keys;
use esker_support::{progress, table};
use serde_json::{Value, json};
use tokio::task::JoinSet;

use self::screen::User;
use crate::{
    Program,
    client::{Reply, Socket},
    corpus::{self, Source},
    corpus_summary::CorpusSummary,
    measure::{self, Latencies},
    random::Random,
    relay::{Relay, Target, Usage},
};

/// Arguments of `bench app`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
A first screen is what an app asks for when it opens: the user's own lists, then a feed of the 50 to 800 authors that \
the user follows, and then their profiles, the reactions to their notes, and the user's notifications.

The relay of --url and the store of --store must have the corpus already, and keep the notes that are written. Without \
both, the corpus is imported into a new store.

With --community, the store of --store stays closed afterwards, so name \
a store that has no other use.")]
pub(crate) struct AppArgs {
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    source: Source,
    /// Users who open the app at the same time
    #[arg(long = "users", value_name = "N", default_value_t = 16, value_parser = clap::value_parser!(u16).range(1..))]
    concurrent_users: u16,
    /// Seconds to measure, once with one user and once with all
    #[arg(long, value_name = "SECONDS", value_parser = crate::duration::seconds, default_value_t = 10.0)]
    seconds: f64,
    /// Notes that are written each second meanwhile
    #[arg(long, value_name = "N", default_value_t = 100)]
    notes: u16,
    /// Open each screen as a browser does: on a new connection with compression, and for a user who has not asked before
    #[arg(long)]
    browser: bool,
    /// Authenticate each connection first (NIP-42)
    #[arg(long)]
    auth: bool,
    /// Start the relay as `esker init community` configures it, and connect as a member. Implies --auth
    #[arg(long, conflicts_with_all = ["url", "peer"])]
    community: bool,
    /// The process of the relay of --url on this machine, to measure its CPU time
    #[arg(long, value_name = "N", requires = "url")]
    pid: Option<u32>,
    /// Another relay with the same events. It is measured after the first, with the same users
    #[arg(long, value_name = "ws://…")]
    peer: Option<String>,
    /// The process of that relay on this machine
    #[arg(long, value_name = "N", requires = "peer")]
    peer_pid: Option<u32>,
}

/// The number of different users. They are used round-robin.
const USER_POOL_SIZE: usize = 1_500;
const NOTE_AUTHORS: u64 = 1_000;
/// The seed of the first author of new notes. No corpus uses seeds near it.
const FIRST_WRITER_SEED: u64 = u64::MAX / 2;
/// The key that authenticates. It is random, because a community's store remembers it as a reader (RELAY-231).
static MEMBER: LazyLock<Keys> = LazyLock::new(Keys::generate);

/// The totals of the first screens of one connection, or of all.
#[derive(Default)]
struct ScreenTotals {
    latencies: Latencies,
    screens: u64,
    events: u64,
    bytes: u64,
}

/// In microseconds. `None` if it is unknown.
struct CpuTimes {
    relay: Option<u64>,
    client: Option<u64>,
}

/// The connection settings of a simulated user.
#[derive(Clone)]
struct ConnectionSettings {
    url: Arc<str>,
    is_browser: bool,
    authenticates: bool,
}

impl ConnectionSettings {
    async fn connect(&self) -> anyhow::Result<Socket> {
        let mut socket = if self.is_browser {
            Socket::connect_as_browser(&self.url).await?
        } else {
            Socket::connect(&self.url).await?
        };
        if self.authenticates {
            // Provoke the relay's `AUTH` challenge: gift wraps (kind 1059) need authentication, so the challenge
            // arrives before the answer to this request. The socket keeps the challenge for `authenticate`.
            socket
                .send(&[br#"["REQ","first",{"ids":[],"kinds":[1059]}]"#])
                .await?;
            socket.answer("answer").await?;
            socket.authenticate(&self.url, &MEMBER).await?;
        }
        Ok(socket)
    }
}

struct MeasuredRelay {
    url: String,
    pid: Option<u32>,
    heading_prefix: &'static str,
}

/// The state that all measurements of one relay share.
struct AppBench {
    connection: ConnectionSettings,
    pid: Option<u32>,
    measurement_time: Duration,
    user_pool: Arc<[User]>,
    /// The number of the next screen, which also selects its user.
    next_screen: Arc<AtomicUsize>,
    /// If true, [`MEMBER`] writes all new notes.
    is_community: bool,
    accepted_notes: AtomicU64,
}

/// The settings of a community whose only member is [`MEMBER`].
fn community_settings() -> Vec<String> {
    let member = format!("policy.allowed_authors={}", MEMBER.public());
    let recipe = [
        "policy.writers=allowed",
        "policy.readers=allowed",
        "members.enabled=true",
        "rooms.enabled=true",
        &member,
    ];
    recipe.map(str::to_owned).into()
}

pub(crate) async fn run(program: &dyn Program, args: AppArgs) -> anyhow::Result<()> {
    let measurement_time = Duration::try_from_secs_f64(args.seconds)
        .ok()
        .filter(|measurement_time| !measurement_time.is_zero());
    let measurement_time = measurement_time.context("`--seconds` must be a time greater than 0")?;
    for pid in args.pid.into_iter().chain(args.peer_pid) {
        Usage::of(pid).with_context(|| format!("there is no process {pid} in /proc"))?;
    }

    let (corpus, _folder) = corpus::provide(program, &args.source)?;
    let corpus_summary = CorpusSummary::read(&corpus)?;
    // A fixed, arbitrary seed always gives the same users.
    let mut random = Random::at(3, 3);
    let user_pool: Arc<[User]> = (0..USER_POOL_SIZE)
        .map(|_| User::new(&corpus_summary, &mut random))
        .collect();

    let settings = if args.community {
        community_settings()
    } else {
        Vec::new()
    };
    let relay = Relay::start(program, &args.target, &settings, Some(&corpus)).await?;

    let bar = progress::count(None, program.json());
    bar.set_message("opening the app");

    let own = MeasuredRelay {
        url: relay.url.clone(),
        pid: args.pid.or(relay.process()),
        heading_prefix: "",
    };
    let peer = args.peer.clone().map(|url| MeasuredRelay {
        url,
        pid: args.peer_pid,
        heading_prefix: "peer: ",
    });
    let mut columns = Vec::new();
    let mut headings = vec![String::new()];
    for MeasuredRelay {
        url,
        pid,
        heading_prefix,
    } in [own].into_iter().chain(peer)
    {
        let bench = AppBench {
            connection: ConnectionSettings {
                url: url.into(),
                is_browser: args.browser,
                authenticates: args.auth || args.community,
            },
            is_community: args.community,
            pid,
            measurement_time,
            user_pool: Arc::clone(&user_pool),
            next_screen: Arc::default(),
            accepted_notes: AtomicU64::new(0),
        };

        // Publishing notes ends only if it fails.
        columns.extend(tokio::select! {
            measured = async { anyhow::Ok([bench.measure(1).await?, bench.measure(args.concurrent_users).await?]) } => measured?,
            Err(error) = bench.publish_notes(args.notes) => return Err(error),
        });
        headings.extend([
            format!("{heading_prefix}1 user"),
            format!("{} at once", args.concurrent_users),
        ]);
    }
    bar.finish_and_clear();
    relay.stop().await?;

    let rows = comparison_table(headings, &columns);
    let (own_columns, peer_columns) = columns.split_at(2);
    let peer = args
        .peer
        .map(|url| json!({ "url": url, "alone": peer_columns[0], "together": peer_columns[1] }));
    let figures = json!({
        "bench": "app", "url": args.target.url, "users": args.concurrent_users, "alone": own_columns[0], "together": own_columns[1],
        "peer": peer,
    });
    measure::report(program, args.target.out.as_deref(), &figures, &rows)
}

/// A table with one column for each measurement. It omits the figures that none of them has.
fn comparison_table(headings: Vec<String>, columns: &[Value]) -> comfy_table::Table {
    let mut rows = table::new(headings);
    for (name, figure) in [
        ("first screens/s", "screens_per_second"),
        ("p50, ms", "p50_ms"),
        ("p99, ms", "p99_ms"),
        ("events per screen", "events"),
        ("bytes received per screen", "bytes"),
        ("relay CPU per screen, ms", "relay_cpu_ms"),
        ("client CPU per screen, ms", "client_cpu_ms"),
        ("notes written/s", "notes_per_second"),
    ] {
        if columns.iter().any(|column| !column[figure].is_null()) {
            let cells = columns.iter().map(|column| {
                column[figure]
                    .as_f64()
                    .map_or(String::new(), |cell| cell.to_string())
            });
            rows.add_row([name.to_owned()].into_iter().chain(cells));
        }
    }
    rows
}

impl AppBench {
    /// The CPU time so far.
    fn cpu(&self) -> CpuTimes {
        let cpu_us = |pid| Some(Usage::of(pid)?.cpu_us);
        CpuTimes {
            relay: self.pid.and_then(cpu_us),
            client: cpu_us(process::id()),
        }
    }

    /// Opens first screens on some connections, and returns the figures.
    async fn measure(&self, connections: u16) -> anyhow::Result<Value> {
        // `None` stands for a browser, which opens a new connection for each screen.
        let mut sockets = Vec::new();
        for _ in 0..connections {
            sockets.push(if self.connection.is_browser {
                None
            } else {
                Some(self.connection.connect().await?)
            });
        }

        // A browser's user must not have asked before, so each of the two measurements has half of the users.
        let screens_end = if self.connection.is_browser {
            self.next_screen.load(Ordering::Relaxed) + USER_POOL_SIZE / 2
        } else {
            usize::MAX
        };

        let began = Instant::now();
        let cpu_before = self.cpu();
        let accepted_notes = self.accepted_notes.load(Ordering::Relaxed);
        let mut tasks = JoinSet::new();
        for socket in sockets {
            tasks.spawn(self.open_screens(socket, began, screens_end));
        }

        let mut all = ScreenTotals::default();
        while let Some(totals) = tasks.join_next().await {
            let totals = totals??;
            all.latencies.extend(totals.latencies);
            all.screens += totals.screens;
            all.events += totals.events;
            all.bytes += totals.bytes;
        }
        ensure!(
            all.events > 0,
            "the relay returned no events; does it have the corpus?"
        );

        let took = began.elapsed();
        let cpu_after = self.cpu();
        let ms_per_screen = |before: Option<u64>, after: Option<u64>| {
            Some(measure::per(after?.saturating_sub(before?), all.screens * 1_000))
        };
        Ok(json!({
            "screens_per_second": measure::rate(all.screens, took),
            "p50_ms": all.latencies.percentile(50.0),
            "p99_ms": all.latencies.percentile(99.0),
            "events": measure::per(all.events, all.screens),
            "bytes": all.bytes / all.screens,
            "relay_cpu_ms": ms_per_screen(cpu_before.relay, cpu_after.relay),
            "client_cpu_ms": ms_per_screen(cpu_before.client, cpu_after.client),
            "notes_per_second": measure::rate(self.accepted_notes.load(Ordering::Relaxed) - accepted_notes, took),
        }))
    }

    /// Returns the task of one connection, which opens screens until the measurement ends. Without a `kept` socket, it
    /// connects for each.
    fn open_screens(
        &self,
        mut kept: Option<Socket>,
        began: Instant,
        screens_end: usize,
    ) -> impl Future<Output = anyhow::Result<ScreenTotals>> + use<> {
        let user_pool = Arc::clone(&self.user_pool);
        let next_screen = Arc::clone(&self.next_screen);
        let measurement_time = self.measurement_time;
        let connection = self.connection.clone();
        async move {
            let mut totals = ScreenTotals::default();
            // Open at least one screen, and stop when the time is over or the unused users run out.
            while totals.screens == 0
                || began.elapsed() < measurement_time && next_screen.load(Ordering::Relaxed) < screens_end
            {
                let number = next_screen.fetch_add(1, Ordering::Relaxed);
                let opened = Instant::now();
                let socket = match &mut kept {
                    Some(socket) => socket,
                    None => &mut connection.connect().await?,
                };
                totals.events += user_pool[number % USER_POOL_SIZE]
                    .open_app(socket, number)
                    .await?;
                totals.latencies.push(opened.elapsed());
                totals.screens += 1;
                totals.bytes += std::mem::take(&mut socket.received);
            }
            anyhow::Ok(totals)
        }
    }

    /// Publishes notes at a steady rate, whether or not the relay has answered the earlier ones.
    async fn publish_notes(&self, per_second: u16) -> anyhow::Result<Infallible> {
        let Some(pause) = Duration::from_secs(1).checked_div(per_second.into()) else {
            return std::future::pending().await;
        };

        let mut socket = Socket::connect(&self.connection.url).await?;
        let mut ticks = tokio::time::interval(pause);
        loop {
            tokio::select! {
                _ = ticks.tick() => {
                    let author = if self.is_community { MEMBER.clone() } else { Keys::from_seed(FIRST_WRITER_SEED + fastrand::u64(..NOTE_AUTHORS)) };
                    let text = fastrand::u64(..);
                    let note = author.sign::<&str>(1, Clock::system().now(), &[], &format!("note {text}"));
                    socket.send(&[b"[\"EVENT\",", note.json(), b"]"]).await?;
                }
                message = socket.next() => {
                    let message = message?;
                    ensure!(
                        matches!(Reply::of(message), Reply::Ok { accepted: true, .. }),
                        "the relay answered a note with {}; `--notes 0` writes none",
                        String::from_utf8_lossy(message)
                    );
                    self.accepted_notes.fetch_add(1, Ordering::Relaxed);
                }
            }
        }
    }
}
