//! Decides what a client may read (RELAY-06, 26, 37).

use esker_nostr::{Filter, PublicKey, Reader, SortedList};

use super::{Settings, has, standing::Standing};
use crate::{reason::PrefixedReason, text};

/// The private kinds and a client's keys, which together decide which private events the client may see.
#[derive(Debug, Clone)]
pub(crate) struct Access(Reader);

impl Settings {
    /// Decides whether a client with these keys may ask for these filters. The error is the reason for a
    /// refusal.
    pub(crate) fn may_read(&self, keys: &[PublicKey], filters: &[Filter]) -> Result<Access, PrefixedReason> {
        // A relay whose stored settings are damaged serves only the operators that its configuration names.
        self.check_readable(keys)?;

        let access = self.access(keys);
        let is_member = |key| matches!(self.standing(key), Standing::Member | Standing::Reader);
        let unmet_demand = if self.limits_readers() {
            (!keys.iter().any(is_member)).then_some("its members")
        } else {
            (self.rules.demands.auth_to_read && access.keys().is_empty()).then_some("authenticated clients")
        };

        match unmet_demand {
            Some(whom) if keys.is_empty() => Err(PrefixedReason::auth_required(format!(
                "this relay serves only {whom} (NIP-42)"
            ))),
            Some(whom) => Err(PrefixedReason::restricted(format!(
                "this relay serves only {whom}, and does not accept your key"
            ))),
            None => filters
                .iter()
                .try_for_each(|filter| self.check_filter(filter))
                .map(|()| access),
        }
    }

    /// Decides whether a client without keys may read at all, whatever its filters.
    pub(crate) fn may_read_anonymously(&self) -> Result<Access, PrefixedReason> {
        self.may_read(&[], &[])
    }

    /// Determines which private events the holder of these keys may see. Banned keys are ignored.
    pub(crate) fn access(&self, keys: &[PublicKey]) -> Access {
        let keys = keys.iter().filter(|key| self.standing(key) != Standing::Banned);
        Access(Reader {
            private_kinds: self.fixed.private_kinds.clone(),
            keys: keys.copied().collect(),
        })
    }

    /// Checks a filter against the configured demands: that it names only certain kinds, or names ids, authors
    /// or a tag.
    pub(super) fn check_filter(&self, filter: &Filter) -> Result<(), PrefixedReason> {
        let demands = &self.rules.demands;
        let kinds = filter.kinds.as_deref().unwrap_or_default();
        let allowed = &demands.read_kinds;
        if !allowed.is_empty() && (kinds.is_empty() || !kinds.iter().all(|kind| has(allowed, kind))) {
            return Err(PrefixedReason::restricted(format!(
                "on this relay, a filter must specify kinds; allowed kinds: {}",
                text::kinds(allowed)
            )));
        }

        let is_addressed = filter.ids.is_some() || filter.authors.is_some() || !filter.tags.is_empty();
        if demands.read_by_address && !is_addressed {
            return Err(PrefixedReason::restricted(
                "on this relay, a filter must specify ids, authors or a tag",
            ));
        }
        Ok(())
    }

    /// Returns `true` if a client gets its `AUTH` challenge only when a request needs a key, and not when it connects
    /// (RELAY-207).
    pub(crate) fn defers_challenge(&self) -> bool {
        // Any filter can match the events of a private room, so a relay with rooms cannot tell which requests need a
        // key.
        let has_rooms = self.rules.has_rooms;
        let each_read_needs_key = self.limits_readers() || self.rules.demands.auth_to_read;
        // No request tells whether its client would get a group's limits.
        let mut groups = self.rules.groups.iter();
        let has_own_limits = groups.any(|group| group.subscriptions.is_some() || group.limit_max.is_some());
        self.rules.auth_on_demand && !has_rooms && !each_read_needs_key && !has_own_limits
    }

    /// True if anybody may ask for everything. Only then does the relay show how busy it is.
    pub(crate) fn is_public(&self) -> bool {
        // A read policy is the embedding program's own check of filters, which may refuse anybody.
        !self.fixed.has_read_policies && self.may_read(&[], &[Filter::default()]).is_ok()
    }
}

impl Access {
    /// The client's authenticated keys, except banned ones.
    pub(crate) fn keys(&self) -> &SortedList<PublicKey> {
        &self.0.keys
    }

    pub(crate) fn reader(&self) -> &Reader {
        &self.0
    }

    /// Restricts a filter so that it excludes other people's private events, by setting its `reader`. A filter that
    /// cannot match a private kind gets no restriction.
    pub(crate) fn restrict(&self, filter: &mut Filter) {
        let private = &self.0.private_kinds;
        let names_private = |kinds: &SortedList<u16>| kinds.iter().any(|kind| has(private, kind));
        let finds_private = filter.kinds.as_ref().map_or(!private.is_empty(), names_private);
        filter.reader = finds_private.then(|| self.0.clone());
    }
}

/// Returns `true` if a restricted filter asks for private events that the client would get by authenticating another
/// key. An example is a filter for direct messages to Alice from a client that has authenticated only as Bob.
///
/// The result depends on the filter alone, because consulting the store would leak whether such events exist.
pub(crate) fn may_gain_by_auth(filter: &Filter) -> bool {
    // `Access::restrict` sets a reader only on a filter that can match a private kind.
    let Some(Reader { keys, .. }) = &filter.reader else {
        return false;
    };

    let recipients = filter
        .tags
        .iter()
        .filter(|tag| tag.name == 'p')
        .flat_map(|tag| tag.values.iter());
    let recipients: Vec<_> = recipients
        .filter_map(|value| PublicKey::from_hex(value))
        .collect();
    // A filter without kinds or recipients matches private events only incidentally.
    if filter.kinds.is_none() && recipients.is_empty() {
        return false;
    }

    let mut named_keys = recipients
        .iter()
        .chain(filter.authors.as_deref().unwrap_or_default())
        .peekable();
    // Authenticating helps a client that has no key yet, or whose filter names only keys that it does not have.
    keys.is_empty() || named_keys.peek().is_some() && !named_keys.any(|key| has(keys, key))
}
