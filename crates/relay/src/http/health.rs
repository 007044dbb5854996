//! The health report, which the console, `esker doctor` and the metrics share (RELAY-107).

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use axum::{
    extract::{Extension, State},
    response::Response,
};
use esker_coord_runtime::inspect_without_streams;
use esker_events_api::{Clock, Error, EventStore};
use esker_support::format::time;
use hyper::StatusCode;
use parking_lot::Mutex;
use tokio::{
    task::spawn_blocking,
    time::{Instant, timeout},
};

use super::{
    cached::Cached,
    html::counted,
    quarantine_health::QuarantineCheck,
    response::{plain, with_type},
    site::{Peer, Site},
};
use crate::{
    finding::{Finding, Level},
    node::Node,
    services::{ServiceError, leader::leader, retention::Timeline, status},
    text::duration,
    warning::Warning,
};

/// The time after which a store that does not answer counts as failing.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The seconds for which a failed insert is reported, unless a later event is stored.
const FAILURE_SHOWN: i64 = 300;

/// The smallest jump of the clock that is reported, in seconds.
const CLOCK_JUMP_MIN: i64 = 60;

/// The time for which a jump of the clock is reported.
const CLOCK_JUMP_SHOWN: Duration = Duration::from_hours(1);

/// The remedy for a problem whose cause only the log can tell.
const READ_LOG: &str = "the relay's log names the cause";

/// The state that the health checks keep between requests.
#[derive(Default)]
pub(crate) struct Health {
    /// The result of the last check whether the store is writable.
    write_failure: Cached<Option<WriteFailure>>,
    /// Limits how often a failure to write is logged.
    write_warning: Warning,
    report: Cached<Vec<Finding>>,
    /// The check of the events that bans and removals have hidden, and that await deletion.
    quarantine: QuarantineCheck,
    /// When the last report was made, and what the wall clock said then.
    clock: Mutex<Option<(Instant, i64)>>,
    /// When the wall clock last jumped, and by how many seconds.
    jump: Mutex<Option<(Instant, i64)>>,
}

/// The reason why no event can be stored.
#[derive(Debug, Default, Clone, Copy)]
pub(super) enum WriteFailure {
    Full,
    #[default]
    Other,
}

impl Health {
    /// Returns the reason why the store takes no events, if there is one. The result is cached for a second.
    pub(super) async fn write_failure(&self, store: &dyn EventStore) -> Option<WriteFailure> {
        let ask = async {
            match timeout(TIMEOUT, store.check_writable()).await {
                Ok(Ok(())) => None,
                Ok(Err(Error::DiskFull)) => Some(WriteFailure::Full),
                Ok(Err(error)) => Some(self.log_write_failure(&error.to_string())),
                Err(_) => Some(self.log_write_failure("the store has not answered in time")),
            }
        };
        self.write_failure.get(|_| ask).await
    }

    fn log_write_failure(&self, error: &str) -> WriteFailure {
        if self.write_warning.is_due(std::time::Instant::now()) {
            tracing::warn!(error, "no event can be stored");
        }
        WriteFailure::Other
    }

    /// Checks that the store is writable, and that the last insert has not failed.
    async fn writes(&self, node: &Node) -> Finding {
        let failed_at = node.counters.failed_at.load(Relaxed);
        let problem = |found| Level::Problem.of("writes", found);
        match self.write_failure(&*node.store).await {
            Some(WriteFailure::Full) => problem("no event can be stored, because the store is full").remedy(
                "enlarge the disk or `sqlite.max_bytes`, or free space with `esker purge` and `esker prune`",
            ),
            Some(WriteFailure::Other) => problem("no event can be stored").remedy(READ_LOG),
            None if failed_at != 0 && Clock::system().now() - failed_at < FAILURE_SHOWN => {
                problem("the last event could not be stored").remedy(READ_LOG)
            }
            None => Level::Ok.of("writes", "events can be stored"),
        }
    }

    /// Records `now` as the latest reading of the wall clock. Returns the seconds by which that clock has jumped within
    /// the last hour, or 0. A jump back is negative.
    fn jump(&self, now: i64) -> i64 {
        let before = self.clock.lock().replace((Instant::now(), now));
        // A jump is the difference between how far the wall clock and the monotonic clock have moved.
        let moved = before.map_or(0, |(at, then)| now - then - at.elapsed().as_secs().cast_signed());

        let mut jump = self.jump.lock();
        if moved.abs() >= CLOCK_JUMP_MIN {
            *jump = Some((Instant::now(), moved));
        }
        jump.filter(|(at, _)| at.elapsed() < CLOCK_JUMP_SHOWN)
            .map_or(0, |(_, moved)| moved)
    }

