//! `esker restore`: brings back a backup, without undoing bans and deletions (RELAY-104, 105).
//!
//! The command has three forms. [`crate::backup::restore`] and the relay do most of their work.
//!
//! - [`replace`] swaps the SQLite file for a backup, and keeps the previous file beside it.
//! - [`finish_in_place`] finishes a restore that another tool has made, such as `pg_restore`.
//! - [`merge_from`] keeps the store, and only adds the events and uploaded files that it lacks.
//!
//! The *previous store* is the store as it was before the restore. A `Relay` in this file is not a server, but the
//! open store of a relay with its configured rules.
//!
//! A *grant* is a membership or a role. A *job database* is a store that has queues but no events. *Offsets* are
//! positions in streams and in the log of events, and *fences* are the fencing tokens of locks. Clients remember both,
//! so their values must never be used twice.
//!
//! # Invariants
//!
//! - If the previous store can be read, its later decisions that permit less, such as bans, are repeated in the
//!   restored one. This is called *carrying over*. Later members and roles need `--with-grants`.
//! - After a restore, offsets and fences *jump* past any that the previous store may have handed out.
//! - A dry run does the same work on a temporary copy.

mod report;

use std::path::Path;

use crate::backup::{
    BackupError,
    restore::{RestoreMode, RestoreReport, Restorer, SourceStore},
    uploads::mirror,
};
use anyhow::{Context as _, bail};
use esker_coord::Location;
use esker_db_sqlite::{ensure_log_present, find_damage, other_processes};
use esker_nostr::Filter;
use esker_relay::internal::{Relay, accept_access, ensure_stopped, jump, merge, rotate_sessions};
use serde_json::json;
use tracing::subscriber::{NoSubscriber, with_default};

