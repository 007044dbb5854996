//! Lists of the authors, kinds and events that the relay takes (RELAY-25).

use std::{fmt, sync::Arc};

use esker_nostr::{EventFields, PublicKey, SortedList};

use super::{Answer, OfferedEvent, Policy, Stage};
use crate::{administration::Administration, counters::Refusal};

/// An allow list and a deny list. Denied values are never accepted. If the allow list is not empty, only the values
/// on it are accepted.
#[derive(Debug, Clone)]
pub struct List<T> {
    /// Allowed values. If this is empty, every value that is not denied is accepted.
    pub allowed: SortedList<T>,
    /// Denied values.
    pub denied: SortedList<T>,
}

impl<T> Default for List<T> {
    fn default() -> Self {
        Self {
            allowed: SortedList::default(),
            denied: SortedList::default(),
        }
    }
}

impl<T: Ord> List<T> {
    pub(crate) fn has(&self, value: &T) -> bool {
        (self.allowed.is_empty() || self.allowed.binary_search(value).is_ok())
            && self.denied.binary_search(value).is_err()
    }
}

/// The configured allow and deny lists. Operators can override them at run time (RELAY-10).
#[derive(Debug, Clone, Default)]
pub struct Lists {
    /// Authors. Anyone can send a gift wrap, so a gift wrap is checked by its recipient.
    pub authors: List<PublicKey>,
    /// Event kinds.
    pub kinds: List<u16>,
    /// Accepts events only from authors allowed by a list, a group or an operator.
    pub only_allowed: bool,
}

/// Takes only events that the lists and the operators allow. Before the signature check, anybody could use the key of another, so
/// authors are checked after it.
pub(super) struct Listed {
    pub(super) stage: Stage,
    pub(super) administration: Arc<Administration>,
}

impl fmt::Debug for Listed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Listed")
            .field("stage", &self.stage)
            .finish_non_exhaustive()
    }
}

impl Policy for Listed {
    fn stage(&self) -> Stage {
        self.stage
    }

    fn check(&self, offered: &OfferedEvent<'_>) -> Answer {
        let (event, administration) = (offered.event, &self.administration);
        if self.stage == Stage::AfterSignature {
            if administration.takes_author(&event.owner()) {
                return Answer::ACCEPT;
            }
            return Answer::refuse(
                Refusal::DeniedAuthor,
                "blocked: this relay does not accept events from this author",
            );
        }
        if let Err(reason) = administration.check_kind(event.kind(), &event.owner()) {
            return Answer::refuse(Refusal::DeniedKind, reason);
        }
        if administration.denies_event(&event.id()) {
            return Answer::refuse(
                Refusal::DeniedEvent,
                "blocked: this relay does not accept this event",
            );
        }
        Answer::ACCEPT
    }
}
