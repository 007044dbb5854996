//! `esker restore --in-place`: finishes a restore that another tool has made.
//!
//! Once no other process has the store open, it makes the counters jump, carries over the decisions of `--previous`,
//! and signs all operators out.

#[cfg(feature = "postgres")]
use anyhow::Context as _;
use anyhow::bail;
use esker_coord::Location;
use esker_db_sqlite::{ensure_log_present, find_damage, other_processes};
use esker_nostr::Filter;
use esker_relay::internal::{Relay, ensure_stopped, jump, rotate_sessions};
use tracing::subscriber::{NoSubscriber, with_default};

use super::stores::{RestoreTarget, open_source};
use crate::backup::{
    BackupError,
    restore::{CarryOver, RestoreMode, RestoreReport},
};
use crate::{
    administration::events,
    config::Config,
    store::{self, Access, Purpose, jobs_only::JobDatabase},
};

const LOST_WITH_LOG: &str = "the writes that were only in the missing write-ahead log are lost";

pub(super) async fn finish_in_place(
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
            jump(store.coordination()?).await?;
            rotate_sessions(store.coordination()?).await?;
            store.close().await;
        }
        if lacks_log {
            eprintln!("warning: {LOST_WITH_LOG}");
        }
        report.carry_over = CarryOver::Needless;
        return Ok(report);
    }

    let target = Box::pin(RestoreTarget::open(config, mode)).await?;
    let restored = target.relay(config)?;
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
        report.carry_over = CarryOver::run(previous, &restored, mode).await;
    }

    report.finish_restore(&restored).await;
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
