//! SIGHUP: the relay loads its configuration again, as far as it can while it runs.

use esker_relay::{Reloaded, Reloader};
use tokio::signal::unix::{SignalKind, signal};

use super::policies;
use crate::config::{Config, Sources};

/// The keys and tables that a running relay takes over. A name that ends with a dot stands for its whole section.
const RELOADED: [&str; 7] = [
    "relay.",
    "group",
    "policy.allowed_authors",
    "policy.denied_authors",
    "policy.allowed_kinds",
    "policy.denied_kinds",
    "policy.writers",
];

/// The exceptions, which the store or open connections depend on.
const FIXED: [&str; 2] = ["relay.url", "relay.other_urls"];

fn is_reloaded(name: &str) -> bool {
    let is_meant = |known: &&str| *known == name || known.ends_with('.') && name.starts_with(*known);
    RELOADED.iter().any(is_meant) && !FIXED.contains(&name)
}

/// Begins to listen for the signal.
pub(super) fn on_hangup(mut config: Config, sources: Sources, relay: Reloader) -> anyhow::Result<()> {
    let mut hangups = signal(SignalKind::hangup())?;
    tokio::spawn(async move {
        while hangups.recv().await.is_some() {
            match Config::load(&sources) {
                Ok(new) => {
                    reload(&config, &new, &relay);
                    config = new;
                }
                Err(error) => {
                    tracing::error!(%error, "the new configuration is invalid; keeping the current one");
                }
            }
        }
    });
    Ok(())
}

fn reload(old: &Config, new: &Config, relay: &Reloader) {
    let (changed, fixed): (Vec<_>, Vec<_>) = old
        .differences(new)
        .into_iter()
        .partition(|name| is_reloaded(name));
    relay.reload(Reloaded {
        info: new.info(),
        lists: policies::lists(new),
        groups: policies::groups(new),
        operators: new.authors("relay.operators"),
    });
    tracing::info!(changed = changed.join(", "), "the configuration was reloaded");
    if !fixed.is_empty() {
        tracing::warn!(unchanged = fixed.join(", "), "these changes need a restart");
    }
}
