//! SIGHUP: a running relay reloads its configuration. Settings that need a restart keep their values.
//!
//! A store is only as private as the most open relay that serves it. So each relay holds a *mark*, a name that other
//! processes on the machine can see until it is dropped. The mark names the store, and says how open the relay is to
//! strangers. *Peers* are the other processes that serve the same store. A reload can change how open the relay is, and
//! so replaces the mark.

use std::net::SocketAddr;

use esker_relay::Reloader;

use super::{effective, peers, policies};
use crate::{
    config::{Config, Sources, is_reloaded},
    system::Hangups,
};

/// Starts a task that reloads the configuration at each SIGHUP, and that holds this relay's mark ([`peers`]).
///
/// `started` is the configuration at the start, and `sources` says where to read it again. `address` is the relay's
/// listening address.
pub(super) fn on_hangup(
    started: Config,
    sources: Sources,
    relay: Reloader,
    address: SocketAddr,
) -> anyhow::Result<()> {
    let mut hangups = Hangups::listen()?;
    let mut mark = peers::mark(&started, address);
    warn_of_peers(&started);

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

            let mut new_rules = policies::rules(&new);
            // The list of values in force, which the console shows.
            new_rules.configured = effective::values(&started, &new);
            if let Err(error) = relay.update(|rules| *rules = new_rules).await {
                let error = esker_coord::engine::with_sources(&error);
                tracing::error!(%error, "cannot apply the new configuration; keeping the current one");
                continue;
            }

            // The new mark must describe what is in force. A new `store` needs a restart, so the mark takes it from
            // `started`. The settings for readers and writers have just been applied, so it takes those from `new`.
            let mut announced = started.clone();
            announced.policy.readers = new.policy.readers;
            announced.policy.writers = new.policy.writers;
            announced
                .policy
                .allowed_authors
                .clone_from(&new.policy.allowed_authors);
            drop(std::mem::replace(&mut mark, peers::mark(&announced, address)));
            warn_of_peers(&announced);

            report(&started, &current, &new);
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

/// Logs the settings that this reload has changed since `before`, and those that differ from `started` but need a
/// restart. `is_reloaded` is true for a setting that a reload applies.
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
