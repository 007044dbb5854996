//! The old versions of replaceable events, which a store keeps if it is asked to (STORE-Q06).
//!
//! They are in the quarantine, so no query finds them, and requests to delete or vanish apply to them (STORE-Q03).

use std::sync::{Arc, PoisonError, RwLock, Weak};

use esker_nostr::{Event, EventFields as _, kind};

use crate::{Decision, Outcome, Reason};

/// The quarantine's case for old versions. Callers number their own cases from 0.
pub const CASE: i64 = -1;

/// The most old versions at one address.
pub const KEPT: u16 = 20;

/// Returns `true` for an old version that the store should keep. It runs inside a write, so it must not block.
pub type VersionRule = dyn Fn(&Event) -> bool + Send + Sync;

/// The rules that one handle of a store was given.
#[derive(Default)]
pub struct VersionRules(RwLock<Vec<Weak<VersionRule>>>);

impl VersionRules {
    /// Adds a rule, which applies until it is dropped.
    pub fn add(&self, rule: &Arc<VersionRule>) {
        let mut rules = self.0.write().unwrap_or_else(PoisonError::into_inner);
        rules.retain(|rule| rule.strong_count() > 0);
        rules.push(Arc::downgrade(rule));
    }

    /// Returns `true` if an event that a newer one supersedes must be kept. No sweep reaches the quarantine, so an
    /// event with an expiration never is.
    pub fn keep(&self, old: &Event) -> bool {
        if !kind::is_replaceable(old.kind()) || old.expiration().is_some() {
            return false;
        }
        let rules = self.0.read().unwrap_or_else(PoisonError::into_inner);
        rules.iter().filter_map(Weak::upgrade).any(|rule| rule(old))
    }

    /// Returns the old version to keep after a decision about `event`: the one that it has replaced, or the event itself
    /// if the store has a newer one.
    pub fn kept<'e>(
        &self,
        event: &'e Arc<Event>,
        decision: &Decision,
        removed: &'e [(Arc<Event>, Reason)],
    ) -> Option<&'e Arc<Event>> {
        let replaced = removed.iter().find(|(_, reason)| *reason == Reason::Replaced);
        let is_outdated = matches!(decision, Decision::Refuse(Outcome::Replaced));
        let old = replaced.map(|(old, _)| old).or(is_outdated.then_some(event));
        old.filter(|old| self.keep(old))
    }
}
