//! The first page: queues, schedules, streams and locks.

use esker_coord_api::{Controls, Inspection, Phase, QueueInspection, QueueSettings, Store};
use maud::{Markup, html};

use crate::page::{Problem, View, button, duration, link, queue_name, table, time};

/// The first page.
pub async fn show(store: &Store, found: &Inspection) -> Result<View, Problem> {
    let controls = store.controls().await?;
    let body = html! {
        h2 { "Queues" } (queues(found, &controls))
        h2 { "Schedules" } (schedules(found, &controls))
        h2 { "Streams" } (streams(found))
        h2 { "Locks" } (locks(found))
    };
    Ok(View::new("Overview", body))
}

/// The number of a queue's jobs in each phase.
pub(crate) fn counts(queue: &QueueInspection) -> [(Phase, u64); 4] {
    [
        (Phase::Ready, queue.ready),
        (Phase::Scheduled, queue.scheduled),
        (Phase::Running, queue.running),
        (Phase::Dead, queue.dead),
    ]
}

pub(crate) fn pause_button(queue: &str, settings: QueueSettings) -> Markup {
    if settings.paused {
        button("Resume", "resume", queue, None)
    } else {
        button("Pause", "pause", queue, None)
    }
}

fn queues(found: &Inspection, controls: &Controls) -> Markup {
    let rows = html! {
        @for queue in &found.queues {
            @let settings = controls.of_queue(&queue.name);
            tr {
                td { a href=(link(&queue.name, &[])) { (queue_name(&queue.name)) } }
                @for (phase, count) in counts(queue) {
                    td.number.alarm[phase == Phase::Dead && count > 0] { a href=(link(&queue.name, &[("state", &phase.as_str())])) { (count) } }
                }
                td.number { (queue.oldest_ready_s.map(duration).unwrap_or_default()) }
                td.alarm[settings.paused] { (settings) }
                td { (pause_button(&queue.name, settings)) }
            }
        }
    };
    table(
        &[
            "Queue",
            "#Ready",
            "#Scheduled",
            "#Running",
            "#Dead",
            "#Oldest ready",
            "Settings",
            "",
        ],
        &rows,
        "No queues.",
    )
}

fn schedules(found: &Inspection, controls: &Controls) -> Markup {
    let rows = html! {
        @for schedule in &found.schedules {
            tr {
                td { (schedule.name) }
                td { code { (schedule.spec) } }
                td { (queue_name(&schedule.queue)) }
                @if controls.paused_schedules.contains(&schedule.name) {
                    td.alarm { "paused" }
                    td { (button("Resume", "resume_schedule", &schedule.name, None)) }
                } @else {
                    td { (time(schedule.next)) }
                    td { (button("Pause", "pause_schedule", &schedule.name, None)) }
                }
            }
        }
    };
    html! {
        (table(&["Schedule", "When", "Queue", "Next", ""], &rows, "No schedules."))
        @if !found.schedules.is_empty() && found.scheduler().is_none() { p.alarm { "No process is running these schedules." } }
    }
}

fn streams(found: &Inspection) -> Markup {
    let rows = html! {
        @for stream in &found.streams {
            @let offsets = html! {
                td { (stream.name) }
                td.number { @if let Some(first) = stream.first { (first) } }
                td.number { (stream.last) }
            };
            @if stream.consumers.is_empty() { tr { (offsets) td colspan="3" {} } }
            @for consumer in &stream.consumers {
                tr {
                    (offsets)
                    td { (consumer.name) }
                    td.number { (consumer.offset) }
                    td.number {
                        (consumer.lag)
                        @if let missed @ 1.. = stream.missed(consumer) { span.alarm { " (" (missed) " trimmed)" } }
                    }
                }
            }
        }
    };
    table(
        &["Stream", "#First", "#Last", "Consumer", "#Offset", "#Lag"],
        &rows,
        "No streams.",
    )
}

fn locks(found: &Inspection) -> Markup {
    let rows = html! {
        @for lock in &found.locks {
            tr { td { (lock.name) } td { (lock.owner) } td.number { (lock.fence) } td.number { (duration(lock.expires_in_s)) } }
        }
    };
    table(
        &["Lock", "Owner", "#Fence", "#Expires in"],
        &rows,
        "No locks are held.",
    )
}
