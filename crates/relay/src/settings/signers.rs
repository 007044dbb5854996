//! The exception for remote signers (NIP-46) and wallets (NIP-47), whose apps use keys that no operator knows
//! (RELAY-175).
//!
//! With `signers_and_wallets`, any client may send these kinds and subscribe to them, even on a relay that
//! otherwise serves only allowed authors.

use esker_nostr::{Filter, kind::GROUP_MESSAGE};

use super::Settings;

/// The kind with the list of a wallet's methods. Of the kinds that signers and wallets use, only this one is
/// stored.
const WALLET_INFO: u16 = 13194;

/// True for requests, responses and notifications, which are ephemeral and encrypted.
///
/// Kinds 23194 to 23197 belong to wallets, and 24133 to remote signers.
pub(crate) fn is_message(kind: u16) -> bool {
    matches!(kind, 23194..=23197 | 24133)
}

fn is_signer_kind(kind: u16) -> bool {
    is_message(kind) || kind == WALLET_INFO
}

/// True if a filter asks only for the kinds of signers and wallets, and names their authors, their recipients
/// or the requests that they answer.
fn is_signer_filter(filter: &Filter) -> bool {
    let kinds = filter.kinds.as_deref().unwrap_or_default();
    !kinds.is_empty()
        && kinds.iter().copied().all(is_signer_kind)
        && filter.search.is_none()
        && (filter.authors.is_some() || filter.tags.iter().any(|tag| matches!(tag.name, 'e' | 'p')))
}

impl Settings {
    /// True if the exception is on. Damaged settings close the relay for signers too.
    pub(crate) fn serves_signers(&self) -> bool {
        self.rules.signers_and_wallets && self.is_readable(&[])
    }

    /// True if any client may send this kind.
    pub(super) fn is_open_kind(&self, kind: u16) -> bool {
        self.rules.signers_and_wallets && is_signer_kind(kind)
    }

    /// True if the rate limit for signers applies to this kind, instead of the others.
    pub(crate) fn has_signer_rate(&self, kind: u16) -> bool {
        self.rules.signers_and_wallets && is_message(kind)
    }

    /// True if any client may subscribe with these filters.
    pub(crate) fn is_signer_request(&self, filters: &[Filter]) -> bool {
        let is_open = |filter: &Filter| is_signer_filter(filter) && self.check_filter(filter).is_ok();
        !filters.is_empty() && self.serves_signers() && filters.iter().all(is_open)
    }

    /// Returns a note for an operator who has allowed a kind, if strangers still cannot use it.
    pub(crate) fn note_on_allowed_kind(&self, kind: u16) -> Option<String> {
        let remedy = if is_signer_kind(kind) {
            "; to admit remote signers and wallets, set `policy.signers_and_wallets = true` and reload the relay"
        } else if kind == GROUP_MESSAGE && !self.rules.accept_group_messages && !self.rules.accept_replies {
            "; to admit their group messages, set `policy.accept_group_messages = true` and reload the relay"
        } else {
            ""
        };

        let action = if self.limits_writers() { "write" } else { "read" };
        // A limit on writers keeps strangers from sending any kind. Signers and wallets must also read their
        // answers, so a limit on readers stops them too.
        let is_limited = self.limits_writers() || self.limits_readers() && is_signer_kind(kind);
        (is_limited && !self.is_open_kind(kind))
            .then(|| format!("only allowed authors may {action} here, and allowing kind {kind} does not change that{remedy}"))
    }
}
