//! Names the limits that keep an event from strangers, so that an export, a merge and a copy can demand the same of
//! another store (RELAY-231).
//!
//! A limit counts if this relay applies it, or if the store has [recorded](super::inherited) it and the configuration
//! does not lift it. So it counts even if this relay cannot apply it, as with a missing read plugin.

use esker_events_api::sums::PRIVATE;
use esker_nostr::kind;
use serde::{Deserialize, Serialize};

use super::{Settings, has};

/// A limit that a store keeps, unless [`Rules::lifted`](super::Rules::lifted) names it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum AccessLimit {
    /// [`Rules::only_allowed_read`](super::Rules::only_allowed_read).
    Readers,
    /// Only allowed authors write. A store keeps this only together with its readers.
    Writers,
    /// [`Demands::read_kinds`](super::Demands::read_kinds).
    ReadKinds,
    /// [`Builder::read_policy`](crate::Builder::read_policy).
    ReadPolicy,
    /// [`Config::private_kinds`](crate::Config::private_kinds).
    PrivateKinds,
    /// [`Builder::private_app_data`](crate::Builder::private_app_data).
    AppData,
    /// [`Rules::has_rooms`](super::Rules::has_rooms), which hides the events of unknown rooms.
    Rooms,
}

impl AccessLimit {
    /// The limit that makes a kind private.
    pub(super) fn of_private(kind: u16) -> Self {
        if kind::APP_DATA.contains(&kind) {
            Self::AppData
        } else {
            Self::PrivateKinds
        }
    }

    /// The line of a configuration that applies the limit.
    pub fn setting(self) -> &'static str {
        match self {
            Self::Readers => "`policy.readers = \"allowed\"`",
            Self::Writers => "`policy.writers = \"allowed\"`",
            Self::ReadKinds => "`policy.read_kinds`",
            Self::ReadPolicy => "`policy.read_plugin`",
            Self::PrivateKinds => "`events.private_kinds`",
            Self::AppData => "`events.private_app_data = true`",
            Self::Rooms => "`rooms.enabled = true`",
        }
    }
}

/// False for the private kinds that every relay guards by default, and for ephemeral ones, which no store keeps.
pub(super) fn is_unusual_private_kind(kind: u16) -> bool {
    !PRIVATE.contains(&kind) && !kind::is_ephemeral(kind)
}

impl Settings {
    fn lifts(&self, limit: AccessLimit) -> bool {
        self.rules.lifted.contains(&limit)
    }

    /// True if nobody reads the events of a room that the relay does not know.
    pub(crate) fn hides_unknown_rooms(&self) -> bool {
        self.rules.has_rooms || self.recorded.has_rooms && !self.lifts(AccessLimit::Rooms)
    }

    fn is_closed_to_strangers(&self) -> bool {
        // An unreadable record of the settings closes the relay too.
        self.limits_readers() || !self.stored.unreadable.is_empty()
    }

    fn needs_read_policy(&self) -> bool {
        self.fixed.has_read_policies || self.recorded.has_policy && !self.lifts(AccessLimit::ReadPolicy)
    }

    /// True if only listed kinds may be read, and this is not one of them.
    fn is_unlisted_kind(&self, kind: u16) -> bool {
        let listed = &self.rules.demands.read_kinds;
        if listed.is_empty() {
            // The store has recorded the limit without its kinds, so no kind is known to be readable.
            self.recorded.kinds.is_some() && !self.lifts(AccessLimit::ReadKinds)
        } else {
            !has(listed, &kind)
        }
    }

    fn keeps_kind_private(&self, kind: u16) -> bool {
        has(&self.fixed.private_kinds, &kind)
            || self.recorded.private_kinds.contains(&kind) && !self.lifts(AccessLimit::of_private(kind))
    }

    /// The limits that keep the events of a kind from a stranger, apart from those of rooms.
    pub(crate) fn limits_on(&self, kind: u16) -> impl Iterator<Item = AccessLimit> + use<> {
        let limits = [
            self.is_closed_to_strangers().then_some(AccessLimit::Readers),
            self.needs_read_policy().then_some(AccessLimit::ReadPolicy),
            self.is_unlisted_kind(kind).then_some(AccessLimit::ReadKinds),
            self.keeps_kind_private(kind)
                .then_some(AccessLimit::of_private(kind)),
        ];
        limits.into_iter().flatten()
    }

    /// Those of [`limits_on`](Self::limits_on) that another store must have too. Every relay guards the usual private kinds,
    /// unless its operator says otherwise.
    pub(crate) fn portable_limits_on(&self, kind: u16) -> impl Iterator<Item = AccessLimit> + use<> {
        let limits = self.limits_on(kind);
        limits.filter(move |limit| *limit != AccessLimit::PrivateKinds || is_unusual_private_kind(kind))
    }

    /// The first of these limits that does not apply to the events of a kind here.
    pub(crate) fn first_lacking(
        &self,
        kind: u16,
        limits: impl IntoIterator<Item = AccessLimit>,
    ) -> Option<AccessLimit> {
        let mut limits = limits.into_iter();
        limits.find(|limit| self.limits_on(kind).all(|own| own != *limit))
    }
}
