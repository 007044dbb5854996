//! `doctor`: checks an app's job database, and prints a *finding* for each check, with a remedy if it needs one
//! (CI-09).
//!
//! The program `esker` also uses the public submodules to check a Nostr relay. Remedies are written for `esker`, and
//! `with_own_name` puts in the name of the running program.

pub mod clock;
mod consumers;
mod finding;
#[cfg(feature = "postgres")]
mod locked_jobs;
#[cfg(feature = "postgres")]
pub mod postgres;
mod progress;

use std::collections::BTreeMap;

use esker_coord::{Controls, Inspection, Location, Name, Store, inspection::QueueInspection};
use esker_coord_runtime::{
    BlockedKeys, LiveWorker, ScheduleQuery, WorkerWait, engine, inspect_without_streams, is_unserved,
    live_workers, slowest_consumers, worker_waits,
};
use esker_db_api::versions::VersionStatus;

pub use self::finding::{Check, Finding, Status, report};
use super::migrate::versions;
use crate::{
    context::Context,
    exit::Exit,
    format::{counted, duration},
    output::printable,
    program::with_own_name,
    store::{self, Access},
};

const TABLES: Check = Check("tables");
const QUEUES: Check = Check("queues");
const WORKERS: Check = Check("workers");
const SCHEDULES: Check = Check("schedules");

/// The seconds for which a ready job or an unread event may wait without a warning.
const LONG_WAIT_S: i64 = 300;

/// Runs the command.
pub async fn run(context: &Context) -> anyhow::Result<Exit> {
    let checking = async {
        let mut findings = match examine(context).await {
            Ok(findings) => findings,
            Err(error) => {
                let error = format!("{error:#}");
                let remedy = match &context.location {
                    #[cfg(feature = "postgres")]
                    Location::Postgres(url) => postgres::remedy_for_unreadable(url, &error).await,
                    _ => "check --store or ESKER_STORE; for a new database, run `esker migrate`".to_owned(),
                };
                let problem = TABLES.problem(error).remedy(with_own_name(&remedy));
                return report(vec![problem], context.json);
            }
        };

        #[cfg(feature = "postgres")]
        if let Location::Postgres(url) = &context.location {
            // A job database has no read replicas, and no command that starts a relay.
            findings.extend(postgres::check(url, &[], None).await);
        }

        for finding in &mut findings {
            finding.remedy = finding.remedy.as_deref().map(with_own_name);
        }
        report(findings, context.json)
    };
    context.interruptible(Box::pin(checking)).await
}

/// Checks the tables, queues, workers, schedules and consumers. An error means that the store is unreadable.
async fn examine(context: &Context) -> anyhow::Result<Vec<Finding>> {
    if let Location::Sqlite { path, .. } = &context.location {
        store::ensure_exists(path, "")?;
    }

    let upgrades = match &context.location {
        #[cfg(feature = "postgres")]
        Location::Postgres(_) => esker_coord::postgres::SCHEMA.upgrades,
        _ => esker_coord::sqlite::SCHEMA.upgrades,
    };

    // The versions are checked first, because opening the store would create or upgrade its tables. `coord` names the
    // tables of queues, streams, locks and schedules, and version 0 means that they are missing.
    let versions = versions(context).await?;
    if versions.of("coord") == 0 || matches!(versions.status("coord", upgrades), VersionStatus::Outdated(_)) {
        let outdated =
            TABLES.problem("they are missing or from an older release, so the queues were not checked");
        let remedy = match &context.location {
            #[cfg(feature = "postgres")]
            Location::Postgres(_) => esker_db_postgres::MIGRATE_ADVICE,
            _ => "run `esker migrate`",
        };
        return Ok(vec![outdated.remedy(remedy)]);
    }

    let store = store::open(context, Access::Read, None).await?;
    let findings = check_contents(&store).await;
    store.close().await;
    Ok(findings?)
}

/// Checks the queues, workers, schedules and consumers of an open store.
async fn check_contents(store: &Store) -> esker_coord::Result<Vec<Finding>> {
    let ((found, waits), controls, active, live, slowest, blocked) = tokio::try_join!(
        inspect_with_waits(store),
        engine(store).controls(),
        store.schedules(ScheduleQuery::default().paused(false).limit(1)),
        live_workers(store),
        slowest_consumers(store),
        engine(store).blocked_keys()
    )?;

    let mut findings = vec![TABLES.ok("they are up to date")];
    let warnings = |queue: &QueueInspection| queue_warnings(queue, controls.of_queue(&queue.name).paused);
    findings.extend(found.queues.iter().flat_map(warnings));
    findings.extend(blocked.iter().map(blocked_warning));
    findings.extend(waits.iter().map(|(queue, wait)| refusal_warning(queue, wait)));
    findings.extend(progress::failing_queues(store, &found).await?);
    if !findings.iter().any(Finding::needs_attention) {
        let queues = counted(found.queues.len() as u64, "queue");
        findings.push(QUEUES.ok(format!("{queues}, without dead or overdue jobs")));
    }

    let mut unserved = unserved_queues(&found, &controls, &live);
    unserved.extend(progress::lost_workers(store, &found, &live).await?);
    if unserved.is_empty() {
        unserved.push(WORKERS.ok(counted(live.len() as u64, "live worker")));
    }
    findings.extend(unserved);
    findings.push(schedules(&found, !active.is_empty()));
    findings.extend(consumers::check(&slowest, &found.locks));
    Ok(findings)
}

