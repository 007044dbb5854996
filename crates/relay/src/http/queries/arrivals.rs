//! Counts the arrivals by author, text or IP address, for the console (RELAY-62).

use std::{
    cmp::Reverse,
    collections::{HashMap, HashSet},
    hash::Hash,
    net::IpAddr,
};

use esker_nostr::PublicKey;
use ipnet::IpNet;

use crate::{
    client::subscriber_network,
    node::{Arrival, Node, REMEMBERED},
};

/// The arrivals of a period, the newest first. Only public events are included, which every reader may see.
pub(crate) struct RecentArrivals<'n> {
    node: &'n Node,
    /// The time at which the period begins.
    since: i64,
    pub(crate) arrivals: Vec<Arrival>,
    /// The time of the oldest arrival, if the node has forgotten earlier ones of the period.
    pub(crate) cut_at: Option<i64>,
}

/// The counts for a group of arrivals that have something in common, such as their text.
pub(crate) struct Tally {
    pub(crate) latest: Arrival,
    pub(crate) events: u64,
    pub(crate) authors: u64,
}

impl<'n> RecentArrivals<'n> {
    /// Takes the arrivals of the last `seconds`.
    pub(crate) fn new(node: &'n Node, seconds: i64) -> Self {
        let mut arrivals = node.arrivals.all();
        let since = node.clock.now().saturating_sub(seconds);

        // The node has probably forgotten arrivals of the period if all of these hold:
        // - Its oldest arrival lies within the period.
        // - Its list may have been full. Removed events leave the list, so the test uses the span of the offsets rather
        //   than the length. Half of `REMEMBERED` suffices, as a generous margin.
        // - The log has changes before its oldest arrival.
        let ends = arrivals.first().zip(arrivals.last());
        let is_cut = |(newest, oldest): &(&Arrival, &Arrival)| {
            oldest.at > since
                && newest.offset.abs_diff(oldest.offset) >= REMEMBERED as u64 / 2
                && oldest.offset > 1
        };
        let cut_at = ends.filter(is_cut).map(|(_, oldest)| oldest.at);

        arrivals.retain(|arrival| arrival.is_public && arrival.at >= since);
        Self {
            node,
            since,
            arrivals,
            cut_at,
        }
    }

    /// Groups the arrivals by the result of `value`, and skips those for which it is `None`. The groups with the most
    /// authors come first, then those with the most events.
    pub(crate) fn by<V: Copy + Eq + Hash>(&self, value: impl Fn(&Arrival) -> Option<V>) -> Vec<(V, Tally)> {
        let mut tallies = HashMap::new();
        let mut seen = HashSet::new();
        for (value, arrival) in self
            .arrivals
            .iter()
            .filter_map(|arrival| Some((value(arrival)?, arrival)))
        {
            let tally = tallies.entry(value).or_insert(Tally {
                latest: *arrival,
                events: 0,
                authors: 0,
            });
            tally.events += 1;
            tally.authors += u64::from(seen.insert((value, arrival.author)));
        }

        let mut tallies: Vec<_> = tallies.into_iter().collect();
        tallies
            .sort_unstable_by_key(|(_, tally)| Reverse((tally.authors, tally.events, tally.latest.offset)));
        tallies
    }

    /// Returns the authors whose first event ever has arrived in the period, and the number of undecided authors.
    ///
    /// The node looks up each author's earlier events in the store. An author is undecided until that has happened.
    pub(crate) fn new_keys(&self) -> (HashSet<PublicKey>, usize) {
        let authors: HashSet<_> = self.arrivals.iter().map(|arrival| arrival.author).collect();
        // `first_seen` has each author who was looked up: with the time of their first event, or with `None` if the
        // store had earlier events of theirs.
        let first_seen = self.node.arrivals.first_seen.lock();
        let unknown = authors.iter().filter(|key| !first_seen.contains_key(key)).count();
        let is_new = |key: &PublicKey| {
            first_seen
                .get(key)
                .is_some_and(|first| *first >= Some(self.since))
        };
        (authors.into_iter().filter(is_new).collect(), unknown)
    }

    /// Returns a function that finds the IP address from which an arrival came. For IPv6, that is the sender's /64 network.
    pub(crate) fn senders(&self) -> impl Fn(&Arrival) -> Option<IpNet> + use<> {
        let sender = self.node.arrivals.senders();
        move |arrival| match subscriber_network(sender(arrival)?) {
            address @ IpAddr::V4(_) => Some(address.into()),
            network @ IpAddr::V6(_) => IpNet::new(network, 64).ok(),
        }
    }
}
