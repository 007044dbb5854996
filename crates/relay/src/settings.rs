//! One immutable snapshot of a relay's settings, and the four decisions that are made from it (RELAY-34).
//!
//! | question | function |
//! |---|---|
//! | may this client write this event? | [`Settings::may_write`] |
//! | what may this client read? | [`Settings::may_read`] |
//! | is this event kept? | [`Settings::retention`] |
//! | may this operator do this? | [`Settings::may`] |
//!
//! Nothing here does I/O or reads a clock. `node` builds each next snapshot and swaps it in.
//!
//! A snapshot combines the configuration (`rules.rs`) with the changes that operators make while the relay
//! runs (`change.rs`), which override it. Each change is a record of a stream (`record.rs`), and `stored.rs`
//! is the result of all records.

mod access_limits;
mod change;
mod document;
mod grants;
mod groups;
mod history;
mod info;
mod inherited;
mod membership;
mod methods;
mod network;
mod quarantine;
mod reading;
mod record;
mod retention;
mod rights;
mod rules;
pub(crate) mod signers;
mod standing;
mod stored;
mod words;
mod writing;

use std::sync::Arc;

use esker_nostr::{PublicKey, SortedList};

pub use self::{
    access_limits::AccessLimit,
    change::{Change, Operator, Subject, Value, author, event},
    info::Info,
    retention::retention_warnings,
    rules::{Configured, Creators, Demands, Group, Keep, List, Lists, Personal, Retention, Rules},
    stored::Effect,
};
pub(crate) use self::{
    change::{ALL, ALLOWED, READERS, WRITERS, key_of},
    document::Kinds,
    groups::{Circle, Followed},
    history::AppliedChange,
    inherited::ReadLimits,
    methods::{Call, METHODS},
    network::{KeyTail, Network, Networks, OWNERS_MAX, tail},
    quarantine::CaseState,
    reading::{Access, may_gain_by_auth},
    record::{Cause, MemberRecord, Record},
    retention::{DAY, RetentionDecision, is_lasting, is_withdrawal},
    rights::Action,
    stored::{Annex, StoredSettings, Target},
    words::shown_text,
    writing::{WriteRequest, tagged},
};
use crate::{limits::Limits, url::OwnUrls};

/// The settings that hold until the relay stops.
#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
pub(crate) struct FixedSettings {
    /// True in a running relay. False in a command-line tool, whose configuration may not be the relay's.
    pub(crate) is_serving: bool,
    pub(crate) limits: Limits,
    pub(crate) urls: OwnUrls,
    /// The kinds whose events only their author and recipients get.
    pub(crate) private_kinds: SortedList<u16>,
    /// The store's indexes, which decide the tag names that filters can use besides single letters.
    pub(crate) indexes: esker_events_api::Indexes,
    pub(crate) has_search: bool,
    /// True if the program that embeds the relay has added its own checks of events, whose demands the relay
    /// cannot describe.
    pub(crate) has_write_policies: bool,
    /// The same for checks of filters.
    pub(crate) has_read_policies: bool,
}

/// The part of a [`Builder`](crate::Builder) that a command needs to decide as its relay would.
#[derive(Debug, Clone, Default)]
pub struct Setup {
    pub(crate) rules: Rules,
    pub(crate) private_kinds: SortedList<u16>,
    pub(crate) has_read_policies: bool,
    pub(crate) limits: Limits,
}

/// Everything that a decision depends on, at one moment. Clones share their parts.
#[derive(Debug, Clone)]
pub(crate) struct Settings {
    pub(crate) fixed: Arc<FixedSettings>,
    /// The configuration, with the recorded limits that it omits.
    pub(crate) rules: Arc<Rules>,
    /// The configuration as it was given.
    pub(crate) given: Arc<Rules>,
    /// The limits of the store's record, or of the configuration before a reload.
    recorded: Arc<ReadLimits>,
    /// The operators' changes, which override the configuration.
    pub(crate) stored: Arc<StoredSettings>,
    /// For each configured group of authors, the members that it has through follow lists (NIP-02). An entry is `None`
    /// until those members are known.
    followed: Vec<Option<Arc<Followed>>>,
    /// The owners' networks, if the rules trust them.
    pub(crate) networks: Arc<Networks>,
    /// For each retention rule, whether earlier rules cover all of its events.
    shadowed: Arc<[bool]>,
    /// The relay's own key, once it is loaded.
    pub(crate) own_key: Option<PublicKey>,
}

impl Settings {
    /// The settings of a configuration, before anything is read from the store.
    pub(crate) fn new(fixed: FixedSettings, rules: Rules) -> Self {
        let mut settings = Self {
            fixed: Arc::new(fixed),
            rules: Arc::default(),
            given: Arc::default(),
            recorded: Arc::default(),
            stored: Arc::default(),
            followed: Vec::new(),
            networks: Arc::default(),
            shadowed: Arc::default(),
            own_key: None,
        };
        settings.apply(Arc::new(rules));
        settings
    }

    /// The description of the relay, with the operators' changes.
    pub(crate) fn info(&self) -> Info {
        let mut info = self.rules.info.clone();
        // These fields are in the order of their names in `change::TEXTS`.
        let texts = [&mut info.name, &mut info.description, &mut info.icon];
        for (name, text) in change::TEXTS.into_iter().zip(texts) {
            if let Some(changed) = self.stored.get(Subject::Relay, name) {
                changed.text().clone_into(text);
            }
        }
        info
    }
}

/// Returns `true` if a sorted list contains a value.
pub(crate) fn has<T: Ord>(list: &SortedList<T>, value: &T) -> bool {
    list.binary_search(value).is_ok()
}

#[cfg(test)]
pub(crate) mod tests;