/// Returns the state of the store and, for each queue that has one, a job that the workers keep giving back because
/// their code cannot run it.
async fn inspect_with_waits(
    store: &Store,
) -> esker_coord::Result<(Inspection, BTreeMap<String, WorkerWait>)> {
    let found = inspect_without_streams(store).await?;
    let names = found
        .queues
        .iter()
        .map(|queue| Name::trusted(queue.name.as_str()));
    let waits = worker_waits(store, names.collect()).await?;
    Ok((found, waits))
}

fn blocked_warning(
    BlockedKeys {
        queue,
        count,
        job,
        key,
    }: &BlockedKeys,
) -> Finding {
    let keys = counted(count.unsigned_abs(), "serial key");
    let found = format!(
        "dead jobs block {keys} of `{queue}`; job {job} blocks `{}`",
        printable(key)
    );
    QUEUES.warning(found).remedy(format!("later jobs with that key wait until you run `esker queue redrive {queue} {job}`, or delete it with `esker queue purge {queue} {job}`"))
}

/// The warning of a job that the workers keep giving back, because their code cannot run it (CI-21).
fn refusal_warning(queue: &str, wait: &WorkerWait) -> Finding {
    let found = format!(
        "job {} in `{queue}` has waited {} for a worker that can run it: {}",
        wait.job,
        duration(wait.waited_s),
        printable(&wait.reason)
    );
    QUEUES
        .warning(found)
        .remedy("unless a deploy is under way, deploy code that has the job's task, arguments and patches")
}

/// Warns if a ready job has waited too long, and if the queue has dead jobs.
fn queue_warnings(queue: &QueueInspection, is_paused: bool) -> Vec<Finding> {
    let name = &queue.name;
    let mut warnings = Vec::new();

    if let Some(wait @ LONG_WAIT_S..) = queue.oldest_ready_s {
        let remedy = match queue.running {
            _ if is_paused => "the queue is paused; `esker queue resume QUEUE` resumes it",
            0 => "none of its jobs is running; start a worker for this queue",
            _ => "add workers, or raise the queue's limits with `esker queue configure`",
        };
        let found = format!("a job in `{name}` has been ready for {}", duration(wait));
        warnings.push(QUEUES.warning(found).remedy(remedy));
    }

    if queue.dead > 0 {
        let found = format!("`{name}` has {}", counted(queue.dead, "dead job"));
        let remedy = "`esker queue dead QUEUE` shows the errors, and `esker queue redrive` retries the jobs";
        warnings.push(QUEUES.warning(found).remedy(remedy));
    }
    warnings
}

/// Warns of each queue that has ready jobs and no worker (CI-12).
fn unserved_queues(found: &Inspection, controls: &Controls, live: &[LiveWorker]) -> Vec<Finding> {
    let mut findings = Vec::new();
    for QueueInspection { name, ready, .. } in &found.queues {
        if *ready > 0 && !controls.of_queue(name).paused && is_unserved(name, live) {
            let jobs = counted(*ready, "ready job");
            let warning = WORKERS.warning(format!("no known worker serves `{name}`, which has {jobs}"));
            findings.push(warning.remedy(
                "start a worker for it; if its task was renamed, keep the old name until the queue is empty",
            ));
        }
    }
    findings
}

/// Warns if a schedule is active, but no process runs the scheduler.
fn schedules(found: &Inspection, is_any_active: bool) -> Finding {
    if !is_any_active {
        SCHEDULES.skipped("no schedule is active")
    } else if found.scheduler().is_some() {
        SCHEDULES.ok("a process is running them")
    } else {
        SCHEDULES
            .warning("no process is running them")
            .remedy("start your app's worker, or `esker schedule run`")
    }
}

#[cfg(test)]
mod tests {
    use super::{QueueInspection, queue_warnings};

    #[test]
    fn ci_09_a_wait_of_five_minutes_is_reported_with_its_likely_cause() {
        let remedy = |wait, running, is_paused| {
            let queue = QueueInspection {
                name: "mails".into(),
                ready: 1,
                scheduled: 0,
                running,
                dead: 0,
                oldest_ready_s: Some(wait),
            };
            queue_warnings(&queue, is_paused)
                .pop()
                .map(|finding| finding.remedy.unwrap())
        };
        assert_eq!(remedy(299, 0, false), None);
        assert!(remedy(300, 0, false).unwrap().contains("start a worker"));
        assert!(remedy(300, 1, false).unwrap().contains("add workers"));
        assert!(remedy(300, 0, true).unwrap().contains("paused"));
    }
}
