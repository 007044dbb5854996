//! `esker restore`: brings back a backup, without undoing bans and deletions (RELAY-104, 105).
//!
//! The command has three forms. [`crate::backup::restore`] and the relay do most of their work.
//!
//! - [`replace`] swaps the SQLite file for a backup, and keeps the previous file beside it.
//! - [`in_place`] finishes a restore that another tool has made, such as `pg_restore`.
//! - [`merge`] keeps the store, and only adds the events and uploaded files that it lacks.
//!
//! # Invariants
//!
//! - If the previous store can be read, its later decisions that permit less, such as bans, are
//!   carried over. Later *grants*, which are memberships and roles, need `--with-grants`.
//! - After a restore, offsets and fences jump past any that the previous store may have handed out,
//!   because clients remember both.
//! - A dry run does the same work on a temporary copy.

mod in_place;
mod merge;
mod merge_report;
mod report;
mod stores;

use std::path::Path;

use anyhow::bail;
use esker_coord::Location;
use esker_relay::internal::accept_access;
use serde_json::json;

use self::{in_place::finish_in_place, merge::merge_from, stores::restorer};
use crate::{
    administration,
    backup::restore::{RestoreMode, RestoreReport},
    config::Config,
    context::Context,
    exit::{Exit, Usage},
    location, output,
    store::{self, Access, Purpose, jobs_only::JobDatabase, options},
};

/// Arguments of `restore`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Stop the relay and all other programs that use the store first. The command checks the backup, keeps the present store \
beside it, and swaps them. It carries over what must not be undone: deletion requests, requests to vanish, bans, moderators' \
deletions, rooms made private, a new relay key, and withdrawn roles, memberships and invites. It lists these, and what is lost. \
Offsets and fences jump ahead, and operators sign in again. The exit code is 3 if something could not be read.

It also names the members and roles that were added after the backup, which --with-grants carries over.

--merge only adds the events and uploaded files that the store lacks, and none that is withdrawn or banned. The relay can keep running.

On PostgreSQL, restore with its own tools, and then use --in-place before the relay starts.

Examples:
  esker restore esker.db-backups/esker-000012-2026-12-29-5f3a90c1.db
  esker restore --dry-run backup.db
  esker restore --merge backup.db
  esker restore --merge --with-grants esker.db.before-restore-1
  esker restore --in-place
  esker restore --in-place --previous postgres://app@db/before")]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag")]
pub(crate) struct RestoreArgs {
    /// The backup: a SQLite file, or with --merge any store
    #[arg(required_unless_present_any = ["in_place", "accept_access"], conflicts_with = "in_place")]
    backup: Option<String>,
    /// Keep the store, and only bring back the backup's missing events and files
    #[arg(long, conflicts_with = "in_place")]
    merge: bool,
    /// Finish a restore that another tool has made
    #[arg(long)]
    in_place: bool,
    /// With --in-place: the store as it was before, whose decisions are carried over
    #[arg(long, value_name = "STORE", requires = "in_place", conflicts_with = "backup")]
    previous: Option<String>,
    /// Also carry over later members and roles, of the relay and of its rooms
    #[arg(long)]
    with_grants: bool,
    /// Report what would happen, using a temporary copy; the relay can keep running
    #[arg(long)]
    dry_run: bool,
    /// Only end the warning that the relay is more open than its backup
    #[arg(long, conflicts_with_all = ["backup", "merge", "in_place", "previous", "with_grants", "dry_run"])]
    accept_access: bool,
}

