//! The commands that both programs have: `esker-jobs`, and `esker`, which also contains the Nostr relay.

pub mod completions;
mod connect;
pub mod dashboard;
pub mod doctor;
mod lock;
pub mod migrate;
pub(crate) mod queue;
mod schedule;
mod stream;
mod worker;

use clap::ArgMatches;
use futures_util::future::LocalBoxFuture;

use crate::{context::Context, exit::Exit, trial};

#[derive(Debug, clap::Subcommand)]
pub enum JobCommand {
    /// Enqueue jobs, inspect queues and handle dead jobs
    Queue(queue::QueueArgs),
    /// Publish, read and follow the events of streams
    Stream(stream::StreamArgs),
    /// Run a command under a lock, list locks and release them
    Lock(lock::LockArgs),
    /// Enqueue jobs at regular intervals
    Schedule(schedule::ScheduleArgs),
    /// Serve web pages for queues, jobs, streams, locks and schedules
    Dashboard(dashboard::Dashboard),
    /// Run jobs in long-lived processes of any language
    Worker(worker::Worker),
    /// Let a program use the store over standard input and output
    Connect(connect::Connect),
    /// Create or upgrade the tables, or print the SQL that does
    Migrate(migrate::Migrate),
}

impl JobCommand {
    /// Runs the command. Its future is boxed, so that it is compiled here, and not again in each program.
    pub fn run(self, context: Context, matches: &ArgMatches) -> LocalBoxFuture<'_, anyhow::Result<Exit>> {
        Box::pin(async move {
            // Check the arguments on a store in memory first, so that an invalid command creates no database.
            trial::run(matches).await?;

            match self {
                Self::Queue(args) => Box::pin(queue::run(context, args)).await,
                Self::Stream(args) => Box::pin(stream::run(context, args)).await,
                Self::Lock(args) => Box::pin(lock::run(context, args)).await,
                Self::Schedule(args) => Box::pin(schedule::run(context, args)).await,
                Self::Dashboard(args) => Box::pin(dashboard::run(context, args)).await,
                Self::Worker(args) => Box::pin(worker::run(context, args)).await,
                Self::Connect(args) => Box::pin(connect::run(context, args)).await,
                Self::Migrate(args) => Box::pin(migrate::run(context, args)).await,
            }
        })
    }
}
