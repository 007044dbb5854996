//! Finds the other processes on this machine that serve the same store, and how open each of them is (RELAY-151).
//!
//! A store is only as private as the most open relay that serves it. So each relay announces itself
//! with a [`PortMark`], whose name has the store, the process id, the listening address and the
//! [`Openness`]. Other systems than Linux have no marks, and get no warnings.

use std::{
    hash::{DefaultHasher, Hasher as _},
    net::SocketAddr,
    process,
};

use anyhow::bail;

use super::port;
use crate::{
    config::{Config, sections::Audience},
    store,
    system::PortMark,
};

/// What a configuration lets strangers do, from the least to the most. Marks contain these numbers, so they must not change.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Openness {
    /// Strangers may not read, or a plugin decides.
    Closed = 0,
    /// Strangers may read, but not write.
    Readable = 1,
    /// Strangers may read and write.
    Public = 2,
    /// Public only by default: there is no configuration file, and no key of `[policy]` is set.
    Unconfigured = 3,
}

impl Openness {
    const ALL: [Self; 4] = [Self::Closed, Self::Readable, Self::Public, Self::Unconfigured];

    fn of(config: &Config) -> Self {
        let policy = &config.policy;
        if policy.readers == Audience::Allowed || policy.read_plugin.is_some() {
            Self::Closed
        } else if policy.writers == Audience::Allowed || !policy.allowed_authors.is_empty() {
            Self::Readable
        } else if config.file().is_some() || config.chosen().any(|key| key.starts_with("policy.")) {
            Self::Public
        } else {
            Self::Unconfigured
        }
    }

    fn is_private(self) -> bool {
        self < Self::Public
    }
}

/// A process that serves the store.
struct ServingProcess {
    process: u32,
    address: SocketAddr,
    openness: Openness,
}

impl ServingProcess {
    /// Parses the part of a mark's name that follows its prefix.
    fn parse(mark: &str) -> Option<Self> {
        let mut words = mark.split(' ');
        Some(Self {
            process: words.next()?.parse().ok()?,
            address: words.next()?.parse().ok()?,
            openness: *Openness::ALL.get(words.next()?.parse::<usize>().ok()?)?,
        })
    }

    /// Describes the problem if this process is private (`own`) and the peer is more open, or if this process is
    /// unconfigured and the peer is private.
    fn conflict(&self, own: Openness) -> Option<String> {
        let Self {
            process,
            address,
            openness,
        } = *self;

        if own.is_private() && openness > own {
            let how = if openness == Openness::Unconfigured {
                "without a configuration"
            } else {
                "with a more open configuration"
            };
            return Some(format!(
                "process {process} serves this store at {address} {how}, so the store may be public until that process stops; \
                 stop it with `kill {process}`"
            ));
        }

        (own == Openness::Unconfigured && openness.is_private()).then(|| {
            format!(
                "process {process} serves this store at {address} as a private relay, and a relay without a configuration \
                 may make the store public; pass that relay's file with --config"
            )
        })
    }
}

/// The start of the names of a store's marks. It has a hash, because a name is limited to 107 bytes.
fn prefix(config: &Config) -> Option<String> {
    let mut hasher = DefaultHasher::new();
    hasher.write(port::store_name(&store::configured(config).ok()?)?.as_bytes());
    Some(format!("esker-relay {:016x} ", hasher.finish()))
}

/// The processes that serve the configured store. This one may be among them, but never conflicts with itself.
fn peers(config: &Config) -> Vec<ServingProcess> {
    let marks = prefix(config).map_or_else(Vec::new, |prefix| PortMark::find(&prefix));
    marks
        .iter()
        .filter_map(|mark| ServingProcess::parse(mark))
        .collect()
}

/// Shows this relay to other processes, until the mark is dropped.
pub(super) fn mark(config: &Config, address: SocketAddr) -> Option<PortMark> {
    PortMark::new(&format!(
        "{}{} {address} {} ",
        prefix(config)?,
        process::id(),
        Openness::of(config) as u8
    ))
}

/// Makes this relay's mark. Fails if a private relay and an unconfigured one would share the address.
///
/// The mark is made before the others are read, so that of two processes that start together at least one sees the other.
pub(super) fn claim(config: &Config, address: SocketAddr) -> anyhow::Result<Option<PortMark>> {
    // Port 0 picks a free port, which no other process shares.
    if address.port() == 0 {
        return Ok(None);
    }

    let mark = mark(config, address);
    let own = Openness::of(config);
    for peer in peers(config) {
        // Other conflicts are only warnings. `Unconfigured` is the greatest value, so `max` tests whether either
        // relay is unconfigured.
        if peer.address == address
            && own.max(peer.openness) == Openness::Unconfigured
            && let Some(conflict) = peer.conflict(own)
        {
            bail!("the relay did not start: {conflict}");
        }
    }
    Ok(mark)
}

/// A warning for each process whose openness conflicts with this configuration.
pub(crate) fn warnings(config: &Config) -> Vec<String> {
    let own = Openness::of(config);
    peers(config)
        .iter()
        .filter_map(|peer| peer.conflict(own))
        .collect()
}