pub(crate) async fn run(context: Context, args: RestoreArgs) -> anyhow::Result<Exit> {
    // Leave the search index out, because the relay builds it again by itself.
    let mut config = context.config.clone();
    config.search.enabled = false;
    // A restore must work even if the store is at its size limit. Only a merge obeys that limit.
    config.sqlite.max_bytes = config.sqlite.max_bytes.filter(|_| args.merge);

    if args.accept_access {
        return Box::pin(accept_access_rules(&config, context.json)).await;
    }

    if args.with_grants && args.in_place && args.previous.is_none() {
        bail!(Usage(
            "name the store that has the later members with --previous".into()
        ));
    }

    let mode = RestoreMode {
        takes_grants: args.with_grants,
        is_dry_run: args.dry_run,
    };
    let configured = store::configured(&config)?;
    // The store to read from: the backup, or with `--in-place` the previous store. The two arguments conflict.
    let source = args.backup.or(args.previous);
    let source = source.as_deref().map(parse_source).transpose()?;
    if let Location::Sqlite { path, .. } = &configured
        && let Some(Location::Sqlite {
            path: source_path, ..
        }) = &source
        && store::is_same(path, source_path)
    {
        bail!(Usage(
            "that is the store itself; if another tool has restored it, use only --in-place".into()
        ));
    }

    let work = async {
        let report = match (&source, &configured) {
            (Some(backup), _) if args.merge => {
                return Box::pin(merge_from(&config, backup, mode, context.json)).await;
            }
            (previous, _) if args.in_place => {
                Box::pin(finish_in_place(&config, previous.as_ref(), mode)).await?
            }
            (Some(backup @ Location::Sqlite { path, .. }), Location::Sqlite { .. }) => {
                Box::pin(replace(&config, backup, path, mode)).await?
            }
            _ => bail!(Usage(
                "only a SQLite file can replace another; restore PostgreSQL with its own tools, and then run `esker restore --in-place`"
                    .into()
            )),
        };
        report::print_restore(&report, &config, mode, context.json)
    };
    let exit = context.unless_interrupted(Box::pin(work)).await?;
    Ok(exit.unwrap_or(Exit::Interrupted))
}

/// Parses the location of a backup or a previous store. The name of an existing file is never read as a URL.
fn parse_source(text: &str) -> Result<Location, Usage> {
    if Path::new(text).is_file() {
        return Ok(Location::Sqlite {
            path: text.into(),
            options: String::new(),
        });
    }

    match location::parse(text)? {
        Location::Sqlite { path, .. } if path.is_dir() => Err(Usage(format!(
            "{} is a folder; name one of its files",
            path.display()
        ))),
        Location::Sqlite { path, .. } if !path.is_file() => {
            Err(Usage(format!("there is no file {}", path.display())))
        }
        location => Ok(location),
    }
}

/// `--accept-access`: restores nothing, and only ends the warning that the relay's access rules are more open than
/// those of its backup (RELAY-164).
async fn accept_access_rules(config: &Config, in_json: bool) -> anyhow::Result<Exit> {
    if JobDatabase::find(config, &store::configured(config)?)
        .await?
        .is_some()
    {
        bail!(Usage("a job database has no access rules".into()));
    }

    let store = store::open(config, Purpose::Administration, Access::Change).await?;
    let accepted = accept_access(&administration::relay(config, &store)?).await;
    store.close().await;
    accepted?;

    output::result(
        in_json,
        json!({ "accepted": true }),
        "accepted the present access rules",
    )?;
    Ok(Exit::Done)
}

/// Replaces the configured SQLite file with the backup, whose file is at `path`.
async fn replace(
    config: &Config,
    backup: &Location,
    path: &Path,
    mode: RestoreMode,
) -> anyhow::Result<RestoreReport> {
    let restorer = restorer(config, mode)?;
    let options = options::database_at(config, backup, Purpose::Administration)?;
    let mut report = restorer.replace(path, &options).await?;

    // If root runs the command, the new files must go to the relay's user.
    store::note_owner(&store::configured(config)?, None);
    store::restore_owners();
    if let Some(folder) = config.media_folder().filter(|_| !mode.is_dry_run) {
        report.problems.extend(store::give_media(&folder, &restorer.file));
    }
    Ok(report)
}
