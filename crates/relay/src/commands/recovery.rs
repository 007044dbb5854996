//! The relay's part of the commands that restore a backup, merge two stores, and replace the relay's key.
//!
//! Two stores belong to the same relay if they share any present or former relay key. The functions here open nodes and
//! check that they belong together, and the module `state` does the work.

use std::{collections::HashSet, sync::Arc};

use esker_coord_runtime::{Error, Store, engine};
use esker_events_api::EventStore;
use esker_nostr::PublicKey;

use super::CommandError;
use crate::{
    community::rooms::Rooms,
    identity::{RELAY_KEY, new_secret, stored_secret},
    node::{Carried, Node},
    services::{
        leader::{is_leader_alive, leader_address},
        retention::Timeline,
    },
    settings::Setup,
    state::{self, AccessRule, Merged},
};

/// A relay that is not running: its event store, its coordination store (which has its settings and key), and its
/// configuration.
#[derive(Clone)]
pub struct Relay(pub Arc<dyn EventStore>, pub Store, pub Setup);

impl Relay {
    /// Closes both stores.
    pub async fn close(&self) {
        self.0.close().await;
        self.1.close().await;
    }

    /// A node that has read the relay's state, without changing it.
    async fn node(&self) -> Result<Arc<Node>, CommandError> {
        let Self(events, coordination, setup) = self.clone();
        let node = super::node(events, coordination, setup);
        node.load_read_only().await?;
        Ok(node)
    }

    /// Gives the relay the key with this secret, unless its state is damaged. Returns a node that has the new key.
    async fn change_key(&self, node: &Node, secret: Vec<u8>) -> Result<Arc<Node>, CommandError> {
        // A problem in derived data, such as a signed list, does not prevent the change.
        for part in &node.extensions.parts {
            let problems = part.check(node, false).await?;
            if let Some(problem) = problems.into_iter().find(|problem| !problem.is_derived) {
                return Err(CommandError::DamagedState(problem.text));
            }
        }

        // `adopt_key` stores the new key, but `node` keeps the former one in memory. So a new node is opened, which
        // bans the former keys and deletes what they have signed.
        state::adopt_key(node, secret).await?;
        let node = self.node().await?;
        state::retire_keys(&node).await?;
        Ok(node)
    }
}

/// The present and the former keys of a relay.
fn keys(node: &Node) -> HashSet<PublicKey> {
    let settings = node.settings();
    settings
        .stored
        .former_keys
        .iter()
        .copied()
        .chain(settings.own_key)
        .collect()
}

/// Makes a store's counters *jump* far ahead, after another tool has restored the store from a backup.
///
/// The restore has set them back, so the store would otherwise hand out values such as stream offsets and the fencing
/// tokens of locks a second time. It does nothing if the store's engine offers no access to its tables.
pub async fn jump(store: &Store) -> Result<(), Error> {
    match engine(store).tables() {
        Some(tables) => tables.jump().await,
        None => Ok(()),
    }
}

/// Carries the restrictions that were made after the backup, such as bans and deletions, from the `previous` store over
/// to the `restored` one, so that the restore does not undo them (RELAY-104).
///
/// With `takes_grants`, later members and roles are carried over too.
pub async fn carry_over(
    previous: &Relay,
    restored: &Relay,
    takes_grants: bool,
) -> Result<Carried, CommandError> {
    let mut node = restored.node().await?;
    let Ok(earlier) = previous.node().await else {
        // The previous store's state cannot be read, so only its deletion requests and requests to vanish are repeated.
        // The two flags below are `has_state` and `takes_grants`.
        let Relay(events, coordination, setup) = previous.clone();
        return Ok(state::carry_over(super::node(events, coordination, setup), node, false, false).await?);
    };

    // Both stores must belong to the same relay, unless the backup has no key to tell by.
    if !keys(&node).is_empty() && keys(&node).is_disjoint(&keys(&earlier)) {
        return Err(CommandError::UnrelatedPreviousStore);
    }

    // If the key was replaced after the backup, the restored store must not sign with the former one again. It then
    // gets the previous store's key.
    let settings = earlier.snapshot();
    let restored_key = node.settings().own_key;
    let is_rotated = restored_key.is_some_and(|key| settings.stored.former_keys.contains(&key))
        && restored_key != settings.own_key;
    let secret = stored_secret(&previous.1, RELAY_KEY)
        .await?
        .filter(|_| is_rotated);
    if let Some(secret) = secret.clone() {
        node = restored.change_key(&node, secret).await?;
    }

    // `true`: the previous store's state is readable.
    let mut carried = state::carry_over(earlier, node, true, takes_grants).await?;
    carried.kept.extend(secret.map(|_| ("new relay key", 1)));
    Ok(carried)
}

