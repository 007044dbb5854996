//! `esker lock`: runs a command under a lock, lists the held locks, and releases a lock whose holder is gone.

mod run;

use esker_coord::{Name, Store};
use esker_coord_runtime::inspect_without_streams;
use serde_json::json;

use crate::{
    context::Context,
    exit::Exit,
    output::{self, printable},
    store::{self, Access},
    table, unknown_name,
};

/// Arguments of `lock`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
A released lock is free immediately. A holder that is still running finds out when it next renews the lock; \
until then, only the lock's fence blocks its writes.

Examples:
  esker lock list
  esker lock run nightly-report -- ./report.sh       fails if the lock is held
  esker lock run deploy --wait 600 -- make deploy
  esker lock release nightly-report")]
pub struct LockArgs {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// List the held locks
    List,
    /// Run a command while holding a lock
    Run(run::Run),
    /// Release a lock that another process holds
    Release {
        /// The lock
        name: String,
    },
}

/// Runs the command.
pub(crate) async fn run(context: Context, args: LockArgs) -> anyhow::Result<Exit> {
    let access = match args.command {
        Command::Run(_) => Access::Announce,
        Command::List => Access::Read,
        Command::Release { .. } => Access::Change,
    };
    store::run(&context, access, async |store| match args.command {
        Command::Run(args) => run::run(&context, store, args).await,
        Command::List => context.interruptible(list(store, context.json)).await,
        Command::Release { name } => context.interruptible(release(store, &name, context.json)).await,
    })
    .await
}

/// Releases a lock that another process holds.
async fn release(store: &Store, name: &str, json: bool) -> anyhow::Result<Exit> {
    let mut locks = inspect_without_streams(store).await?.locks;

    // The locks that Esker itself holds have reserved names, which `Name::new` rejects. They cannot be released.
    locks.retain(|lock| Name::new(&lock.name).is_ok());
    Name::new(name)?;
    let owner = unknown_name::find("held lock", name, locks, |lock| &lock.name)?.owner;

    // Only a holder can release a lock. So acquire it for one second under the owner's name, which keeps its fence.
    let released = match store.try_lock(name, &owner, 1).await? {
        Some(lock) => lock.release().await?,
        None => false,
    };
    anyhow::ensure!(
        released,
        "the lock `{}` has just expired or been released",
        printable(name)
    );

    let text = format!(
        "released {}, which was held by {}",
        printable(name),
        printable(&owner)
    );
    output::result(json, json!({ "released": name, "owner": owner }), text)?;
    Ok(Exit::Done)
}

async fn list(store: &Store, json: bool) -> anyhow::Result<Exit> {
    let locks = inspect_without_streams(store).await?.locks;
    if json {
        output::line(format_args!("{:#}", serde_json::to_value(locks)?))?;
        return Ok(Exit::Done);
    }

    let mut rows = table::new(["lock", "owner", "fence", "expires in"]);

    table::left(&mut rows, [1]);
    for lock in locks {
        rows.add_row([
            printable(&lock.name),
            printable(&lock.owner),
            lock.fence.to_string(),
            crate::format::duration(lock.expires_in_s),
        ]);
    }
    output::line(rows.trim_fmt())?;
    Ok(Exit::Done)
}
