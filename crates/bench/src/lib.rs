//! Internal to Esker. Run these benchmarks with `esker bench`.
//!
//! They measure a relay, this one or another, and a coordination store.
//!
//! A *corpus* is a file of events, one JSON object in each line, that the measured relay stores too. A *peer* is another
//! relay with the same events, which is measured for comparison.
//!
//! Each subcommand has a module of the same name, except `ban`, which is in `hostile`. The other modules are shared:
//!
//! | modules | purpose |
//! |---|---|
//! | `relay`, `client`, `zlib` | start a relay and talk to it |
//! | `corpus_summary`, `shapes`, `random` | make queries from a corpus |
//! | `coord` | open a coordination store and call it concurrently |
//! | `measure`, `system` | latencies, rates, processor time, memory and the report |

mod app;
mod broadcast;
mod client;
mod coord;
mod corpus;
mod corpus_summary;
mod duration;
mod fanout;
mod hostile;
mod ingest;
mod measure;
mod network;
mod program;
mod query;
mod queue;
mod random;
mod relay;
mod rooms;
mod shapes;
mod soak;
mod stream;
mod system;
mod tenants;
mod wake;
mod zlib;

use clap::{Args, Subcommand};
use futures_util::future::LocalBoxFuture;

pub use crate::program::Program;

/// Arguments of `bench`.
#[derive(Debug, Args)]
#[command(after_help = "\
`ingest`, `query`, `app`, `fanout`, `broadcast`, `rooms`, `network`, `hostile`, `ban` and `soak` measure a relay. Without --url, they start this program on a new store in a \
temporary folder, with the keys that --set gives; client and relay then share the machine.

`queue`, `tenants`, `stream` and `wake` measure a coordination store: a new SQLite file in a temporary folder, or the one that \
--store names. Their jobs and events stay there, so name a store that has no other use.

Results vary: quote the median of several runs.

Examples:
  esker bench corpus --events 100000 corpus.jsonl
  esker bench ingest --corpus corpus.jsonl
  esker bench query --corpus corpus.jsonl --out query.json
  esker bench app --corpus corpus.jsonl
  esker bench fanout --subscriptions 50000
  esker bench broadcast --connections 10000
  esker bench hostile
  esker bench soak --minutes 60
  esker bench ingest --corpus corpus.jsonl --url ws://127.0.0.1:7777
                                        another relay, the same client
  esker bench queue
  esker bench wake --store postgres://user@host/scratch")]
pub struct Bench {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Write a corpus of signed events as JSON lines
    Corpus(corpus::CorpusArgs),
    /// Publish events: OKs per second and latency
    Ingest(ingest::IngestArgs),
    /// Send typical queries: latency of one client, queries per second of many
    Query(query::QueryArgs),
    /// Open an app again and again while notes are written: first screens per second, and their cost
    App(app::AppArgs),
    /// Publish events that match one of many subscriptions: latency to the subscriber
    Fanout(fanout::FanoutArgs),
    /// Publish events to all subscribers: deliveries per second
    Broadcast(broadcast::BroadcastArgs),
    /// Chat in private rooms (NIP-29), beside plain notes: OKs per second, and latency to the members
    Rooms(rooms::RoomsArgs),
    /// Mention the owner of a personal relay: time and memory until it knows her network, and OKs per second
    Network(network::NetworkArgs),
    /// Attack the relay: latency of a well-behaved client, and memory of the relay
    Hostile(hostile::HostileArgs),
    /// Ban an author with many events, and undo it: latency of another client
    Ban(hostile::ban::BanArgs),
    /// Run two relays under mixed load, and kill one again and again
    Soak(soak::SoakArgs),
    /// Enqueue, claim and acknowledge jobs: rates, and latency in a long queue
    Queue(queue::QueueArgs),
    /// List one tenant's jobs among many, and start jobs beside another tenant's backlog: latency
    Tenants(tenants::TenantsArgs),
    /// Publish, read and follow events of a stream: rates and latency
    Stream(stream::StreamArgs),
    /// Wake another process: latency, and the cost of idle listeners
    Wake(wake::WakeArgs),
}

impl Bench {
    /// Runs the chosen benchmark and prints its figures.
    pub async fn run(self, program: &dyn Program) -> anyhow::Result<()> {
        self.run_boxed(program).await
    }

    /// The future is boxed, so that it is compiled in this crate, and not in each caller's.
    fn run_boxed(self, program: &dyn Program) -> LocalBoxFuture<'_, anyhow::Result<()>> {
        Box::pin(async move {
            // These two watch the relay's memory usage, which needs Linux.
            if matches!(self.command, Command::Hostile(_) | Command::Soak(_)) {
                system::require_usage()?;
            }
            match self.command {
                Command::Corpus(args) => corpus::run(program, &args),
                Command::Ingest(args) => ingest::run(program, args).await,
                Command::Query(args) => query::run(program, args).await,
                Command::App(args) => app::run(program, args).await,
                Command::Fanout(args) => fanout::run(program, args).await,
                Command::Broadcast(args) => broadcast::run(program, args).await,
                Command::Rooms(args) => rooms::run(program, args).await,
                Command::Network(args) => network::run(program, args).await,
                Command::Hostile(args) => hostile::run(program, args).await,
                Command::Ban(args) => hostile::ban::run(program, args).await,
                Command::Soak(args) => soak::run(program, args).await,
                Command::Queue(args) => queue::run(program, args).await,
                Command::Tenants(args) => tenants::run(program, args).await,
                Command::Stream(args) => stream::run(program, args).await,
                Command::Wake(args) => wake::run(program, args).await,
            }
        })
    }
}
