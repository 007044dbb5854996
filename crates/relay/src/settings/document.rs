//! The information document (NIP-11, RELAY-09). It is derived from the same functions that make the relay's
//! decisions, so the two always agree.

use esker_nostr::{
    kind,
    message::{MAX_FILTERS, MAX_ID_CHARACTERS},
};
use serde_json::{Map, Value, json};

use super::{Settings, has};

/// The homepage of the software, which NIP-11 wants to be a URL. The document has no `software` while the
/// package names none.
const HOMEPAGE: &str = env!("CARGO_PKG_HOMEPAGE");

/// The event kinds that the relay accepts by default. A configured group of authors can have its own list instead.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Kinds {
    Only(Vec<u16>),
    AllExcept(Vec<u16>),
}

impl Settings {
    /// Returns the kinds that the configuration or an operator names: the accepted ones if `are_taken`, and
    /// otherwise the refused ones.
    pub(crate) fn decided_kinds(&self, are_taken: bool) -> Vec<u16> {
        let list = &self.rules.lists.kinds;
        let listed = list.allowed.iter().chain(list.denied.iter()).copied();
        let mut kinds: Vec<u16> = self.stored.kinds().chain(listed).collect();
        kinds.sort_unstable();
        kinds.dedup();
        kinds.retain(|kind| self.takes_kind(*kind) == are_taken);
        kinds
    }

    /// Returns the accepted kinds. If the configuration has no allow list, the relay accepts all but the refused ones.
    pub(crate) fn kinds(&self) -> Kinds {
        if self.rules.lists.kinds.allowed.is_empty() {
            Kinds::AllExcept(self.decided_kinds(false))
        } else {
            Kinds::Only(self.decided_kinds(true))
        }
    }

    /// Returns the NIPs that the relay supports. Some depend on its settings:
    ///
    /// - NIPs 17 and 59, private messages, need gift wraps to be accepted, and to be served only to those involved.
    /// - NIP-62 needs the relay's URL, or a request to vanish could not name it.
    /// - NIP-67, hints in `EOSE`, needs `limit_extra`: the events that a result may have beyond its `limit`, so that it
    ///   includes all events of its last second.
    /// - NIP-78 needs application data to be served only to its author.
    pub(crate) fn nips(&self) -> Vec<u16> {
        let fixed = &self.fixed;
        let guards_gift_wraps =
            has(&fixed.private_kinds, &kind::GIFT_WRAP) && self.takes_kind(kind::GIFT_WRAP);

        let supported = [
            (1, true),
            (9, true),
            (11, true),
            (13, self.rules.demands.pow_bits > 0),
            (17, guards_gift_wraps),
            (29, self.rules.has_rooms),
            (40, true),
            (42, true),
            (43, self.rules.has_members),
            (45, true),
            (50, fixed.has_search),
            (59, guards_gift_wraps),
            (62, self.rules.info.has_url()),
            (67, self.rules.eose_hints && fixed.limits.limit_extra > 0),
            (70, true),
            (77, fixed.limits.reconciliations > 0),
            (78, self.guards_app_data()),
            (86, true),
            (98, true),
        ];

        supported
            .into_iter()
            .filter_map(|(nip, is)| is.then_some(nip))
            .collect()
    }

    /// Builds the document.
    pub(crate) fn document(&self, epoch: Option<u64>) -> Value {
        let info = self.info();
        // A client can resume reading at an offset of the change log (RELAY-15). A restore gives the log a new
        // epoch, which tells the client that its offset is no longer valid.
        let epoch = epoch.map(|epoch| format!("{epoch:016x}"));
        let texts = [
            ("name", info.name),
            ("description", info.description),
            ("icon", info.icon),
            ("banner", info.banner),
            ("pubkey", info.pubkey),
            ("contact", info.contact),
            ("posting_policy", info.posting_policy),
            ("terms_of_service", info.terms_of_service),
            ("privacy_policy", info.privacy_policy),
            ("payments_url", self.rules.payments_url.clone()),
            ("software", HOMEPAGE.into()),
            ("version", env!("CARGO_PKG_VERSION").into()),
            ("self", self.own_key.map_or_default(|key| key.to_string())),
            ("epoch", epoch.unwrap_or_default()),
        ];

        let texts = texts.into_iter().filter(|(_, text)| !text.is_empty());
        let mut document: Map<_, _> = texts.map(|(name, text)| (name.into(), text.into())).collect();

        document.insert("supported_nips".into(), self.nips().into());
        document.insert("limitation".into(), self.limitation());
        document.extend(self.rules.fees.clone().map(|fees| ("fees".into(), fees)));
        if self.rules.has_rooms {
            document.insert("nip29".into(), json!({ "subgroups": true }));
        }
        document.into()
    }

    /// Builds the document's field `limitation`.
    fn limitation(&self) -> Value {
        let limits = &self.fixed.limits;
        let demands = &self.rules.demands;
        let mut limitation = json!({
            "max_message_length": limits.message_bytes,
            "max_subscriptions": limits.subscriptions,
            "max_filters": limits.filters.min(MAX_FILTERS),
            "max_limit": limits.limit_max,
            "default_limit": limits.limit_default.min(limits.limit_max),
            "max_subid_length": MAX_ID_CHARACTERS,
            "max_event_tags": limits.event_tags,
            "created_at_upper_limit": limits.created_at_ahead_secs,
            "auth_required": self.may_read_anonymously().is_err(),
        });

        // A program that embeds the relay can add its own checks of events. The relay does not know what they demand,
        // so it then lists the restrictions that it knows of, and never states that there are none.
        let knows_all = !self.fixed.has_write_policies;
        if knows_all || demands.pow_bits > 0 {
            limitation["min_pow_difficulty"] = demands.pow_bits.into();
        }

        let is_paid = self.rules.fees.is_some() && self.limits_writers();
        if knows_all || is_paid {
            limitation["payment_required"] = is_paid.into();
        }

        let is_restricted = self.limits_writers()
            || demands.auth_to_write
            || demands.pow_bits > 0
            || matches!(self.kinds(), Kinds::Only(_));
        if knows_all || is_restricted {
            limitation["restricted_writes"] = is_restricted.into();
        }
        limitation
    }
}
