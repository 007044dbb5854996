//! `esker prune`: removes the events that are too old, as a relay does by itself.

use esker_relay::internal::{Pruned, retention_warnings};
use serde_json::json;

use super::serve::policies;
use crate::{
    administration::{self, events},
    context::Context,
    exit::Exit,
    output,
    store::Access,
};

/// Arguments of `prune`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Applies the [[retention]] rules and events.kept_bytes from the configuration. A running relay does this \
every hour. Events that have just become too old are deleted. Others go into the quarantine, and come back if the \
relay's configuration keeps them again within moderation.undo_days; `esker purge` frees their space earlier.

Examples:
  esker prune --dry-run
  esker prune --dry-run --json -s events.kept_bytes=1000000000")]
pub(crate) struct Prune {
    /// Only report how many events would be removed
    #[arg(long)]
    dry_run: bool,
}

pub(crate) async fn run(context: Context, Prune { dry_run }: Prune) -> anyhow::Result<Exit> {
    let config = &context.config;
    for (found, remedy) in retention_warnings(&policies::retention(config)) {
        tracing::warn!("{found}; {remedy}");
    }

    let access = Access::read_if(dry_run);
    let (store, relay) = administration::open_for(config, access).await?;
    let pruning = relay.prune(dry_run);
    let Some(pruned) = context.unless_interrupted(Box::pin(pruning)).await? else {
        return Ok(Exit::Interrupted);
    };
    store.close().await;

    // `restored` counts the events that an earlier prune has hidden, and that the rules keep again.
    // `changes` has the numbers of the removals that went into the quarantine.
    let Pruned {
        by_rule: removed,
        by_size,
        restored,
        changes,
        ..
    } = pruned;
    if context.json {
        output::line(
            json!({ "by_rule": removed, "by_size": by_size, "restored": restored, "changes": changes }),
        )?;
        return Ok(Exit::Done);
    }

    if restored > 0 {
        output::line(format_args!(
            "{} restored, which the configuration keeps again",
            events(restored)
        ))?;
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
            .map_or_default(|group| format!(" from group {group}"));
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
