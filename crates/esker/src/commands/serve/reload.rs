//! SIGHUP: a running relay reloads its configuration. Keys that need a restart keep their values.

use std::net::SocketAddr;

use esker_relay::Reloader;

use super::{effective, peers, policies};
use crate::{
    config::{Config, Sources, is_reloaded},
    system::Hangups,
};

/// Starts a task that reloads the configuration at each signal. `started` is the configuration at the start.
///
/// The task also holds this relay's mark, which tells other processes how open the relay is ([`peers`]).
pub(super) fn on_hangup(
    started: Config,
    sources: Sources,
    relay: Reloader,
    address: SocketAddr,
) -> anyhow::Result<()> {
    let mut hangups = Hangups::listen()?;
    let mut mark = peers::mark(&started, address);
    warn_of_peers(&started);
    warn_of_wide_groups(&started);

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
            // The list of values in force, which the console shows.
            configured.configured = effective::values(&started, &new);
            if let Err(error) = relay.update(|rules| *rules = configured).await {
                let error = esker_coord::engine::with_sources(&error);
                tracing::error!(%error, "cannot apply the new configuration; keeping the current one");
                continue;
            }

            // Replace the mark, which names the store and says how open the relay is. A new `store` needs a restart,
            // so the mark takes it from `started`. The keys for readers and writers are already in force, so it takes
            // those from `new`.
            let mut effective = started.clone();
            effective.policy.readers = new.policy.readers;
            effective.policy.writers = new.policy.writers;
            effective
                .policy
                .allowed_authors
                .clone_from(&new.policy.allowed_authors);
            drop(std::mem::replace(&mut mark, peers::mark(&effective, address)));
            warn_of_peers(&effective);

            warn_of_wide_groups(&new);
            report(&started, &current, &new);
            current = new;
        }
    });
    Ok(())
}

/// Logs each group that lets everybody on a follow list read a closed relay or upload files.
fn warn_of_wide_groups(config: &Config) {
    for (warning, remedy) in config.wide_group_warnings() {
        tracing::warn!("{warning}; {remedy}");
    }
}

/// Logs each other process that serves the same store, if one of the two relays makes public what the other keeps
/// private.
fn warn_of_peers(config: &Config) {
    for warning in peers::warnings(config) {
        tracing::warn!("{warning}");
    }
}

/// Logs what a reload has changed, and what still differs from the configuration that the relay started with.
fn report(started: &Config, before: &Config, new: &Config) {
    let mut changed = before.differences(new);
    changed.retain(|name| is_reloaded(name));
    let mut fixed = started.differences(new);
    fixed.retain(|name| !is_reloaded(name));

    tracing::info!(changed = changed.join(", "), "the configuration was reloaded");
    if !fixed.is_empty() {
        tracing::warn!(unchanged = fixed.join(", "), "these changes need a restart");
    }
}
