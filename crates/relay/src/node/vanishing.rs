//! Decides whom requests to vanish (NIP-62) concern. Each [`Part`](super::Part) then forgets those keys.

use std::collections::HashMap;

use esker_events_api::vanish;
use esker_nostr::{Event, EventFields as _, PublicKey};

use super::Node;

/// The keys that have *vanished*, each with the time of its request to delete all its data (NIP-62).
pub(crate) type Vanished = HashMap<PublicKey, i64>;

/// The seconds by which a client's clock may be behind, so that its request to vanish seems older than its membership.
const VANISH_SKEW: i64 = 300;

/// True if a request to vanish ends a membership: the key had joined before the request. A membership that begins in
/// the future was dated by a wrong clock, so it ends too.
pub(crate) fn ends_membership(requested_at: i64, joined_at: i64, now: i64) -> bool {
    joined_at <= requested_at.saturating_add(VANISH_SKEW) || joined_at > now.saturating_add(VANISH_SKEW)
}

impl Node {
    /// The keys that these requests make vanish from this relay.
    pub(crate) fn vanished_by<'e>(&self, requests: impl Iterator<Item = &'e Event>) -> Vanished {
        // A request counts only if it is addressed to this relay or to all relays. A key's latest request applies.
        let urls = self.settings().rules.info.all_urls();
        let mut vanished = Vanished::new();
        for request in requests.filter(|request| vanish::honours(request, &urls)) {
            let until = vanished.entry(request.pubkey()).or_insert(i64::MIN);
            *until = request.created_at().max(*until);
        }
        vanished
    }
}
