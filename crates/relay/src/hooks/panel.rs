//! Shows the hooks on the "Work" page of the operators' web console, and in the health report (RELAY-66).
//!
//! A *hook* turns matching events into jobs in a queue. A background service of the relay delivers those jobs, unless
//! the queue belongs to an app. A job is *dead* when it has failed permanently.

use esker_coord_runtime::{Controls, Inspection, QueueInspection};
use maud::{Markup, html};

use super::{Hook, HookTarget};
use crate::{
    finding::{Finding, Level},
    http::{
        Panel,
        console::{
            forms::list,
            work::{badge, counts, item},
        },
        html::counted,
    },
    services::status::{Health, Status},
};

struct HookSummary {
    name: String,
    queue: String,
    /// The name of the service that delivers its jobs, unless the app does that.
    service: Option<String>,
}

pub(crate) struct HookPanel(Vec<HookSummary>);

impl HookPanel {
    pub(crate) fn new(hooks: &[Hook]) -> Self {
        let summary = |hook: &Hook| HookSummary {
            name: hook.name.clone(),
            queue: hook.queue_name(),
            service: (!matches!(hook.target, HookTarget::Queue(_))).then(|| hook.service_name()),
        };
        Self(hooks.iter().map(summary).collect())
    }
}

impl Panel for HookPanel {
    /// Lists the hooks. It takes their services' statuses out of `statuses`, so that the page does not show them twice.
    fn card(&self, statuses: &mut Vec<Status>, inspection: &Inspection, controls: &Controls) -> Markup {
        let hook = |hook: &HookSummary| {
            let worker = statuses
                .iter()
                .position(|status| Some(&status.name) == hook.service.as_ref());
            let worker = worker.map(|index| statuses.remove(index));
            let queue = inspection.queues.iter().find(|queue| queue.name == hook.queue);
            hook_item(hook, worker, queue, controls.of_queue(&hook.queue).paused)
        };
        let hooks = list(self.0.iter().map(hook), "The configuration has no [[hook]].");
        html! { section.card { h2 { "Hooks" } (hooks) } }
    }

    /// Warns if a hook has dead jobs. Returns `None` if there are no hooks.
    fn health(&self, _: &mut Vec<Status>, inspection: &Inspection) -> Option<Finding> {
        self.0.first()?;
        let is_own = |queue: &&QueueInspection| self.0.iter().any(|hook| hook.queue == queue.name);
        let dead = inspection
            .queues
            .iter()
            .filter(is_own)
            .map(|queue| queue.dead)
            .sum();
        let finding = match dead {
            0 => Level::Ok.of("hooks", "no job is dead"),
            dead => Level::Warning
                .of("hooks", format!("they have {}", counted(dead, "dead job")))
                .remedy("the console's Work page shows the errors, and retries the jobs"),
        };
        Some(finding.gauge(
            "esker_hook_dead_jobs",
            "Jobs of hooks that have used up their attempts.",
            dead,
        ))
    }
}

/// Shows one hook. Its badge also warns about failed deliveries, which a running worker does not report.
fn hook_item(
    hook: &HookSummary,
    worker: Option<Status>,
    queue: Option<&QueueInspection>,
    is_paused: bool,
) -> Markup {
    let (health, text) = worker.map_or_else(
        || {
            (
                Health::Working,
                format!("fills the queue {} for your own workers", hook.queue),
            )
        },
        |status| (status.health, status.text),
    );

    // The first matching arm wins. A hook's job is scheduled for later only when it awaits a retry.
    let badge = match queue {
        _ if is_paused => html! { span.badge.warn { "paused" } },
        _ if health != Health::Working => badge(health),
        Some(queue) if queue.dead > 0 => html! { span.badge.bad { "has dead jobs" } },
        Some(queue) if queue.scheduled > 0 => html! { span.badge.warn { "retrying" } },
        Some(queue) if queue.oldest_ready_s > Some(60) => badge(Health::Lagging),
        _ => badge(health),
    };

    html! {
        (item(&hook.name, &badge, &text))
        @if let Some(queue) = queue {
            @let name: String = form_urlencoded::byte_serialize(queue.name.as_bytes()).collect();
            a.small href={ "?queue=" (name) @if queue.dead > 0 { "&state=dead" } } { (counts(queue)) }
        }
    }
}
