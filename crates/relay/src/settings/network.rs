//! Decides about a stranger's event by the network of the owner whom it mentions (RELAY-244 to 246).
//!
//! `node/network.rs` builds the networks from follow lists.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use esker_nostr::{Event, EventFields as _, PublicKey, kind};

use super::{
    Settings, has,
    writing::{Refused, tagged},
};
use crate::{counters::Refusal, kinds, reason::PrefixedReason};

/// The most allowed authors whose lists the relay follows.
pub(crate) const OWNERS_MAX: usize = 20;

/// The last 128 bits of a public key, which nobody can match with another key.
pub(crate) type KeyTail = [u8; 16];

pub(crate) fn tail(key: PublicKey) -> KeyTail {
    key.0.as_chunks().0[1]
}

/// The network of each owner.
pub(crate) type Networks = BTreeMap<PublicKey, Network>;

/// The keys that an owner trusts or has muted.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Network {
    /// The follows whose own lists count.
    pub(crate) follows: BTreeSet<PublicKey>,
    /// All follows, and the keys that enough of them follow.
    pub(crate) trusted: HashSet<KeyTail>,
    pub(crate) muted: HashSet<KeyTail>,
    /// False while the owner follows nobody, and until the lists of the follows have been fetched once.
    pub(crate) is_known: bool,
    /// True if the owner has a follow list that names nobody else.
    pub(crate) has_empty_list: bool,
}

impl Network {
    fn trusts(&self, key: PublicKey) -> bool {
        self.trusted.contains(&tail(key)) && !self.muted.contains(&tail(key))
    }
}

/// Returns the signer of a zap receipt's request, if that request is valid and for the receipt's recipient (NIP-57).
fn payer(receipt: &Event) -> Option<PublicKey> {
    let description = receipt.tags().find(|tag| tag.name() == "description")?.value()?;
    let request = Event::parse(description.as_bytes()).ok()?;
    let recipients = |event| tagged(event, &["p"]).collect::<Vec<_>>();
    let is_valid = request.kind() == kinds::ZAP_REQUEST
        && matches!((&*recipients(&request), &*recipients(receipt)), ([asked], [paid]) if asked == paid)
        && request.verify().is_ok();
    is_valid.then(|| request.pubkey())
}

impl Settings {
    /// The allowed authors whose lists the relay follows, beginning with `relay.pubkey`.
    pub(crate) fn owners(&self) -> Vec<PublicKey> {
        let first = PublicKey::from_hex(&self.rules.info.pubkey);
        let others = self.members().filter(|key| Some(*key) != first);
        first.into_iter().chain(others).take(OWNERS_MAX).collect()
    }

    /// The keys whose follow lists the networks need.
    pub(crate) fn follows(&self) -> BTreeSet<PublicKey> {
        self.networks
            .values()
            .flat_map(|network| &network.follows)
            .copied()
            .collect()
    }

    /// The networks of the owners whom an event names in these tags.
    fn networks_in<'s>(&'s self, event: &'s Event, names: &'s [&str]) -> impl Iterator<Item = &'s Network> {
        tagged(event, names).filter_map(|key| self.networks.get(&key))
    }

    /// True if the event mentions an owner whose network has its author. Anybody can wrap a friend's zap request in a
    /// receipt, so that does not count here.
    pub(crate) fn is_from_network(&self, event: &Event) -> bool {
        self.rules.personal.trust_network
            && self
                .networks_in(event, &["p", "P"])
                .any(|network| network.trusts(event.pubkey()))
    }

    /// Checks a stranger's event that tags an allowed author. A mirror can fetch an event again, so it does not get the
    /// benefit of an unknown network.
    pub(super) fn check_mention(&self, event: &Event, is_mirrored: bool) -> Result<(), Refused> {
        let personal = &self.rules.personal;
        if !personal.trust_network {
            return Ok(());
        }
        // Only `DeniedAuthor` can be waived for a new version of a stored event.
        let blocked = |refusal, detail: &str| Err((refusal, PrefixedReason::blocked(detail)));

        let number = event.kind();
        if kind::is_replaceable(number) || number == kinds::FOLLOW_SET {
            return blocked(
                Refusal::DeniedAuthor,
                "this relay keeps only the lists of its allowed authors",
            );
        }
        let most = personal.max_mentions;
        if event.tags().filter(|tag| matches!(tag.name(), "p" | "P")).count() > most as usize {
            return blocked(
                Refusal::DeniedEvent,
                &format!("this event mentions more than {most} keys"),
            );
        }

        // The `P` tag of a zap receipt names the payer, and is not a mention.
        let (sender, names): (_, &[&str]) = match number {
            kinds::ZAP_RECEIPT => match payer(event) {
                Some(payer) if self.is_member(&payer) => return Ok(()),
                Some(payer) if tagged(event, &["p"]).any(|key| self.is_member(&key)) => (payer, &["p"]),
                _ => {
                    let detail = "this receipt has no validly signed zap request from or for an allowed author (NIP-57)";
                    return blocked(Refusal::DeniedEvent, detail);
                }
            },
            _ => (event.pubkey(), &["p", "P"]),
        };

        // A muted key gets the same answer as any other outsider.
        let outsider = "this relay accepts mentions only from its owner's network";
        let networks = || self.networks_in(event, names);
        if self.is_banned(&sender) {
            return blocked(Refusal::DeniedEvent, outsider);
        }
        if networks().any(|network| network.trusts(sender)) {
            return Ok(());
        }
        if networks().any(|network| network.muted.contains(&tail(sender))) {
            return blocked(Refusal::DeniedEvent, outsider);
        }

        let is_open =
            matches!(number, kind::DIRECT_MESSAGE | kinds::NUTZAP) || has(&self.fixed.private_kinds, &number);
        if is_open || !is_mirrored && !networks().any(|network| network.is_known) {
            return Ok(());
        }
        blocked(Refusal::DeniedAuthor, outsider)
    }
}
