//! The relay's state besides its events, and the operations on all of it (RELAY-100).
//!
//! Each kind of state is a [`Part`], which knows how it is loaded, checked, copied and restored. This module
//! has the parts of the core, and the features have their own. These files work through all parts:
//!
//! - `copy.rs` copies a relay into another store.
//! - `restore.rs` repeats in a restored backup the bans and removals that were made after it. It also adds the
//!   missing events from another copy of the store, which is called a merge.
//! - `vanish.rs` lets the parts forget a key that has asked to vanish.
//! - `rotation.rs` replaces the relay's key.

mod access;
mod copy;
mod grants;
mod ignored_requests;
mod quarantine;
mod restore;
mod restrictions;
mod rotation;
mod settings;
mod vanish;
mod vanish_requests;
mod versions;

pub use self::{
    access::{AccessRule, AccessWarning},
    copy::{CopyError, CopySource, LeftBehind, StoreCopy, is_same_store},
    restore::Merged,
    rotation::rotate_sessions,
};
pub(crate) use self::{
    access::{
        AccessState, accept_access, check_access, inherit_access, inherit_last_access, mark_access_restored,
        record_limits, warn_of_inherited_access,
    },
    restore::{carry_over, merge, republish},
    rotation::{adopt_key, retire_keys},
    settings::SettingsStream,
    vanish::VanishProgress,
    versions::OldVersions,
};
use crate::{
    finding::{Finding, Level},
    identity::{RELAY_KEY, SESSION_KEY, stored_secret},
    node::{Copier, Item, Node, Part, PartFuture, Transfer, Vanished, network},
    services::{
        Service, leader,
        retention::{AppliedSettings, Timeline},
        status,
    },
};

/// Returns the leader's services. They carry out requests to vanish, record the access rules, and add
/// checksums to the records of older releases.
pub(crate) fn services() -> [Service; 3] {
    let migration = Service::on_leader("migration", async |node| {
        ignored_requests::carry_out(&node).await?;
        settings::seal_old_records(&node).await
    });
    [vanish::service(), migration, access::service()]
}

/// The relay's secret keys: the one that signs its events, and the one for the sessions of the web console. The
/// session key is not copied, so operators sign in again after a move to another store.
pub(crate) struct Keys;

impl Part for Keys {
    fn owns(&self, item: Item<'_>) -> bool {
        matches!(item, Item::Secret(RELAY_KEY | SESSION_KEY))
    }

    fn copier(&self) -> Option<Box<dyn Copier>> {
        Some(Box::new(KeyCopier { is_done: false }))
    }
}

/// Copies the relay's signing key, unless the destination has a different one.
struct KeyCopier {
    /// True after the first call, because `before_events` runs before every page.
    is_done: bool,
}

impl Copier for KeyCopier {
    fn before_events<'t>(&'t mut self, transfer: &'t Transfer) -> PartFuture<'t> {
        Box::pin(async move {
            if std::mem::replace(&mut self.is_done, true) {
                return Ok(());
            }

            let key = stored_secret(&transfer.source.coordination, RELAY_KEY).await?;
            // `Some(false)` means that the destination has a different key, and `None` that it has none.
            if key.is_some() && transfer.has_same_key().await? == Some(false) {
                transfer.omit(
                    "the relay's key was not copied because the destination store has another; to keep the relay's identity, copy \
                     to a new store",
                );
                return Ok(());
            }

            transfer.copy_secrets(|name| name == RELAY_KEY).await
        })
    }
}

/// The leader's lock, and the statuses of its services that it shares with the other processes. Both are valid only
/// while that leader runs, so neither is copied.
pub(crate) struct LeaderState;

impl Part for LeaderState {
    fn owns(&self, item: Item<'_>) -> bool {
        matches!(item, Item::Lock(leader::LOCK) | Item::Blob(status::STATE))
    }

    fn copier(&self) -> Option<Box<dyn Copier>> {
        None
    }
}

/// The follow lists that were fetched for the owners' networks. They are not copied, because the leader fetches them again.
pub(crate) struct FollowLists;

impl Part for FollowLists {
    fn owns(&self, item: Item<'_>) -> bool {
        matches!(item, Item::Blob(name) if name.starts_with(network::BLOBS))
    }

    fn copier(&self) -> Option<Box<dyn Copier>> {
        None
    }

    fn forget<'n>(&'n self, node: &'n Node, vanished: &'n Vanished) -> PartFuture<'n> {
        Box::pin(async {
            Ok(node
                .forget_follow_lists(|author| vanished.contains_key(&author))
                .await?)
        })
    }
}

/// When the relay has run ([`Timeline`]), and with which settings ([`AppliedSettings`]). Retention needs both to
/// recognise sudden removals.
pub(crate) struct RetentionState;

impl Part for RetentionState {
    fn owns(&self, item: Item<'_>) -> bool {
        matches!(item, Item::Blob(Timeline::BLOB | AppliedSettings::BLOB))
    }

    fn copier(&self) -> Option<Box<dyn Copier>> {
        Some(Box::new(Self))
    }

    fn findings<'n>(&'n self, node: &'n Node) -> PartFuture<'n, Vec<Finding>> {
        let found = "strangers' events are refused, because the members' events and messages fill `events.kept_bytes`";
        let finding = node.settings().has_no_room_for_strangers().then(|| {
            let remedy =
                "raise `events.kept_bytes`, or remove old messages with a `[[retention]]` rule for kind 1059";
            Level::Warning.of("strangers", found).remedy(remedy)
        });
        Box::pin(async { Ok(Vec::from_iter(finding)) })
    }
}

impl Copier for RetentionState {
    fn after_events<'t>(&'t mut self, transfer: &'t Transfer) -> PartFuture<'t> {
        Box::pin(async move {
            transfer.copy_blob(Timeline::BLOB).await?;

            // The same events have other offsets in the copy, so the offset of the last cut must be translated.
            if let Some(mut applied) = transfer
                .source
                .blob::<AppliedSettings>(AppliedSettings::BLOB)
                .await?
            {
                if let Some(cut) = &mut applied.cut {
                    cut.offset = transfer.translate_offset(cut.offset).await?;
                }
                transfer.target.save_blob(AppliedSettings::BLOB, &applied).await?;
            }
            Ok(())
        })
    }
}
