//! The standing of a key: what the operators' changes, the groups and the configured lists say about it, in
//! this order of precedence. The decisions about writing and about reading both begin with it.
//!
//! A group has one of four settings for writing: it allows its members, forbids them to write, leaves the decision to
//! the lists, or is *write-only*, which lets them publish but gives them no other right.

use esker_nostr::PublicKey;

use super::{ALLOWED, Operator, READERS, Settings, Subject, Target, WRITERS, has};

/// The rights that a key has before any event or filter is considered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Standing {
    /// An allowed author, who may read and write even if the relay is closed to strangers.
    Member,
    /// An allowed author or an operator whose group may not write.
    Reader,
    /// A stranger whose group may publish its own events, but has no other right (RELAY-220).
    WriteOnly,
    /// Nothing is decided about the key.
    Stranger,
    /// A stranger whose group may not write.
    Excluded,
    /// An operator or the configuration has banned it.
    Banned,
}

impl Settings {
    /// Returns the standing of a key. The first check that applies decides.
    pub(super) fn standing(&self, key: &PublicKey) -> Standing {
        if self.ban_of(key).is_some() {
            return Standing::Banned;
        }

        // The key's first group applies. `writes` is `Some(true)` if that group allows its members, and `Some(false)`
        // if it forbids them to write. It is `None` if the lists decide, as they do for a write-only group.
        let group = self.group_of(&[*key]);
        // A key that its first group has only from a contact list may still be named by a later one.
        let is_trusted = || self.groups_of(&[*key]).any(|group| group.trusts(key));
        let only_writes =
            group.is_some_and(|group| group.write_only || group.writes == Some(true) && !is_trusted());
        let writes = group.filter(|_| !only_writes).and_then(|group| group.writes);
        // An operator or a group that allows the key overrides the denied list.
        if self.stored.allows(Target::Author(*key)) == Some(true) || writes == Some(true) {
            return Standing::Member;
        }

        let list = &self.rules.lists.authors;
        let is_operator = self.is_operator(Operator::Key(*key));
        if has(&list.denied, key) && !is_operator {
            return Standing::Banned;
        }

        // The pair is (the key is allowed, its group does not forbid writing), because `writes` cannot be `Some(true)`
        // at this point.
        match (is_operator || has(&list.allowed, key), writes.is_none()) {
            (true, true) => Standing::Member,
            (true, false) => Standing::Reader,
            (false, true) if only_writes => Standing::WriteOnly,
            (false, true) => Standing::Stranger,
            (false, false) => Standing::Excluded,
        }
    }

    /// Returns the case of an operator's ban of this key. A key that the configuration makes an operator cannot be
    /// banned.
    pub(crate) fn ban_of(&self, key: &PublicKey) -> Option<i64> {
        let case = self.stored.case_of(Target::Author(*key));
        case.filter(|_| !self.is_configured_operator(key))
    }

    /// Returns `true` for a key that may write even if the relay is closed to strangers.
    #[cfg(feature = "media")]
    pub(crate) fn is_allowed_author(&self, key: &PublicKey) -> bool {
        self.standing(key) == Standing::Member
    }

    pub(crate) fn is_banned(&self, key: &PublicKey) -> bool {
        self.standing(key) == Standing::Banned
    }

    /// The operators that the configuration names, each with the name of the setting that lists it.
    pub(crate) fn configured_operators(&self) -> impl Iterator<Item = (PublicKey, &'static str)> {
        let owner = PublicKey::from_hex(&self.rules.info.pubkey).map(|key| (key, "relay.pubkey"));
        owner
            .into_iter()
            .chain(self.rules.operators.iter().map(|key| (*key, "relay.operators")))
    }

    pub(crate) fn is_configured_operator(&self, key: &PublicKey) -> bool {
        self.rules.operators.contains(key) || PublicKey::from_hex(&self.rules.info.pubkey) == Some(*key)
    }

    /// True if only allowed authors may write. In the configuration, a non-empty allowed list implies this.
    pub(crate) fn limits_writers(&self) -> bool {
        let lists = &self.rules.lists;
        self.is_limited(WRITERS)
            .unwrap_or(lists.only_allowed || !lists.authors.allowed.is_empty())
    }

    /// The events per minute that strangers may send from one address, or 0 for no limit (RELAY-99).
    pub(crate) fn stranger_rate(&self) -> u32 {
        match self.rules.stranger_events_per_minute {
            0 if self.limits_writers() => 30,
            rate => rate,
        }
    }

    /// The bytes per day that all strangers together may store, or 0 for no limit.
    pub(crate) fn stranger_budget(&self) -> u64 {
        match self.rules.stranger_daily_bytes {
            0 if self.limits_writers() => 20 << 20,
            budget => budget,
        }
    }

    /// True if only allowed authors may read.
    pub(crate) fn limits_readers(&self) -> bool {
        self.is_limited(READERS).unwrap_or(self.rules.only_allowed_read)
    }

    /// Returns whether an operator has limited the writers or the readers, or `None` if that is left to the
    /// configuration. `entry` is `WRITERS` or `READERS`, and its value `ALLOWED` means "only allowed authors".
    fn is_limited(&self, entry: &str) -> Option<bool> {
        let value = self.stored.get(Subject::Relay, entry);
        value.map(|value| value.text() == ALLOWED)
    }
}
