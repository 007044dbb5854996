//! Demands on an event that a configuration can add: no denied words, and a recent time (RELAY-26).

use esker_nostr::EventFields;

use super::{Answer, OfferedEvent, Policy, Stage};
use crate::{counters::Refusal, reason::PrefixedReason, settings::shown_text, text::has_word};

/// Refuses events whose content, title or profile contains any of these words, except for reports. Only whole words
/// match: there must be no letter or digit directly before or after the match. In scripts without spaces, such as Chinese, a word matches
/// anywhere.
#[derive(Debug)]
pub struct NoWords(Vec<String>);

impl NoWords {
    /// Creates the policy. Entries may be phrases, and matching is case-insensitive.
    pub fn new(words: impl IntoIterator<Item = String>) -> Self {
        Self(words.into_iter().map(|word| word.to_lowercase()).collect())
    }
}

impl Policy for NoWords {
    fn stage(&self) -> Stage {
        Stage::BeforeSignature
    }

    fn check(&self, offered: &OfferedEvent<'_>) -> Answer {
        let content = shown_text(offered.event);
        match self.0.iter().find(|word| has_word(&content, word)) {
            Some(word) => Answer::refuse(Refusal::DeniedWord, PrefixedReason::denied_word(word)),
            None => Answer::ACCEPT,
        }
    }
}

/// Refuses events whose `created_at` is more than this many seconds in the past. Gift wraps are exempt,
/// because their timestamps are randomised, and so are events from other relays.
#[derive(Debug)]
pub struct MaxAge(pub i64);

impl Policy for MaxAge {
    fn stage(&self) -> Stage {
        Stage::BeforeSignature
    }

    fn check(&self, offered: &OfferedEvent<'_>) -> Answer {
        let max = self.0;
        let event = offered.event;
        if offered.client.is_none()
            || event.created_at() >= offered.now.saturating_sub(max)
            || event.kind() == esker_nostr::kind::GIFT_WRAP
        {
            return Answer::ACCEPT;
        }

        let age = offered.now.saturating_sub(event.created_at());
        let detail = format!("created_at may be at most {max} seconds in the past, but it is {age}");
        Answer::refuse(Refusal::Age, PrefixedReason::invalid(detail))
    }
}
