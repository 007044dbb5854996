//! The form for a queue's settings.

use std::time::Duration;

use esker_coord_runtime::{QueueSettings, SettingsChange};
use esker_db_api::parse_duration;
use maud::{Markup, html};

use crate::page::{Problem, Query};

/// Renders the form with the current settings. It posts the action `configure`, whose fields `read` parses.
pub(crate) fn form(queue: &str, settings: QueueSettings) -> Markup {
    let count = |label: &str, name: &str, value: Option<i64>| {
        html! { label { span { (label) } input type="number" min="1" name=(name) value=[value] placeholder="no limit"; } }
    };
    let time = |label: &str, name: &str, seconds: Option<i64>, default: &str| {
        html! { label { span { (label) } input name=(name) value=[seconds.map(in_one_unit)] placeholder=(default); } }
    };

    html! {
        details.card {
            summary { "Edit limits and retention" }
            form method="post" {
                input type="hidden" name="name" value=(queue);
                div.line {
                    (count("Jobs at a time", "concurrency", settings.concurrency))
                    (count("Starts in a period", "rate", settings.rate.map(|rate| rate.jobs)))
                    (time("Period", "period", settings.rate.map(|rate| rate.seconds), "1s"))
                }
                div.line {
                    (time("Keep done jobs for", "keep_done", settings.keep_done_s, "only results; try 7d"))
                    (time("Keep dead jobs for", "keep_dead", settings.keep_dead_s, "forever"))
                    (time("Keep the journal for", "keep_journal", settings.keep_journal_s, "forever"))
                }
                label.line { input type="checkbox" name="fair" value="on" checked[settings.fair]; "Tenants take turns" }
                button.main name="action" value="configure" { "Save" }
            }
        }
    }
}

/// The change that the form asks for. An empty field removes its limit.
pub(crate) fn read(form: &Query) -> Result<SettingsChange, Problem> {
    let count = |name| field(form, name, |text| text.parse().ok(), "a whole number");
    let time = |name| {
        field(
            form,
            name,
            |text| parse_duration(text, "s").ok(),
            "a duration such as 90s, 5m or 7d",
        )
    };

    let change = SettingsChange::new()
        .concurrency(count("concurrency")?)
        .fair(form.get("fair").is_some())
        .keep_done(time("keep_done")?)
        .keep_dead(time("keep_dead")?)
        .keep_journal(time("keep_journal")?);
    // A rate without a period is per second.
    let period = time("period")?.unwrap_or(Duration::from_secs(1));
    Ok(count("rate")?.map_or(change.no_rate(), |jobs| change.rate_per(jobs, period)))
}

/// Formats a duration in the largest unit that divides it, so that saving the form does not change it.
fn in_one_unit(seconds: i64) -> String {
    let units = [(86_400, 'd'), (3600, 'h'), (60, 'm')];
    let (length, unit) = units
        .into_iter()
        .find(|(length, _)| seconds % length == 0)
        .unwrap_or((1, 's'));
    format!("{}{unit}", seconds / length)
}

/// Returns `None` for an empty field, and an error for a missing or invalid one.
fn field<T>(
    form: &Query,
    name: &str,
    parse: fn(&str) -> Option<T>,
    expected: &str,
) -> Result<Option<T>, Problem> {
    let text = form
        .get(name)
        .ok_or_else(|| Problem::bad(format!("The form lacks `{name}`.")))?
        .trim();
    let wrong = || Problem::bad(format!("Nothing was changed: {text:?} is not {expected}."));
    (!text.is_empty())
        .then(|| parse(text).ok_or_else(wrong))
        .transpose()
}
