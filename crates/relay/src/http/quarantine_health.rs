//! The line of the health report about events that await deletion (RELAY-170).

use std::time::Duration;

use esker_events_api::{Error, quarantine::Case};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use super::{health::deadline, html::counted};
use crate::{
    finding::{Finding, Level},
    node::Node,
    services::{moderation::cases, retention::Timeline},
    settings::{CaseState, Cause, Settings},
};

/// The name of this check in the report.
const CHECK: &str = "quarantine";

/// Counting walks the whole quarantine, so a result is reused for this many times as long as it took.
const REUSE_FACTOR: u32 = 10;
const COUNT_TIMEOUT: Duration = Duration::from_secs(3);

/// The last finding, and the time until which it is reused.
#[derive(Default)]
pub(super) struct QuarantineCheck(Mutex<Option<(Instant, Finding)>>);

/// A case whose events will be deleted once their time in the quarantine is over.
struct PendingCase {
    number: i64,
    events: u64,
    /// The time at which its events were hidden.
    since: i64,
    /// The reason for a sudden removal, or `None` for a ban.
    cause: Option<Cause>,
}

impl QuarantineCheck {
    /// Returns the last finding if it is still fresh. Otherwise it counts the cases anew.
    pub(super) async fn finding(&self, node: &Node) -> Result<Finding, Error> {
        let began = Instant::now();
        let last = self.0.lock().clone();
        if let Some((_, finding)) = last.filter(|(until, _)| began < *until) {
            return Ok(finding);
        }

        let finding = match timeout(COUNT_TIMEOUT, cases(node)).await {
            Ok(cases) => describe(node, &cases?).await?,
            Err(_) => Level::Warning
                .of(
                    CHECK,
                    "the events that await deletion could not be counted in time",
                )
                .remedy("`esker changes` lists them"),
        };
        *self.0.lock() = Some((began + REUSE_FACTOR * began.elapsed(), finding.clone()));
        Ok(finding)
    }
}

/// The cases of bans and of sudden removals, the next to be deleted first.
fn pending(settings: &Settings, cases: &[Case]) -> Vec<PendingCase> {
    let stored = &settings.stored;
    // While the store has no free space, a ban hides its events without moving them into the quarantine. The history
    // has their counts.
    let unmoved = stored
        .deferred
        .keys()
        .filter_map(|number| Some((*number, stored.history.get(*number)?.events?)));
    let moved = cases
        .iter()
        .filter(|case| !stored.deferred.contains_key(&case.number));

    let mut pending = Vec::new();
    for (number, events) in moved.map(|case| (case.number, case.events)).chain(unmoved) {
        if let CaseState::Since(since) = settings.case_state(number) {
            let cause = stored.removals.get(&number).map(|removal| removal.cause);
            pending.push(PendingCase {
                number,
                events,
                since,
                cause,
            });
        }
    }
    pending.sort_by_key(|case| case.since);
    pending
}

/// Builds the finding for these cases. An operator has asked for each ban, so only sudden removals are a warning.
async fn describe(node: &Node, cases: &[Case]) -> Result<Finding, Error> {
    let (removals, bans): (Vec<_>, Vec<_>) = pending(&node.settings(), cases)
        .into_iter()
        .partition(|case| case.cause.is_some());

    let mut sentences = Vec::new();
    let mut total = 0;
    for (group, reason) in [(&removals, "removed suddenly"), (&bans, "hidden by bans")] {
        if let Some(first) = group.first() {
            let events: u64 = group.iter().map(|case| case.events).sum();
            let when = deadline(node, first.since).await?;
            let start = if group.len() > 1 { ", starting" } else { "" };
            sentences.push(format!(
                "{} {reason} will be deleted{start} {when}",
                counted(events, "event")
            ));
            total += events;
        }
    }

    sentences.extend(hidden_files(node).await?);

    let finding = match removals.first() {
        Some(first) => Level::Warning.of(CHECK, sentences.join("; ")).remedy(format!(
            "to get the removed events back, correct {}. If you meant it, `esker purge {}` deletes {} now; `esker changes` lists all removals",
            suspects(&removals),
            first.number,
            counted(first.events, "event"),
        )),
        None if sentences.is_empty() => Level::Ok.of(CHECK, "no event awaits deletion"),
        None => Level::Ok.of(CHECK, sentences.join("; ")),
    };
    Ok(finding.gauge(
        "esker_quarantined_events",
        "Events of bans and sudden removals that await deletion.",
        total,
    ))
}

/// The sentence about the files that bans have hidden, if any await deletion.
async fn hidden_files(node: &Node) -> Result<Option<String>, Error> {
    let settings = node.snapshot();
    let timeline = Timeline::read(node).await?;
    let bans = settings.stored.history.iter().filter(|made| made.files > 0);
    let held: Vec<_> = bans
        .filter_map(|made| match settings.case_state(made.number) {
            CaseState::Since(since) if timeline.elapsed(since) < settings.undo_seconds() => {
                Some((since, made.files))
            }
            _ => None,
        })
        .collect();

    let Some((first, _)) = held.iter().min() else {
        return Ok(None);
    };
    let files = counted(held.iter().map(|(_, files)| files).sum(), "file");
    let start = if held.len() > 1 { ", starting" } else { "" };
    Ok(Some(format!(
        "{files} hidden by bans will be deleted{start} {}",
        deadline(node, *first).await?
    )))
}

/// The settings that may have caused some removals.
fn suspects(removals: &[PendingCase]) -> String {
    let causes = removals.iter().filter_map(|case| case.cause);
    let mut names: Vec<_> = causes
        .map(|cause| match cause {
            Cause::Retention => "`[[retention]]` or its groups",
            Cause::Size => "`events.kept_bytes`",
            Cause::Expiry => "the clock",
        })
        .collect();
    names.sort_unstable();
    names.dedup();
    names.join(", and ")
}