    /// Warns if the clock has jumped, or is behind the last time that the relay has stored.
    async fn clock(&self, node: &Node) -> Result<Finding, Error> {
        // `stored.now` is the time at which the relay last recorded that it was running.
        let stored: Timeline = node.blob(Timeline::BLOB).await?.unwrap_or_default();
        let now = node.clock.now();
        let found = match (self.jump(now), stored.now - now) {
            (_, behind @ CLOCK_JUMP_MIN..) => format!(
                "it is {} behind the last time at which the relay ran",
                duration(behind)
            ),
            (0, _) => return Ok(Level::Ok.of("clock", "it has not jumped")),
            (jump, _) => format!(
                "it has jumped {} {}",
                duration(jump.abs()),
                if jump < 0 { "back" } else { "ahead" }
            ),
        };

        Ok(Level::Warning
            .of("clock", found)
            .remedy("if it is wrong now, run `sudo timedatectl set-ntp true` on each node"))
    }
}

/// Runs all checks side by side. The report is cached for a second.
pub(super) async fn report(site: &Site) -> Vec<Finding> {
    let ask = async {
        // If the probes panic or time out, the report omits them.
        let checks = site.features.probes.clone();
        let running = spawn_blocking(move || checks.iter().map(|probe| probe()).collect::<Vec<_>>());
        let (writes, probed, stored) = tokio::join!(
            site.health.writes(&site.node),
            timeout(TIMEOUT, running),
            timeout(TIMEOUT, store_findings(site))
        );

        let unread = || {
            vec![
                Level::Problem
                    .of("reads", "the store cannot be read")
                    .remedy(READ_LOG),
            ]
        };
        let mut findings = vec![writes];
        findings.extend(probed.into_iter().flatten().flatten());
        findings.extend(stored.ok().and_then(Result::ok).unwrap_or_else(unread));
        findings
    };
    site.health.report.get(|_| ask).await
}

/// The checks that read the store.
async fn store_findings(site: &Site) -> Result<Vec<Finding>, ServiceError> {
    let node = &site.node;
    let inspection = inspect_without_streams(&node.coordination).await?;
    let mut statuses = site.services.statuses(node, leader(&inspection)).await?;

    let mut findings = vec![
        match leader(&inspection) {
            Some(_) => Level::Ok.of("leader", "a node leads"),
            None => Level::Problem
                .of("leader", "no node leads, so bans, retention and mirrors wait")
                .remedy(READ_LOG),
        },
        site.health.clock(node).await?,
        damage(node).await?,
        site.health.quarantine.finding(node).await?,
    ];
    for part in &node.extensions.parts {
        findings.extend(part.findings(node).await?);
    }

    // Each panel takes its services out of `statuses`. The last finding covers the remaining ones.
    let panels = site.features.panels.iter();
    findings.extend(panels.filter_map(|panel| panel.health(&mut statuses, &inspection)));
    statuses.retain(|status| status.health == status::Health::Failing);
    let names: Vec<_> = statuses.iter().map(|status| &*status.name).collect();
    findings.push(match &*names.join(", ") {
        "" => Level::Ok.of("services", "none is failing"),
        names => Level::Problem
            .of("services", format!("these are failing: {names}"))
            .remedy(READ_LOG),
    });
    Ok(findings)
}

/// Says when events that were hidden at `since` will be deleted, if the relay keeps running.
pub(crate) async fn deadline(node: &Node, since: i64) -> Result<String, Error> {
    let timeline = Timeline::read(node).await?;
    let left = node.settings().undo_seconds() - timeline.elapsed(since);
    Ok(if left > 0 {
        format!("in {} ({} UTC)", duration(left), time(timeline.now + left))
    } else {
        "within minutes".to_owned()
    })
}

/// Reports the corrupt events and records that this node has come across.
async fn damage(node: &Node) -> Result<Finding, Error> {
    let events = node.damaged_events().await?.len() as u64;
    let problem = |found: &str| Level::Problem.of("damage", found).remedy("run `esker check`");
    // An unreadable record of the settings or the rooms may have revoked access, so the relay denies that access.
    let finding = if node.extensions.parts.iter().any(|part| part.is_damaged(node)) {
        problem("a damaged record closes the relay or some of its rooms")
    } else if events > 0 {
        problem(&format!("this node skips {}", counted(events, "damaged event")))
    } else {
        Level::Ok.of("damage", "this node has found no damaged data")
    };
    Ok(finding.gauge(
        "esker_damaged_events",
        "Damaged events that this node has skipped.",
        events,
    ))
}

/// `/admin/health`: the report as JSON, for the relay's own network.
pub(super) async fn page(State(site): State<Arc<Site>>, Extension(peer): Extension<Peer>) -> Response {
    if !peer.is_inside {
        return plain(
            StatusCode::FORBIDDEN,
            "this relay reports its health only to its own network\n",
        );
    }
    let checks = serde_json::json!({ "checks": report(&site).await });
    with_type(checks.to_string().into(), "application/json")
}
