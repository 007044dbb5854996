//! Builds the owners' networks from follow lists, and stores the lists that were fetched for that (RELAY-244, 247).
//!
//! A fetched list is a blob and not an event, so no query, export or mirror can pass it on. The blob has the list's
//! `created_at` in 8 bytes, big-endian, and then the `KeyTail` of each followed key.

use std::{
    collections::{BTreeSet, HashMap, HashSet},
    sync::Arc,
};

use esker_events_api::Error;
use esker_nostr::{Event, EventFields as _, Filter, PublicKey, hex, kind};
use serde::{Deserialize, Serialize};

use super::{Node, groups::AUTHORS_PER_QUERY};
use crate::{
    identity::random,
    kinds::MUTE_LIST,
    settings::{KeyTail, Network, Networks, Settings, tagged, tail},
};

/// The name of the blob with the `Progress`. With a dot and an author's key, it is the name of a list.
pub(crate) const BLOBS: &str = "relay.follows";
const LISTS: &str = "relay.follows.";

/// The most follows of one owner whose lists count, and the most entries of each list. The last ones are taken, because
/// clients append new follows.
const FOLLOWS_MAX: usize = 5000;

/// The most keys whose followers are counted for one owner.
const CANDIDATES_MAX: usize = 1_800_000;

/// What the leader has fetched.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Progress {
    /// Differs after each change of the lists, which tells the other nodes to read them again.
    stamp: String,
    /// The owners for whom every relay has been asked.
    known: BTreeSet<String>,
}

fn last_follows(list: &Event) -> BTreeSet<PublicKey> {
    let keys: Vec<_> = tagged(list, &["p"]).collect();
    keys.into_iter().rev().take(FOLLOWS_MAX).collect()
}

fn encode(list: &Event) -> Vec<u8> {
    let keys = last_follows(list).into_iter().flat_map(tail);
    list.created_at().to_be_bytes().into_iter().chain(keys).collect()
}

fn decode(blob: &[u8]) -> Option<(i64, &[KeyTail])> {
    let (date, keys) = blob.split_first_chunk()?;
    Some((i64::from_be_bytes(*date), keys.as_chunks().0))
}

/// For each key, the number of an owner's follows who follow it.
#[derive(Default)]
struct Followers(HashMap<KeyTail, u8>);

impl Followers {
    fn count(&mut self, blob: &[u8]) {
        for key in decode(blob).map_or_default(|(_, keys)| keys) {
            if let Some(followers) = self.0.get_mut(key) {
                *followers = followers.saturating_add(1);
            } else if self.0.len() < CANDIDATES_MAX {
                self.0.insert(*key, 1);
            }
        }
    }
}

impl Node {
    /// Reads the lists again, and swaps in the networks if they have changed. Returns the progress that it has read.
    pub(crate) async fn resolve_networks(&self) -> Result<Progress, Error> {
        let _resolving = self.contact_lists_lock.lock().await;
        let settings = self.snapshot();
        let mut networks = Networks::new();
        let mut progress = Progress::default();
        if settings.rules.personal.trust_network {
            // The progress is saved after the lists, so it is read before them.
            progress = self.network_progress().await?;
            for owner in settings.owners() {
                let mut network = self.network_of(owner, &settings).await?;
                network.is_known = !network.follows.is_empty() && progress.known.contains(&owner.to_string());
                networks.insert(owner, network);
            }
        }

        if *settings.networks != networks {
            self.swap_settings(|settings| {
                settings.networks = Arc::new(networks);
                true
            });
        }
        Ok(progress)
    }

