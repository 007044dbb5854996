//! SIGHUP: the relay loads its configuration again, as far as it can while it runs.

use esker_relay::Reloader;

use super::{effective, policies};
use crate::{
    config::{Config, Sources},
    system::Hangups,
};

/// The keys and tables that a running relay takes over. A name that ends with a dot stands for its whole section.
const RELOADED: [&str; 8] = [
    "relay.",
    "policy.",
    "moderation.",
    "members.",
    "rooms.",
    "group",
    "retention",
    "events.kept_bytes",
];

/// The exceptions, which the store, open connections or the list of policies depend on.
const FIXED: [&str; 7] = [
    "relay.url",
    "relay.other_urls",
    "policy.created_at_behind_secs",
    "policy.events_per_minute_per_ip",
    "policy.plugin",
    "policy.read_plugin",
    "policy.plugin_secs",
];

pub(super) fn is_reloaded(name: &str) -> bool {
    let is_meant = |known: &&str| *known == name || known.ends_with('.') && name.starts_with(*known);
    RELOADED.iter().any(is_meant) && !FIXED.contains(&name)
}

/// Begins to listen for the signal.
pub(super) fn on_hangup(started: Config, sources: Sources, relay: Reloader) -> anyhow::Result<()> {
    let mut hangups = Hangups::listen()?;
    tokio::spawn(async move {
        let mut current = started.clone();
        while hangups.recv().await.is_some() {
            let new = match Config::load(&sources) {
                Ok(new) => new,
                Err(error) => {
                    tracing::error!(%error, "the new configuration is invalid; keeping the current one");
                    continue;
                }
            };
            let mut configured = policies::rules(&new);
            configured.configured = effective::values(&started, &new);
            if let Err(error) = relay.update(|rules| *rules = configured).await {
                let error = esker_coord::engine::with_sources(&error);
                tracing::error!(%error, "cannot apply the new configuration; keeping the current one");
                continue;
            }
            report(&started, &current, &new);
            current = new;
        }
    });
    Ok(())
}

/// Logs what a reload has changed, and what still differs from the configuration that the relay started with.
fn report(started: &Config, before: &Config, new: &Config) {
    let (mut changed, mut fixed) = (before.differences(new), started.differences(new));
    changed.retain(|name| is_reloaded(name));
    fixed.retain(|name| !is_reloaded(name));
    tracing::info!(changed = changed.join(", "), "the configuration was reloaded");
    if !fixed.is_empty() {
        tracing::warn!(unchanged = fixed.join(", "), "these changes need a restart");
    }
}
