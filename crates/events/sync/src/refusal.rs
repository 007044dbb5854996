//! Classifies the refusals of a remote relay, so that a sync can decide whether to authenticate, wait, ask for less or
//! give up.
//!
//! NIP-01's prefixes, such as `rate-limited:`, settle few cases, and many relays do not use them. So the words of a
//! reason count too. The phrases here are those of the relays strfry, khatru, nostr-rs-relay and Esker.

use std::time::Duration;

use crate::relay_message::StatedReason;

/// The longest wait that a relay can ask for.
const WAIT_MAX: Duration = Duration::from_hours(1);

/// The refusal of a request or an event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RelayRefusal {
    /// The reason as the relay gave it.
    pub(crate) text: String,
    pub(crate) cause: RefusalCause,
    /// The time that the relay asks to wait.
    pub(crate) wait: Option<Duration>,
    /// True for a `NOTICE`, which may be about something else.
    pub(crate) is_notice: bool,
    /// The text in lower case, without any filter that it quotes.
    words: String,
}

/// The cause of a refusal, which decides how to react.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RefusalCause {
    /// The client must authenticate.
    Auth,
    /// The client must wait, for however long it takes.
    Rate,
    /// The client must ask for less.
    Size,
    /// A few more attempts may succeed.
    Transient,
    /// No further attempt will succeed.
    Permanent,
}

/// Phrases that ask the client to slow down.
const RATE_PHRASES: &[&str] = &[
    "rate-limit",
    "rate limit",
    "ratelimit",
    "slow down",
    "too fast",
    "too frequent",
    "too many requests",
];
/// Words that show that "subscription" means a paid plan, and not a `REQ`.
const PAYMENT_PHRASES: &[&str] = &["paid", "pay", "premium", "buy", "sats", "quota"];
/// Phrases that say that a request or its result is too large.
const SIZE_PHRASES: &[&str] = &[
    "too many",
    "too large",
    "too big",
    "too long",
    "too high",
    "too wide",
    "took longer",
    "exceed",
    "max",
    "limit",
];
/// Phrases that say that the relay cannot process such a request at all, so a retry is useless.
const NOT_UNDERSTOOD: &[&str] = &[
    "unknown",
    "unsupported",
    "not support",
    "parse",
    "disabled",
    "bad req",
    "bad msg",
    "invalid",
];

/// The beginnings of the reasons for an event that is out of date, and so is not missing at the relay.
const OBSOLETE: &[&str] = &[
    "replaced:",
    "deleted:",
    "blocked: a deletion event",
    "blocked: its owner asked to vanish",
    "invalid: this event has expired",
    "invalid: event expired",
    "invalid: the event has already expired",
];

impl RelayRefusal {
    /// The refusal in an `OK`, a `CLOSED` or a `NEG-ERR`.
    pub(crate) fn of(reason: StatedReason) -> Self {
        let mut refusal = Self::new(reason.text, false);
        refusal.wait = reason.wait.map(|wait| wait.min(WAIT_MAX));
        // A `NEG-ERR` can state the most events that the relay reconciles, which shows that the request was too
        // large.
        if reason.has_maximum && refusal.cause != RefusalCause::Rate {
            refusal.cause = RefusalCause::Size;
        }
        refusal
    }

    /// The refusal in a `NOTICE` that was the only answer.
    pub(crate) fn notice(text: String) -> Self {
        Self::new(text, true)
    }

    /// A failure that Esker describes itself.
    pub(crate) fn own(cause: RefusalCause, text: impl Into<String>) -> Self {
        Self {
            text: text.into(),
            cause,
            wait: None,
            is_notice: false,
            words: String::new(),
        }
    }

    fn new(text: String, is_notice: bool) -> Self {
        // A quoted filter begins at `{`. Cut it off, because it may contain words such as `limit`.
        let words = text.split('{').next().unwrap_or_default().to_lowercase();
        let mut refusal = Self {
            text,
            cause: RefusalCause::Permanent,
            wait: None,
            is_notice,
            words,
        };
        refusal.cause = refusal.classify();
        refusal
    }

    /// Derives the cause from the words. The first matching rule applies.
    fn classify(&self) -> RefusalCause {
        // strfry puts `ERROR:` before the prefix.
        let prefix = self.words.trim_start_matches("error: ").split(':').next();
        match prefix.unwrap_or_default() {
            "rate-limited" => RefusalCause::Rate,
            _ if self.mentions(&["auth-required"]) => RefusalCause::Auth,
            // Too many open subscriptions are cured by waiting, although the words sound like a limit on size.
            _ if self.is_about_subscriptions() => RefusalCause::Rate,
            // Waiting does not help with these prefixes, whatever follows them. A smaller request may.
            "restricted" | "invalid" | "pow" | "payment-required" if self.is_about_size() => {
                RefusalCause::Size
            }
            "restricted" | "invalid" | "pow" | "payment-required" => RefusalCause::Permanent,
            _ if self.has_phrase(RATE_PHRASES) => RefusalCause::Rate,
            _ if self.is_about_size() => RefusalCause::Size,
            _ if (self.is_error() || self.is_notice) && !self.mentions(NOT_UNDERSTOOD) => {
                RefusalCause::Transient
            }
            _ => RefusalCause::Permanent,
        }
    }