    async fn network_of(&self, owner: PublicKey, settings: &Settings) -> Result<Network, Error> {
        let mut network = Network::default();
        for list in self.lists_of(&[owner], &[kind::CONTACTS, MUTE_LIST]).await? {
            let keys = tagged(&list, &["p"]).map(tail).collect();
            if list.kind() == MUTE_LIST {
                network.muted = keys;
            } else {
                (network.trusted, network.follows) = (keys, last_follows(&list));
                network.has_empty_list = network.follows.iter().all(|key| *key == owner);
            }
        }
        network
            .follows
            .retain(|key| *key != owner && !network.muted.contains(&tail(*key)));

        // The store may have a list too, such as that of another allowed author. The newer one counts.
        let mut stored = HashMap::new();
        for authors in Vec::from_iter(network.follows.iter().copied()).chunks(AUTHORS_PER_QUERY) {
            let lists = self.lists_of(authors, &[kind::CONTACTS]).await?;
            stored.extend(lists.iter().map(|list| (list.pubkey(), encode(list))));
        }

        let mut followers = Followers::default();
        let date = |blob: &[u8]| decode(blob).map(|(date, _)| date);
        self.each_fetched_list(|author, blob| {
            if network.follows.contains(&author)
                && stored.get(&author).is_none_or(|own| date(own) < date(blob))
            {
                stored.remove(&author);
                followers.count(blob);
            }
        })
        .await?;
        for blob in stored.values() {
            followers.count(blob);
        }

        if followers.0.len() == CANDIDATES_MAX {
            tracing::warn!(%owner, "the follow lists name more than {CANDIDATES_MAX} keys; the rest are not part of the network");
        }
        let least = settings.rules.personal.min_followers;
        let vouched = followers
            .0
            .into_iter()
            .filter(|(_, followers)| *followers >= least);
        network.trusted.extend(vouched.map(|(key, _)| key));
        Ok(network)
    }

    /// The stored events of these authors and replaceable kinds.
    pub(crate) async fn lists_of(&self, authors: &[PublicKey], kinds: &[u16]) -> Result<Vec<Event>, Error> {
        let filter = Filter::default()
            .authors(authors.iter().copied())
            .kinds(kinds.iter().copied());
        let lists = self.store.query([filter].into()).await?;
        Ok(lists.into_iter().flat_map(Event::from_canonical).collect())
    }

    async fn each_fetched_list(&self, mut visit: impl FnMut(PublicKey, &[u8])) -> Result<(), Error> {
        let mut after = String::new();
        while let page @ [.., (last, _)] = &*self.store.log().states_after(LISTS.into(), after).await? {
            after = last.clone();
            for (name, blob) in page {
                if let Some(author) = name.strip_prefix(LISTS).and_then(PublicKey::from_hex) {
                    visit(author, blob);
                }
            }
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    /// Stores a fetched follow list, unless a newer one is stored. Returns whether it was stored. Calls must not overlap.
    pub(crate) async fn save_follow_list(&self, list: &Event) -> Result<bool, Error> {
        let name = format!("{LISTS}{}", list.pubkey());
        let stored = self.store.log().state_of(name.clone()).await?;
        let is_newer = stored
            .as_deref()
            .and_then(decode)
            .is_none_or(|(date, _)| date < list.created_at());
        if is_newer {
            self.store.log().save_state(name, Some(encode(list))).await?;
        }
        Ok(is_newer)
    }

    /// Deletes the fetched lists of the authors that pass a test.
    pub(crate) async fn forget_follow_lists(&self, test: impl Fn(PublicKey) -> bool) -> Result<(), Error> {
        let mut authors = HashSet::new();
        self.each_fetched_list(|author, _| authors.extend(test(author).then_some(author)))
            .await?;
        for author in authors {
            self.store
                .log()
                .save_state(format!("{LISTS}{author}"), None)
                .await?;
        }
        Ok(())
    }

    pub(crate) async fn network_progress(&self) -> Result<Progress, Error> {
        Ok(self.blob(BLOBS).await?.unwrap_or_default())
    }

    /// Puts the fetched lists into force on all nodes. The networks of the `known` owners count as known from now on.
    pub(crate) async fn publish_follow_lists(&self, known: &[PublicKey]) -> Result<(), Error> {
        let mut progress = self.network_progress().await?;
        let owners: Vec<_> = self.settings().owners().iter().map(ToString::to_string).collect();
        progress.known.extend(known.iter().map(ToString::to_string));
        progress.known.retain(|owner| owners.contains(owner));
        progress.stamp = hex::encode(&random::<8>());
        self.save_blob(BLOBS, &progress).await?;
        self.resolve_networks().await.map(drop)
    }
}
