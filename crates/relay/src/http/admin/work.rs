//! The page with the work behind the relay: mirrors, slow queries, and the jobs, streams, locks and schedules of apps that share the store.

use std::{collections::HashMap, fmt::Write, sync::Arc};

use axum::{body::Bytes, extract::State, response::Response};
use esker_coord_api::{DeadPage, Inspection, Job, Outbox, Queue, QueueInspection, QueueOptions, Result};
use esker_events_sync::{Direction, MirrorState};
use hyper::StatusCode;

use super::{
    failed, framed,
    session::{Operator, see},
};
use crate::{
    http::html::{self, Text, ago, number},
    relay::Relay,
    text::{duration, excerpt},
};

/// The failed jobs that are shown of a queue.
const FAILED: i64 = 20;

pub(super) async fn page(State(relay): State<Arc<Relay>>, Operator(by): Operator) -> Response {
    let is_admin = relay.administration.is_admin(&by);
    match body(&relay, is_admin).await {
        Ok(body) => framed(&relay, "Work", &body),
        Err(error) => failed(&error),
    }
}

async fn body(relay: &Relay, is_admin: bool) -> Result<String> {
    let now = relay.clock.now();
    let mirrors = relay.mirrors.iter().enumerate().map(|(index, mirror)| {
        let direction = match mirror.direction {
            Direction::Down => "downloads events",
            Direction::Up => "uploads events",
            Direction::Both => "downloads and uploads events",
        };
        let state = match relay.mirror_states.get(index) {
            None => "runs on the leader node, which shows its state".into(),
            Some(MirrorState::Comparing) => "catching up".into(),
            Some(MirrorState::UpToDate) => "up to date".into(),
            Some(MirrorState::OnlyNew(reason)) => format!("older events are not mirrored: {reason}"),
            Some(MirrorState::Interrupted(error)) => format!("interrupted: {error}"),
        };
        row(&mirror.url, &format!("{direction}; {}", excerpt(&state, 300)))
    });
    let mut html = section("Mirrors", mirrors);
    let slow = relay.slow_queries.past().into_iter().map(|slow| {
        let took = format!("{} ms, {}", slow.worked.as_millis(), ago(now - slow.at));
        row(&slow.filters, &took)
    });
    html.push_str(&section("Slow queries", slow));
    let inspection = relay.coordination.inspect().await?;
    let mut queues = Vec::new();
    for queue in &inspection.queues {
        queues.push(queue_with_failed_jobs(relay, queue, is_admin).await?);
    }
    html.push_str(&section("Queues", queues));
    html.push_str(&others(&inspection, now));
    Ok(html)
}

fn section(heading: &str, rows: impl IntoIterator<Item = String>) -> String {
    let rows: String = rows.into_iter().collect();
    match &*rows {
        "" => format!("<h2>{heading}</h2><p>None.</p>"),
        rows => format!("<h2>{heading}</h2><ul class=list>{rows}</ul>"),
    }
}

fn row(name: &str, about: &str) -> String {
    format!(
        "<li class=row><span>{}</span><span class=small>{}</span></li>",
        Text(name),
        Text(about)
    )
}

async fn queue_with_failed_jobs(relay: &Relay, queue: &QueueInspection, is_admin: bool) -> Result<String> {
    let name = &queue.name;
    let buttons = |job: &str, labels: &[(&str, &str)]| {
        let buttons = labels.iter().filter(|_| is_admin).map(|(action, label)| {
            format!(
                "<form method=post action=/admin/jobs><input type=hidden name=queue value=\"{}\">\
                 <input type=hidden name=job value={job}><button name=action value={action}>{label}</button></form>",
                Text(name)
            )
        });
        buttons.collect::<String>()
    };
    let mut html = format!(
        "<li><div class=row><span>{}</span>\
         <span class=small>{} ready, {} scheduled, {} running, {} failed</span></div>",
        Text(name),
        number(queue.ready),
        number(queue.scheduled),
        number(queue.running),
        number(queue.dead)
    );
    if queue.dead > 0 {
        let page = DeadPage {
            limit: FAILED,
            ..DeadPage::default()
        };
        for job in queue_of(relay, name)?.dead_jobs(page).await? {
            let id = job.id.to_string();
            let _ = write!(
                html,
                "<div class=row><span class=small>{}</span>{}</div>",
                Text(&described(&job)),
                buttons(&id, &[("retry", "Retry")])
            );
        }
        let all = [("retry", "Retry all"), ("delete", "Delete all failed jobs")];
        let _ = write!(html, "<div class=row>{}</div>", buttons("\"\"", &all));
    }
    Ok(html + "</li>")
}

/// The queue that an inspection names, which may be that of an outbox.
fn queue_of(relay: &Relay, name: &str) -> Result<Queue> {
    match Outbox::of_queue_name(name) {
        Some(outbox) => Ok(relay.coordination.outbox(outbox)?.queue().clone()),
        None => relay.coordination.queue(name, QueueOptions::default()),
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
fn others(inspection: &Inspection, now: i64) -> String {
    let streams = inspection.streams.iter().map(|stream| {
        let consumers = stream.consumers.iter();
        let behind = consumers.map(|consumer| match consumer.lag {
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
        let about = format!(
            "held by {}, expires in {}",
            lock.owner,
            duration(lock.expires_in_s)
        );
        row(&lock.name, &about)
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
    section("Streams", streams) + &section("Locks", locks) + &section("Schedules", schedules)
}

/// `POST /admin/jobs`: tries failed jobs again, or deletes them. Without an id, that means all of the queue.
pub(super) async fn change_jobs(
    State(relay): State<Arc<Relay>>,
    Operator(by): Operator,
    body: Bytes,
) -> Response {
    if !relay.administration.is_admin(&by) {
        return html::problem(StatusCode::FORBIDDEN, "Only relay admins may do this.");
    }
    let fields: HashMap<String, String> = form_urlencoded::parse(&body).into_owned().collect();
    let field = |name| fields.get(name).map_or("", String::as_str);
    let changed = async {
        let queue = queue_of(&relay, field("queue"))?;
        match (field("action"), field("job")) {
            ("retry", "") => queue.redrive_all().await,
            ("delete", "") => queue.purge_dead().await,
            ("retry", job) => queue
                .redrive(job.parse().unwrap_or_default())
                .await
                .map(u64::from),
            _ => Ok(0),
        }
    };
    match changed.await {
        Ok(_) => see("/admin/work"),
        Err(error) => failed(&error),
    }
}
