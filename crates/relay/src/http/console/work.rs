//! The page with the work behind the relay: services, slow queries, and the jobs, streams, locks and schedules of apps that
//! share the store. Only admins see what may contain the data of others (RELAY-32).

use std::sync::Arc;

use axum::{body::Bytes, extract::State};
use esker_coord_api::{
    DeadPage, Inspection, Job, Outbox, Queue, QueueInspection, QueueOptions, Result, Store,
};
use hyper::StatusCode;
use maud::{Markup, html};

use super::{
    parts::{Page, field, framed, hidden, list, see},
    session::SignedIn,
};
use crate::{
    http::{
        html::{self, ago, foreign, number},
        site::Site,
    },
    settings::Action,
    text::{duration, excerpt},
};

/// The failed jobs that are shown of a queue.
const FAILED: i64 = 20;

pub(super) async fn page(State(site): State<Arc<Site>>, SignedIn(by): SignedIn) -> Page {
    let (node, now) = (&site.node, site.node.clock.now());
    let is_admin = node.settings().may(by, Action::Inspect).is_ok();
    let inspection = node.coordination.inspect().await?;
    let mut queues = Vec::new();
    for queue in &inspection.queues {
        let failed = if is_admin && queue.dead > 0 {
            failed_jobs(&node.coordination, &queue.name).await?
        } else {
            html! {}
        };
        queues.push(html! { (counts(queue)) (failed) });
    }
    let services = site
        .services
        .list
        .iter()
        .map(|service| row(&service.name, &excerpt(&service.describe(), 400)));
    let slow = site.relay.slow_queries.past().into_iter().map(|slow| {
        row(
            &slow.filters,
            &format!("{} ms, {}", slow.worked.as_millis(), ago(now - slow.at)),
        )
    });
    let body = html! {
        @if is_admin {
            h2 { "Mirrors and other services" } (list(services))
            h2 { "Slow queries" } (list(slow))
        }
        h2 { "Queues" } (list(queues))
        @if is_admin { (others(&inspection, now)) } @else { p.small { "Only admins see more." } }
    };
    Ok(framed(node, "Work", &body))
}

fn row(name: &str, about: &str) -> Markup {
    html! { div.row { span { (foreign(name)) } span.small { (foreign(about)) } } }
}

fn counts(queue: &QueueInspection) -> Markup {
    let [ready, scheduled, running, dead] =
        [queue.ready, queue.scheduled, queue.running, queue.dead].map(number);
    row(
        &queue.name,
        &format!("{ready} ready, {scheduled} scheduled, {running} running, {dead} failed"),
    )
}

async fn failed_jobs(store: &Store, name: &str) -> Result<Markup> {
    let button = |job: &str, action: &str, label: &str| {
        html! {
            form method="post" action="/admin/jobs" {
                (hidden("queue", name)) (hidden("job", job)) button name="action" value=(action) { (label) }
            }
        }
    };
    let page = DeadPage {
        limit: FAILED,
        ..DeadPage::default()
    };
    let jobs = queue_of(store, name)?.dead_jobs(page).await?;
    Ok(html! {
        @for job in jobs {
            div.row { span.small { (foreign(&described(&job))) } (button(&job.id.to_string(), "retry", "Retry")) }
        }
        div.row { (button("", "retry", "Retry all")) (button("", "delete", "Delete all failed jobs")) }
    })
}

/// The queue that an inspection names, which may be that of an outbox.
fn queue_of(store: &Store, name: &str) -> Result<Queue> {
    match Outbox::of_queue_name(name) {
        Some(outbox) => Ok(store.outbox(outbox)?.queue().clone()),
        None => store.queue(name, QueueOptions::default()),
    }
}

fn described(job: &Job) -> String {
    let payload = String::from_utf8_lossy(job.payload.as_bytes());
    format!(
        "Job {}, {} of {} attempts: {}. {}",
        job.id,
        job.attempts,
        job.options.max_attempts,
        excerpt(job.last_error.as_deref().unwrap_or("no error message"), 300),
        excerpt(&payload, 200)
    )
}

/// The streams, locks and schedules.
fn others(inspection: &Inspection, now: i64) -> Markup {
    let streams = inspection.streams.iter().map(|stream| {
        let behind = stream.consumers.iter().map(|consumer| match consumer.lag {
            0 => format!("{} is up to date", consumer.name),
            lag => format!("{} is {} behind", consumer.name, number(lag.unsigned_abs())),
        });
        let parts: Vec<_> = [format!("latest offset {}", stream.last)]
            .into_iter()
            .chain(behind)
            .collect();
        row(&stream.name, &parts.join("; "))
    });
    let locks = inspection.locks.iter().map(|lock| {
        row(
            &lock.name,
            &format!(
                "held by {}, expires in {}",
                lock.owner,
                duration(lock.expires_in_s)
            ),
        )
    });
    let schedules = inspection.schedules.iter().map(|schedule| {
        let due = match schedule.next - now {
            ..=0 => "due".into(),
            seconds => format!("due in {}", duration(seconds)),
        };
        row(
            &schedule.name,
            &format!("{} into queue {}, {due}", schedule.spec, schedule.queue),
        )
    });
    html! {
        h2 { "Streams" } (list(streams))
        h2 { "Locks" } (list(locks))
        h2 { "Schedules" } (list(schedules))
    }
}

/// `POST /admin/jobs`: tries failed jobs again, or deletes them. Without an id, that means all of the queue.
pub(super) async fn change_jobs(State(site): State<Arc<Site>>, SignedIn(by): SignedIn, body: Bytes) -> Page {
    if site.node.settings().may(by, Action::Inspect).is_err() {
        return Ok(html::problem(
            StatusCode::FORBIDDEN,
            "Only relay admins may do this.",
        ));
    }
    let queue = queue_of(&site.node.coordination, &field(&body, "queue"))?;
    match (&*field(&body, "action"), &*field(&body, "job")) {
        ("retry", "") => drop(queue.redrive_all().await?),
        ("delete", "") => drop(queue.purge_dead().await?),
        ("retry", job) => drop(queue.redrive(job.parse().unwrap_or_default()).await?),
        _ => {
            return Ok(html::problem(
                StatusCode::BAD_REQUEST,
                "The form contains an unknown action.",
            ));
        }
    }
    Ok(see("/admin/work"))
}