    /// Like `mentions`, but only at the start of a word: `unlimited` is not about a limit.
    fn has_phrase(&self, phrases: &[&str]) -> bool {
        let mut found = phrases.iter().flat_map(|phrase| self.words.match_indices(phrase));
        found.any(|(start, _)| !self.words[..start].ends_with(char::is_alphabetic))
    }

    fn is_about_size(&self) -> bool {
        // `limited to 20 filters` is about size, but `limited to members` is about permission.
        let limited_to = self.words.split_once("limited to ");
        self.has_phrase(SIZE_PHRASES) && limited_to.is_none_or(|(_, rest)| rest.starts_with(char::is_numeric))
    }

    /// Returns `true` if the text contains any of these lower-case strings.
    pub(crate) fn mentions(&self, words: &[&str]) -> bool {
        words.iter().any(|word| self.words.contains(word))
    }

    /// Returns `true` if authenticating may help. The stem matches "authenticate" and "authentication".
    pub(crate) fn asks_for_key(&self) -> bool {
        self.cause == RefusalCause::Auth || self.mentions(&["authenticat"])
    }

    /// Returns `true` if the relay blames itself rather than the request, or gives no reason.
    pub(crate) fn is_error(&self) -> bool {
        self.words.is_empty() || self.words.starts_with("error") || self.words.starts_with("closed")
    }

    /// Returns `true` if this connection has too many subscriptions.
    pub(crate) fn is_about_subscriptions(&self) -> bool {
        let is_counted = self.mentions(&["concurrent", "too many subscriptions"])
            || self.mentions(&["subscriptions"]) && !self.has_phrase(PAYMENT_PHRASES);
        is_counted && self.is_about_size()
    }

    /// Returns `true` if the relay has the event after all, or had nobody to pass an ephemeral one on to.
    pub(crate) fn is_delivery(&self) -> bool {
        self.words.starts_with("duplicate:") || self.words.starts_with("mute:")
    }

    /// Returns `true` if the relay knows that the event is replaced, deleted or expired.
    pub(crate) fn is_obsolete(&self) -> bool {
        OBSOLETE.iter().any(|start| self.words.starts_with(start))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn relay_46_the_reasons_of_real_relays_are_understood() {
        for (text, is_notice, cause) in [
            (
                "ERROR: auth-required: requested filter requires authentication",
                false,
                RefusalCause::Auth,
            ),
            (
                "rate-limited: there is a bug in the client, no one should be making so many requests",
                false,
                RefusalCause::Rate,
            ),
            ("blocked: slow down, please", false, RefusalCause::Rate),
            (
                "restricted: writing is limited to paid subscriptions",
                false,
                RefusalCause::Permanent,
            ),
            (
                "blocked: limited to active subscriptions",
                false,
                RefusalCause::Permanent,
            ),
            (
                "blocked: subscriptions give unlimited access",
                false,
                RefusalCause::Permanent,
            ),
            (
                "blocked: quota exceeded, see our subscriptions",
                false,
                RefusalCause::Size,
            ),
            (
                "restricted: only members may post too frequently",
                false,
                RefusalCause::Permanent,
            ),
            (
                "invalid: your clock runs too fast",
                false,
                RefusalCause::Permanent,
            ),
            (
                "pow: 28 bits are needed, to slow down spam",
                false,
                RefusalCause::Permanent,
            ),
            ("blocked: limited to 20 subscriptions", false, RefusalCause::Rate),
            (
                "restricted: too many subscriptions, pay for more",
                false,
                RefusalCause::Rate,
            ),
            ("restricted: too many authors", false, RefusalCause::Size),
            (
                "rate-limited: limited to paid subscriptions",
                false,
                RefusalCause::Rate,
            ),
            ("ERROR: too many concurrent REQs", true, RefusalCause::Rate),
            ("blocked: too many query results", false, RefusalCause::Size),
            (
                "ERROR: bad req: filter validation failed: too many kinds in filter: 4",
                false,
                RefusalCause::Size,
            ),
            ("event exceeded max size", true, RefusalCause::Size),
            (
                "error: the query took longer than 5s: {\"kinds\":[1]}",
                false,
                RefusalCause::Size,
            ),
            (
                "error: database is locked: {\"limit\":1}",
                false,
                RefusalCause::Transient,
            ),
            ("CLOSED", false, RefusalCause::Transient),
            ("welcome", true, RefusalCause::Transient),
            (
                "ERROR: bad msg: negentropy disabled",
                true,
                RefusalCause::Permanent,
            ),
            ("could not parse command", true, RefusalCause::Permanent),
            (
                "blocked: can't handle empty filters",
                false,
                RefusalCause::Permanent,
            ),
            (
                "restricted: this relay serves only its members",
                false,
                RefusalCause::Permanent,
            ),
        ] {
            assert_eq!(RelayRefusal::new(text.into(), is_notice).cause, cause, "{text}");
        }
    }
}
