//! `esker queue configure`, `pause` and `resume`.

use esker_coord::{QueueSettings, Rate, SettingsChange, Store};
use serde_json::json;

use super::ensure_queue_exists;
use crate::output::{self, printable};

/// Arguments of `queue configure`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Settings that you do not name stay as they are. The queue need not exist yet.

Examples:
  esker queue configure mails
  esker queue configure mails --concurrency 20 --rate 100/1m
  esker queue configure mails --rate none")]
pub(super) struct Configure {
    /// The queue
    pub(super) queue: String,
    /// The most jobs that run at the same time, over all workers, or `none`
    #[arg(long, value_name = "N", value_parser = concurrency)]
    concurrency: Option<Limit<i64>>,
    /// The most jobs that start in a period, such as 100/1m, or `none`
    #[arg(long, value_name = "N/PERIOD", value_parser = rate)]
    rate: Option<Limit<Rate>>,
    /// Let serial keys take turns, so that one tenant's backlog does not hold up another
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    fair: Option<bool>,
    /// Let a job that may have killed its worker have its last attempt alone
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    isolate: Option<bool>,
}

/// A limit, or none.
#[derive(Debug, Clone, Copy)]
struct Limit<T>(Option<T>);

fn concurrency(text: &str) -> Result<Limit<i64>, &'static str> {
    let jobs = (text != "none").then(|| text.parse()).transpose();
    jobs.map(Limit).map_err(|_| "use a number, or `none`")
}

fn rate(text: &str) -> Result<Limit<Rate>, &'static str> {
    let read = || {
        let (jobs, period) = text.split_once('/')?;
        // `100/60` has seconds, and `100/m` one minute.
        let forms = [period.to_owned(), format!("{period}s"), format!("1{period}")];
        let period = forms
            .iter()
            .find_map(|form| humantime::parse_duration(form).ok())
            .filter(|period| period.subsec_nanos() == 0)?;
        Some(Rate::new(jobs.parse().ok()?, period.as_secs().try_into().ok()?))
    };
    let rate = (text != "none")
        .then(|| read().ok_or("use jobs per whole seconds, such as 100/1m or 5/s, or `none`"));
    rate.transpose().map(Limit)
}

impl Configure {
    pub(super) fn change(&self) -> SettingsChange {
        let mut change = SettingsChange::new();
        change = self
            .concurrency
            .map_or(change, |Limit(jobs)| change.concurrency(jobs));
        change = self.rate.map_or(change, |Limit(rate)| {
            rate.map_or(change.no_rate(), |rate| change.rate(rate.jobs, rate.seconds))
        });
        change = self.fair.map_or(change, |fair| change.fair(fair));
        self.isolate.map_or(change, |isolate| change.isolate(isolate))
    }
}

/// Changes the settings, and prints them.
pub(super) async fn change(
    store: &Store,
    name: &str,
    change: SettingsChange,
    json: bool,
) -> anyhow::Result<()> {
    let (queue, nothing) = (store.inspected_queue(name)?, SettingsChange::new());
    // A mistyped name must not look like a pause.
    if [nothing, nothing.paused(true), nothing.paused(false)].contains(&change) {
        ensure_queue_exists(store, name).await?;
    }
    let settings = if change == nothing {
        queue.settings().await?
    } else {
        queue.configure(change).await?
    };
    if json {
        output::line(json!(settings))?;
    } else if settings == QueueSettings::default() {
        output::line(format_args!("{}: no limits", printable(name)))?;
    } else {
        output::line(format_args!("{}: {settings}", printable(name)))?;
    }
    Ok(())
}
