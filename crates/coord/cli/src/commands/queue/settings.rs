//! `esker queue configure`, `pause` and `resume`, which show or change the stored settings that bind a queue's workers.

use std::time::Duration;

use esker_coord::{QueueSettings, Rate, SettingsChange, Store};
use esker_coord_runtime::override_warnings;
use esker_db_api::parse_duration;
use serde_json::json;

use super::ensure_queue_exists;
use crate::{
    context::Context,
    exit::Usage,
    output::{self, printable},
};

/// Arguments of `queue configure`.
#[derive(Debug, clap::Args)]
#[command(override_usage = "esker queue configure [OPTIONS] <QUEUE>")]
#[command(after_help = "\
Settings that you do not name stay as they are. The queue need not exist yet.

Examples:
  esker queue configure mails
  esker queue configure mails --concurrency 20 --rate 100/1m
  esker queue configure mails --rate none
  esker queue configure mails --keep-done 7d --keep-dead 30d")]
pub(super) struct Configure {
    /// The queue
    queue: Option<String>,
    /// The most jobs that run at the same time, over all workers, or `none`
    #[arg(long, value_name = "N", value_parser = concurrency)]
    concurrency: Option<OptionalLimit<i64>>,
    /// The most jobs that start in a period, such as 100/1m, or `none`
    #[arg(long, value_name = "N/PERIOD", value_parser = rate)]
    rate: Option<OptionalLimit<Rate>>,
    /// Let tenants and serial keys take turns, so that one's backlog does not hold up another [possible values: true, false]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    fair: Option<String>,
    /// Let a job that may have killed its worker have its last attempt alone [possible values: true, false]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    isolate: Option<String>,
    /// How long to keep done jobs; with `none`, only results and workflows are kept, for a day
    #[arg(long, value_name = "DURATION", value_parser = retention("none"))]
    keep_done: Option<OptionalLimit<Duration>>,
    /// The time after which workers delete dead jobs, or `forever`
    #[arg(long, value_name = "DURATION", value_parser = retention("forever"))]
    keep_dead: Option<OptionalLimit<Duration>>,
    /// The time after which workers trim the journal, or `forever`
    #[arg(long, value_name = "DURATION", value_parser = retention("forever"))]
    keep_journal: Option<OptionalLimit<Duration>>,
}

/// The value of a flag that sets a limit, or removes it with a word such as `none`.
#[derive(Debug, Clone, Copy)]
struct OptionalLimit<T>(Option<T>);

fn concurrency(text: &str) -> Result<OptionalLimit<i64>, &'static str> {
    let jobs = (text != "none").then(|| text.parse()).transpose();
    jobs.map(OptionalLimit).map_err(|_| "use a number, or `none`")
}

/// Returns a parser for a duration in seconds. The word `default`, such as `forever`, removes the setting.
fn retention(default: &'static str) -> impl Fn(&str) -> Result<OptionalLimit<Duration>, String> + Clone {
    move |text| {
        let time = (text != default).then(|| parse_duration(text, "s")).transpose();
        time.map(OptionalLimit)
            .map_err(|_| format!("use a duration such as 7d, or `{default}`"))
    }
}

fn rate(text: &str) -> Result<OptionalLimit<Rate>, &'static str> {
    let read = || {
        let (jobs, period) = text.split_once('/')?;
        // The period may lack its unit or its number: `100/60` means 60 seconds, and `100/m` one minute.
        let forms = [period.to_owned(), format!("{period}s"), format!("1{period}")];
        let period = forms
            .iter()
            .find_map(|form| parse_duration(form, "s").ok())
            .filter(|period| period.subsec_nanos() == 0)?;
        Some(Rate::new(jobs.parse().ok()?, period.as_secs().try_into().ok()?))
    };

    let rate = (text != "none")
        .then(|| read().ok_or("use jobs per whole seconds, such as 100/1m or 5/s, or `none`"));
    rate.transpose().map(OptionalLimit)
}

impl Configure {
    /// The queue, and the change of its settings.
    pub(super) fn read(self) -> Result<(String, SettingsChange), Usage> {
        let mut queue = self.queue;

        // In `--fair QUEUE`, the parser takes the queue for the optional value.
        let mut switch = |flag: &str, word: String| match word.parse::<bool>() {
            Ok(value) => Ok(value),
            Err(_) if queue.is_none() => {
                queue = Some(word);
                Ok(true)
            }
            Err(_) => Err(Usage(format!(
                "{flag} takes `true` or `false`, not `{}`",
                printable(&word)
            ))),
        };

        let mut change = SettingsChange::new();
        change = self
            .concurrency
            .map_or(change, |OptionalLimit(jobs)| change.concurrency(jobs));
        change = self.rate.map_or(change, |OptionalLimit(rate)| {
            rate.map_or(change.no_rate(), |rate| {
                change.rate_per(rate.jobs, Duration::from_secs(rate.seconds.unsigned_abs()))
            })
        });
        change = self
            .keep_done
            .map_or(change, |OptionalLimit(time)| change.keep_done(time));
        change = self
            .keep_dead
            .map_or(change, |OptionalLimit(time)| change.keep_dead(time));
        change = self
            .keep_journal
            .map_or(change, |OptionalLimit(time)| change.keep_journal(time));

        if let Some(word) = self.fair {
            change = change.fair(switch("--fair", word)?);
        }
        if let Some(word) = self.isolate {
            change = change.isolate(switch("--isolate", word)?);
        }

        let missing = || Usage("the queue is missing; run `esker queue configure QUEUE`".into());
        Ok((queue.ok_or_else(missing)?, change))
    }
}

/// Changes the settings, and prints them.
pub(super) async fn change(
    store: &Store,
    name: &str,
    change: SettingsChange,
    context: &Context,
) -> anyhow::Result<()> {
    let queue = store.inspected_queue(name)?;
    let nothing = SettingsChange::new();

    // Only new limits may name a queue that does not exist yet. A pause with a typo must not seem to succeed. A queue
    // that the relay's configuration names counts as existing, even before its first job.
    if [nothing, nothing.paused(true), nothing.paused(false)].contains(&change)
        && !context.relay.as_ref().is_some_and(|relay| relay.has_queue(name))
    {
        ensure_queue_exists(store, name).await?;
    }

    let settings = if change == nothing {
        queue.settings().await?
    } else {
        queue.configure(change).await?
    };

    if context.json {
        output::line(json!(settings))?;
    } else if settings == QueueSettings::default() {
        output::line(format_args!("{}: no limits", printable(name)))?;
    } else {
        output::line(format_args!("{}: {settings}", printable(name)))?;
    }

    // Warn of each setting that a worker will reset to its app's declared value when it starts.
    for warning in override_warnings(&queue).await? {
        eprintln!("warning: {warning}");
    }
    Ok(())
}
