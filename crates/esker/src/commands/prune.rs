//! `esker prune`: removes the events that are too old, as a relay does by itself.

use esker_events_api::Clock;
use esker_relay::internal::Pruning;
use serde_json::json;

use super::serve::policies;
use crate::{
    context::Context,
    exit::Exit,
    output,
    store::{self, Access, Purpose},
};

/// Arguments of `prune`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Applies the [[retention]] rules and events.kept_bytes from the configuration. A running relay does this \
every hour.

Examples:
  esker prune --dry-run
  esker prune --dry-run --json -s events.kept_bytes=1000000000")]
pub(crate) struct Prune {
    /// Only report how many events would be removed
    #[arg(long)]
    dry_run: bool,
}

/// Runs the command.
pub(crate) async fn run(context: Context, Prune { dry_run }: Prune) -> anyhow::Result<Exit> {
    let config = &context.config;
    let access = if dry_run { Access::Read } else { Access::Change };
    let store = store::open(config, Purpose::Events, access).await?;
    let pruning = Pruning::new(policies::retention(config), policies::groups(config));
    let events = store.events();
    let removing = pruning.prune(&**events, Clock::system().now(), dry_run);
    let Some(mut removed) = context.unless_interrupted(removing).await? else {
        return Ok(Exit::Interrupted);
    };
    store.close().await;
    let by_size = removed.pop().unwrap_or_default();
    if context.json {
        output::line(json!({ "by_rule": removed, "by_size": by_size }))?;
        return Ok(Exit::Done);
    }
    let verb = if dry_run { "would be removed" } else { "removed" };
    let rules = config.retention.iter();
    for (rule, events) in rules.zip(&removed) {
        let days = match rule.days {
            None => "kept forever".to_owned(),
            Some(days) => format!("older than {days} days"),
        };
        let kinds = Some(&rule.kinds.text)
            .filter(|kinds| !kinds.is_empty())
            .map_or("all kinds".to_owned(), |kinds| format!("kinds {kinds}"));
        let group = rule
            .group
            .as_ref()
            .map(|group| format!(" from group {group}"))
            .unwrap_or_default();
        output::line(format_args!("{events} events {verb}: {kinds}{group}, {days}"))?;
    }
    if removed.is_empty() && config.events.kept_bytes.is_none() {
        output::line("the configuration keeps everything: it has no [[retention]] and no events.kept_bytes")?;
    }
    if config.events.kept_bytes.is_some() {
        output::line(format_args!(
            "{by_size} events {verb} because of events.kept_bytes"
        ))?;
    }
    Ok(Exit::Done)
}