/// Adds the events of `source` to `relay`, unless they were withdrawn by their authors or banned (RELAY-105).
pub async fn merge(source: &Relay, relay: &Relay, takes_grants: bool) -> Result<Merged, CommandError> {
    let source = source.node().await?;
    let target = relay.node().await?;

    // Two stores that never had a key count as the same relay.
    let has_keys = !keys(&source).is_empty() || !keys(&target).is_empty();
    let is_same_relay = !has_keys || !keys(&source).is_disjoint(&keys(&target));
    if takes_grants && !is_same_relay {
        return Err(CommandError::GrantsOfOtherRelay);
    }

    let mut merged = Box::pin(state::merge(
        source,
        Arc::clone(&target),
        is_same_relay,
        takes_grants,
    ))
    .await?;
    // A deleted room stays hidden after a merge, so the report tells the operator how to bring it back.
    merged.has_undoable_rooms = !target.part::<Rooms>().undoable().is_empty();
    Ok(merged)
}

/// Makes a restored store ready for clients (RELAY-164, 166).
///
/// The store records its *access rules*, the limits on who reads and writes, but the configuration sets them. This
/// returns the rules that the backup has recorded and that the present configuration lacks. The relay warns until they
/// are configured again, or until `accept_access` is called.
pub async fn finish_restore(restored: &Relay) -> Result<Vec<AccessRule>, CommandError> {
    let node = restored.node().await?;
    Timeline::note_restore(&node).await?;

    // Without this mark, the relay would overwrite the backup's access rules with more open ones.
    let missing = state::mark_access_restored(&node).await?;

    // The store went back in time, so clients may hold later versions of the rooms' lists, which must be replaced.
    state::republish(&node, true).await?;
    Ok(missing)
}

/// Ends the warning that a relay is more open than its backup (RELAY-164).
pub async fn accept_access(relay: &Relay) -> Result<(), CommandError> {
    Ok(state::accept_access(&*relay.node().await?).await?)
}

/// Fails if a relay leads on the store. A backup may have a leader's lock, so it waits until that ends or is renewed.
pub async fn ensure_stopped(store: &Store) -> Result<(), CommandError> {
    if is_leader_alive(store).await? {
        return Err(CommandError::StoreInUse);
    }
    Ok(())
}

/// Gives a stopped relay a new key, and returns the former and the new one (RELAY-108).
pub async fn rotate_key(relay: &Relay) -> Result<[PublicKey; 2], CommandError> {
    if let Some(address) = leader_address(&relay.1).await? {
        return Err(CommandError::RelayRunning(address));
    }

    let node = relay.node().await?;
    let former = node.settings().own_key.ok_or(CommandError::NoKey)?;

    // The keys of the stored TLS certificates may have leaked along with the relay key, so they are dropped too.
    #[cfg(feature = "serve-tls")]
    crate::tls::CertificateState::forget(&node).await?;
    let node = relay.change_key(&node, new_secret().into()).await?;
    Ok([former, node.signer().await?.public_key()])
}