use crate::{
    administration::{self, events},
    commands::serve::policies,
    config::Config,
    context::Context,
    exit::{Exit, Usage},
    location, output,
    store::{self, Access, FileCounts, OpenStore, Purpose, Transfer, jobs_only::JobDatabase, options},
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
pub(crate) struct Restore {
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

/// Runs the command.
pub(crate) async fn run(context: Context, args: Restore) -> anyhow::Result<Exit> {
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

/// The store that a merge or a restore in place changes.
enum RestoreTarget {
    /// The configured store itself.
    Store(Box<OpenStore>),
    /// The temporary copy of a dry run.
    DryRunCopy(Box<SourceStore>),
}

impl RestoreTarget {
    /// Opens the configured store for changes or, in a dry run, a temporary copy of it.
    async fn open(config: &Config, mode: RestoreMode) -> anyhow::Result<Self> {
        if !mode.is_dry_run {
            let store = store::open(config, Purpose::Administration, Access::Change).await?;
            return Ok(Self::Store(Box::new(store)));
        }

        let restorer = restorer(config, mode)?;
        let copy = match store::configured(config)? {
            Location::Sqlite { .. } => restorer.copy_of_file(&restorer.file, &restorer.database).await,
            location => {
                let original = open_source(config, &location, mode).await?;
                let copy = Box::pin(restorer.copy_of_relay(&original.relay)).await;
                original.relay.close().await;
                copy
            }
        };
        Ok(Self::DryRunCopy(Box::new(
            copy.context("cannot copy the store for a dry run")?,
        )))
    }

    fn relay(&self, config: &Config) -> anyhow::Result<Relay> {
        match self {
            Self::Store(store) => administration::relay(config, store),
            Self::DryRunCopy(copy) => Ok(copy.relay.clone()),
        }
    }

    async fn close(self) {
        match self {
            Self::Store(store) => store.close().await,
            Self::DryRunCopy(copy) => copy.relay.close().await,
        }
    }
}

/// `--merge`: adds the backup's events and uploaded files that the store lacks, and prints the report.
async fn merge_from(
    config: &Config,
    backup: &Location,
    mode: RestoreMode,
    in_json: bool,
) -> anyhow::Result<Exit> {
    if JobDatabase::find(config, backup).await?.is_some() {
        bail!(Usage("that is the backup of a job database, and --merge brings back only events and uploaded files; nothing was changed".into()));
    }

    let target = Box::pin(RestoreTarget::open(config, mode)).await?;
    let source = open_source(config, backup, mode).await?;
    let merged = merge(&source.relay, &target.relay(config)?, mode.takes_grants).await;
    source.relay.close().await;
    let files = merge_files(config, backup, &target).await;
    target.close().await;

    // Errors are returned only here, after both stores are closed.
    let merged = merged?;
    let (files, problems) =
        files.with_context(|| format!("brought back {}, but not all files", events(merged.merged)))?;
    report::print_merge(&merged, files.added, &problems, config, mode, in_json)
}

/// Copies from the backup the uploaded files that the store has a record of, but whose bytes are lost.
///
/// A deleted file has no record, so it stays deleted. Returns the counts, and the problems that remain.
async fn merge_files(
    config: &Config,
    backup: &Location,
    target: &RestoreTarget,
) -> anyhow::Result<(FileCounts, Vec<String>)> {
    // Only a SQLite backup has a folder of uploaded files, and only a store with such a folder can take them.
    let (Location::Sqlite { path, .. }, Some(folder)) = (backup, config.media_folder()) else {
        return Ok(Default::default());
    };
    let source = store::media_folder(path);
    let database = store::file(config);

    // New files go to the owner of the SQLite file. On PostgreSQL they go to the folder's owner, so it must exist.
    if database.is_none() && source.is_dir() && !folder.is_dir() {
        bail!(
            "there is no folder {}; mount it, or create it for the relay's user",
            folder.display()
        );
    }

    let store = match target {
        RestoreTarget::Store(store) => store,
        RestoreTarget::DryRunCopy(copy) => {
            // Only count the files that would be copied. `relay.0` is the store of events, and `None` sets no owner.
            let files = mirror(&*copy.relay.0, &[source], &folder, None, Transfer::DryRun).await?;
            return Ok((files, Vec::from_iter(files.problem())));
        }
    };
    store::fill_media(
        store,
        source,
        &folder,
        database.as_ref().unwrap_or(&folder),
        Transfer::Merge,
    )
    .await
}

const LOST_WITH_LOG: &str = "the writes that were only in the missing write-ahead log are lost";

/// `--in-place`: finishes a restore that another tool has made.
async fn finish_in_place(
    config: &Config,
    previous: Option<&Location>,
    mode: RestoreMode,
) -> anyhow::Result<RestoreReport> {
    // A running relay would go on with the rooms and the key that it has read.
    let others = store::file(config).and_then(|file| other_processes(&file));
    if let Some(others) = others.filter(|_| !mode.is_dry_run) {
        bail!(BackupError::InUse(others));
    }
    #[cfg(feature = "postgres")]
    if let Location::Postgres(url) = store::configured(config)?
        && !mode.is_dry_run
        && esker_db_postgres::is_in_use(&url)
            .await
            .with_context(|| esker_jobs::store::cannot_open_postgres(&url))?
    {
        bail!(
            "a relay or an app has this store open; stop all its nodes and workers first, including frozen ones"
        );
    }

    // A file without its write-ahead log normally cannot be opened. A restore accepts the loss, and warns of it below.
    let mut config = config.clone();
    let lacks_log = lacks_write_ahead_log(&config).await?;
    config.sqlite.accept_missing_log |= lacks_log;
    let config = &config;

    let mut report = RestoreReport::default();
    // A job database has no decisions to carry over, and must get no tables for events (RELAY-150).
    if previous.is_none()
        && JobDatabase::find(config, &store::configured(config)?)
            .await?
            .is_some()
    {
        if !mode.is_dry_run {
            let store = store::open(config, Purpose::Coordination, Access::Change).await?;
            // Make offsets and fences jump, and sign all operators out.
            jump(store.coordination()?).await?;
            rotate_sessions(store.coordination()?).await?;
            store.close().await;
        }
        if lacks_log {
            eprintln!("warning: {LOST_WITH_LOG}");
        }
        report.has_only_jobs = true;
        return Ok(report);
    }

    let target = Box::pin(RestoreTarget::open(config, mode)).await?;
    let restored = target.relay(config)?;
    // A `Relay` is the store of events, the coordination store, and the configured rules.
    let Relay(restored_events, coordination, _) = &restored;
    // A relay behind a pooler may have no session of its own, and then only its lock shows it.
    if store::file(config).is_none() && !mode.is_dry_run {
        ensure_stopped(coordination).await?;
    }
    jump(coordination).await?;
    if lacks_log {
        let count = restored_events.count([Filter::default()].into()).await?;
        eprintln!("warning: {LOST_WITH_LOG}; this file has {}", events(count));
    }

    if let Some(previous) = previous {
        let previous = open_source(config, previous, mode).await;
        let previous = previous.map_err(|error| BackupError::Relay(error.into()));
        report.carry_over(previous, &restored, mode).await;
    }

    // Complete the report, and then sign all operators out of the console.
    report.finish(&restored).await;
    rotate_sessions(coordination).await?;
    target.close().await;
    Ok(report)
}

/// Returns `true` if the store is a SQLite file that was copied without its write-ahead log.
///
/// Such a file is either a consistent earlier state or damaged. This fails for a damaged one (DB-62).
async fn lacks_write_ahead_log(config: &Config) -> anyhow::Result<bool> {
    let location = store::configured(config)?;
    // Logging is off and a failure is ignored, because the next open repeats any warning or error.
    let Ok(database) = with_default(NoSubscriber::new(), || store::open_whole(config, location)) else {
        return Ok(false);
    };

    let lacks_log = ensure_log_present(&database).is_err();
    let damage = if lacks_log {
        find_damage(&database).await
    } else {
        Ok(None)
    };
    database.close().await;

    if let Some(problem) = damage? {
        bail!(
            "{} is damaged without its write-ahead log ({problem}), and was not changed: copy the store again \
             with `esker backup`, or put the log back",
            database.path().display()
        );
    }
    Ok(lacks_log)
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

    // If root runs the command, the new files must go to the relay's user. `note_owner` records the store's owner,
    // `restore_owners` gives the database files to that user, and `give_media` does so for the uploaded files.
    store::note_owner(&store::configured(config)?, None);
    store::restore_owners();
    if let Some(folder) = config.media_folder().filter(|_| !mode.is_dry_run) {
        report.problems.extend(store::give_media(&folder, &restorer.file));
    }
    Ok(report)
}

/// Opens the store that is read from: a backup, or the previous store.
async fn open_source(config: &Config, location: &Location, mode: RestoreMode) -> anyhow::Result<SourceStore> {
    if let Location::Sqlite { path, .. } = location {
        let options = options::database_at(config, location, Purpose::Administration)?;
        return Ok(restorer(config, mode)?.open_source(path, &options).await?);
    }
    let store = store::open_at(config, location, Purpose::Administration, Access::Read).await?;
    Ok(administration::relay(config, &store)?.into())
}

/// A restorer for the configured store. For a store that is not a file, it works in the temporary folder.
fn restorer(config: &Config, mode: RestoreMode) -> Result<Restorer, Usage> {
    let file = store::file(config).unwrap_or_else(|| std::env::temp_dir().join("esker.db"));
    let mut database = options::database_at(config, &store::configured(config)?, Purpose::Administration)?;
    // The copy of a backup may be larger than the store's limit.
    database.max_pages = None;

    Ok(Restorer {
        mode,
        database,
        events: options::events(config, Purpose::Administration),
        rows: options::rows(config, Purpose::Administration),
        setup: policies::setup(config),
        media: config
            .media_folder()
            .map(|folder| (folder, store::user_of(&file))),
        file: file.canonicalize().unwrap_or(file),
    })
}
