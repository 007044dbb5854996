//! SIGHUP: a running relay reloads its configuration. Settings that need a restart keep their values.
//!
//! A reload can change how open the relay is, and so replaces its mark ([`peers`]).

use std::net::SocketAddr;

use esker_relay::Reloader;

use super::{effective, peers, policies};
use crate::{
    config::{Config, Sources, is_reloaded},
    system::Hangups,
};

/// Starts a task that reloads the configuration at each SIGHUP, and that holds this relay's mark.
pub(super) fn on_hangup(
    at_start: Config,
    sources: Sources,
    relay: Reloader,
    address: SocketAddr,
) -> anyhow::Result<()> {
    let mut hangups = Hangups::listen()?;
    let mut mark = peers::mark(&at_start, address);
    warn_of_peers(&at_start);

    tokio::spawn(async move {
        let mut current = at_start.clone();
        while hangups.recv().await.is_some() {
            let new = match Config::load(&sources) {
                Ok(new) => new,
                Err(error) => {
                    tracing::error!(%error, "the new configuration is invalid; keeping the current one");
                    continue;
                }
            };

            let mut new_rules = policies::rules(&new);
            new_rules.configured = effective::values(&at_start, &new);
            if let Err(error) = relay.update(|rules| *rules = new_rules).await {
                let error = esker_coord::engine::with_sources(&error);
                tracing::error!(%error, "cannot apply the new configuration; keeping the current one");
                continue;
            }

            // The new mark must describe what is in force. A new `store` needs a restart, so the mark takes it from
            // `at_start`. The settings for readers and writers have just been applied, so it takes those from `new`.
            let mut announced = at_start.clone();
            announced.policy.readers = new.policy.readers;
            announced.policy.writers = new.policy.writers;
            announced
                .policy
                .allowed_authors
                .clone_from(&new.policy.allowed_authors);
            drop(std::mem::replace(&mut mark, peers::mark(&announced, address)));
            warn_of_peers(&announced);

            report(&at_start, &current, &new);
            current = new;
        }
    });
    Ok(())
}

/// Logs each other process that serves the same store, if one of the two relays makes public what the other keeps
/// private.
fn warn_of_peers(config: &Config) {
    for warning in peers::warnings(config) {
        tracing::warn!("{warning}");
    }
}

/// Logs the settings that this reload has changed, and those that still need a restart.
fn report(at_start: &Config, before: &Config, new: &Config) {
    let mut changed = before.differences(new);
    changed.retain(|name| is_reloaded(name));
    let mut needing_restart = at_start.differences(new);
    needing_restart.retain(|name| !is_reloaded(name));

    tracing::info!(changed = changed.join(", "), "the configuration was reloaded");
    if !needing_restart.is_empty() {
        tracing::warn!(
            unchanged = needing_restart.join(", "),
            "these changes need a restart"
        );
    }
}
