//! The policy that applies the relay's settings to incoming events, and its exceptions (RELAY-36, 38).
//!
//! If any policy refuses an event, [`waiver`] decides whether an exception overrides that. An author may withdraw
//! events even after losing the right to write.

use std::{fmt, sync::Arc};

use esker_db_api::BoxFuture;
use esker_events_api::{Address, Error, EventStore, Filters, Targets, deletion, vanish};
use esker_nostr::{Canonical, Event, EventFields, Filter, kind};

use super::{Answer, OfferedEvent, Policy, Stage, Verdict};
use crate::{
    counters::Refusal,
    node::Node,
    reason::PrefixedReason,
    settings::{WriteRequest, is_withdrawal},
};

const RELAY_LIST: u16 = 10_002;

/// The most addresses of a deletion request that are looked up. Each is a filter of its own.
const ADDRESSES: usize = 20;

/// The number of newest events that each filter reads. A request counts only if it can remove one of them.
const NEWEST: u64 = 10;

/// Accepts the events that the node's settings allow. There is one instance for each [`Stage`].
pub(super) struct Admission(pub(super) Stage, pub(super) Arc<Node>);

impl fmt::Debug for Admission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Admission").field(&self.0).finish()
    }
}

impl Policy for Admission {
    fn stage(&self) -> Stage {
        self.0
    }

    fn check(&self, offered: &OfferedEvent<'_>) -> Answer {
        let keys = offered.client.map(|client| client.keys());
        let write = WriteRequest {
            event: offered.event,
            keys: keys.as_deref(),
            is_verified: self.0 == Stage::AfterSignature,
            now: offered.now,
        };
        match self.1.settings().may_write(&write) {
            Ok(()) => Answer::ACCEPT,
            Err((refusal, reason)) => Answer::refuse(refusal, reason),
        }
    }
}

/// Returns a lookup that may override a refusal, or `None` if the refusal is final.
///
/// A request to withdraw is accepted if it withdraws at least one event. Without that condition, anybody could fill a
/// closed relay with such requests, which are never removed. A stranger's event is accepted if it `follows_up`.
pub(super) fn waiver(
    node: &Arc<Node>,
    event: &Event,
    refused: &Verdict,
) -> Option<BoxFuture<'static, Verdict>> {
    use Refusal::{Age, DeniedAuthor, DeniedKind, DeniedWord, ProofOfWork};
    let is_waivable = matches!(
        refused,
        Verdict::Refuse {
            reason: Age | DeniedAuthor | DeniedKind | DeniedWord | ProofOfWork,
            ..
        }
    );

    // The signature may not have been checked yet. The answer to a forged request would reveal whether the author has
    // events on this relay.
    let is_request = is_waivable && is_withdrawal(event.kind());
    let is_follow_up = matches!(
        refused,
        Verdict::Refuse {
            reason: DeniedAuthor,
            ..
        }
    ) && node.settings().may_follow_up(event, node.clock.now());
    if !is_request && !is_follow_up || event.verify().is_err() {
        return None;
    }

    let node = Arc::clone(node);
    let event = event.clone();
    let refused = refused.clone();
    Some(Box::pin(async move {
        let is_accepted = if is_request {
            withdraws(&node, &event).await
        } else {
            follows_up(&node, &event).await
        };
        match is_accepted {
            Ok(true) => Verdict::Accept,
            Ok(false) => refused,
            Err(error) => Verdict::refuse(Refusal::Other, PrefixedReason::failure(&error)),
        }
    }))
}

/// True if an event is a version of a stored one, or the relay list (NIP-65) of a stored event's author.
async fn follows_up(node: &Node, event: &Event) -> Result<bool, Error> {
    let own = Filter::default().authors([event.pubkey()]).limit(1);
    let earlier = match event.kind() {
        RELAY_LIST => own,
        number if kind::is_addressable(number) => own.kinds([number]).tag('d', [event.identifier()]),
        number => own.kinds([number]),
    };
    Ok(!node.store.query([earlier].into()).await?.is_empty())
}

/// True if a request withdraws an event of the store or of its quarantine, or is stored already.
async fn withdraws(node: &Node, request: &Event) -> Result<bool, Error> {
    let store = &*node.store;
    // Events may move between the store and the quarantine in either direction meanwhile, so the store is read both
    // before and after the quarantine.
    let found = in_store(node, request).await?
        || in_quarantine(node, request).await?
        || in_store(node, request).await?;
    Ok(found || store.contains(vec![request.id()]).await? == [true])
}

/// True for a request to vanish that names this relay or all relays.
fn is_honoured(node: &Node, request: &Event) -> bool {
    vanish::honours(request, &node.settings().rules.info.all_urls())
}

/// True if a request withdraws a stored event.
pub(crate) async fn in_store(node: &Node, request: &Event) -> Result<bool, Error> {
    let store: &dyn EventStore = &*node.store;
    let author = request.pubkey();
    let own = Filter::default().authors([author]).until(request.created_at());
    let Targets { ids, addresses } = Targets::of(request);

    // A request to vanish covers all earlier events of its owner. A deletion request covers those that it names by id,
    // or by address (kind, author and `d` tag). Gift wraps (NIP-59) are found by their recipient, in the `p` tag.
    let filters: Filters = if is_honoured(node, request) {
        let wraps = Filter::default()
            .kinds([kind::GIFT_WRAP])
            .tag('p', [author.to_string()]);
        [own, wraps.until(request.created_at())]
            .map(|filter| filter.limit(NEWEST))
            .into()
    } else {
        let at = |address: &Address| own.clone().kinds([address.kind]).tag('d', [&*address.identifier]);
        let wraps = Filter::default()
            .ids(ids.iter().copied())
            .kinds([kind::GIFT_WRAP]);
        let named = [
            Filter::default().ids(ids).authors([author]),
            wraps.tag('p', [author.to_string()]),
        ];
        let all = named.into_iter().chain(addresses.iter().take(ADDRESSES).map(at));
        all.map(|filter| filter.limit(NEWEST)).collect()
    };

    // No request removes a request to vanish, and a deletion request does not remove another.
    let is_reached = |event: Canonical<'_>| {
        let is_exempt = event.kind() == kind::VANISH || event.kind() == request.kind();
        event.owner() == author && !is_exempt
    };
    let found = store.query(filters).await?;
    Ok(found.iter().any(|json| is_reached(Canonical::new(json))))
}

/// True if a request withdraws an event in the quarantine, or an old version.
async fn in_quarantine(node: &Node, request: &Event) -> Result<bool, Error> {
    let Some(quarantine) = node.store.quarantine() else {
        return Ok(false);
    };
    let versions = node.old_versions(request.pubkey()).await?;
    if is_honoured(node, request) {
        let until = request.created_at();
        return Ok(versions.iter().any(|old| old.created_at() <= until)
            || quarantine.has_events_of(request.pubkey(), until).await?);
    }

    let targets = Targets::of(request);
    let is_reached = |event: Event| {
        // An event that is named by id always counts. One that is named by address counts only if it is not newer than
        // the request.
        let is_named = targets.name(event.id(), None) || deletion::blocks(request.created_at(), &event);
        is_named && event.owner() == request.pubkey()
    };
    let held = quarantine.find(targets.clone()).await?;
    Ok(held
        .iter()
        .filter_map(esker_events_api::quarantine::Held::event)
        .chain(
            versions
                .into_iter()
                .filter(|old| targets.name(old.id(), Address::of(old).as_ref())),
        )
        .any(is_reached))
}
