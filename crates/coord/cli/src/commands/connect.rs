//! `esker connect`: lets a program use the store through the worker protocol, on standard input and output.
//!
//! The program starts this command as a child process, writes one request on each line, and reads the answers.

#[cfg(feature = "postgres")]
mod temporary;

use esker_coord::Clock;

use crate::{
    context::Context,
    exit::{Exit, Usage},
    store::{self, Access},
};

/// Arguments of `connect`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
The packages for Python and Node start this command when they need it. It answers requests until its standard input \
ends; docs/reference/protocol.md has the messages.

Example:
  echo 'r1 {\"notify\":{\"channel\":\"news\"}}' | esker connect --store app.db")]
pub struct Connect {
    /// For tests: the store's clock stands still until the program moves it
    #[arg(long)]
    manual_clock: bool,
    /// For tests on PostgreSQL: create the URL's schema, which must be a new `esker_test_…`, and drop it at the end
    #[arg(long)]
    temporary: bool,
}

/// Runs the command.
pub(crate) async fn run(context: Context, args: Connect) -> anyhow::Result<Exit> {
    if !args.temporary {
        return serve(&context, &args).await;
    }
    #[cfg(feature = "postgres")]
    if let esker_coord::Location::Postgres(url) = &context.location {
        return temporary::with_schema(url, serve(&context, &args)).await;
    }
    Err(Usage("a temporary store needs a URL like `postgres://user@host/name`".into()).into())
}

async fn serve(context: &Context, args: &Connect) -> anyhow::Result<Exit> {
    let clock = args.manual_clock.then(|| Clock::manual(Clock::system().now()));
    let store = store::open(context, Access::Create, clock.clone()).await?;
    esker_protocol::serve(&store, clock.as_ref()).await;
    store.close().await;
    Ok(Exit::Done)
}
