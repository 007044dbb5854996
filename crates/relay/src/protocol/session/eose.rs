//! The end of a `REQ`'s stored events: the hint of its `EOSE` (RELAY-13, 215), and the private events for a client
//! that authenticates after it has asked (RELAY-216).
//!
//! Most client libraries repeat a request after an `AUTH` only if it was refused. A request that also asks for public
//! events is not refused, so the relay answers it in two parts:
//!
//! 1. The public events come first. The challenge follows them, because nostr-sdk without a signer stops reading at a
//!    challenge. The `EOSE` is withheld for a while, because most libraries close a query when it arrives.
//! 2. After an `AUTH`, the filters are admitted again, with the client's key. A *successor*, which is a new
//!    subscription with the same id, then replaces the first. It reads only the stored events of private kinds, so that
//!    no event arrives twice.
//!
//! The hint of an `EOSE` tells whether the stored events are complete (NIP-67), and whether authenticating would reveal
//! more.

use std::{sync::Arc, time::Duration};

use esker_events_api::{Filters, Selection};
use esker_live::Subscription;
use esker_nostr::{Filter, message::Completeness};
use tokio::time::Instant;

use super::{Session, SessionState, admission::Admitted, filters, queries::PendingRead};
use crate::settings::{has, may_gain_by_auth};

/// The progress of a subscription that is answered in two parts. The client's `AUTH` advances `stage`, and the query
/// advances `public`, in either order. The successor starts when the first is `Admitted` and the second is past `Reading`.
pub(super) struct PrivatePart {
    stage: PrivateStage,
    public: PublicPart,
}

/// The progress of the private part. The stages follow each other in this order.
enum PrivateStage {
    /// The client has not authenticated. These are the subscription's filters.
    Anonymous(Filters),
    /// The read policies are checking the filters with the client's key.
    Admitting,
    /// The filters have passed, and wait for the end of the public events.
    Admitted(Filters),
    /// A successor reads the private events. `needs_key` is true if yet another key would reveal more.
    Reading { needs_key: bool },
}

/// The progress of the subscription's public events.
#[derive(Clone, Copy)]
enum PublicPart {
    /// Its stored events are being read.
    Reading,
    /// The stored events were sent, but their `EOSE` was not. This is the completeness that it will report.
    EoseWithheld(Option<Completeness>),
    EoseSent,
}

/// The wait for a client's `AUTH`. A connection has only one, so an anonymous client is delayed only once.
#[derive(Clone, Copy, Default)]
pub(super) enum AuthWait {
    /// No request has needed the wait yet.
    #[default]
    Unused,
    /// Each `EOSE` that an `AUTH` could affect is withheld until this time.
    Until(Instant),
    /// The wait has run out, and no further `EOSE` is withheld for it.
    Over,
}

/// What an `EOSE` tells the client.
#[derive(Clone, Copy)]
struct Hint {
    /// True if authenticating with another key would reveal more.
    needs_key: bool,
    completeness: Option<Completeness>,
}

impl Hint {
    /// The hint for a client that has got only the public events.
    fn before_auth(completeness: Option<Completeness>) -> Self {
        Self {
            needs_key: true,
            completeness,
        }
    }
}

impl Session {
    /// Returns the private part of a new request, if an `AUTH` would add one.
    pub(super) fn private_part(&self, admitted: Admitted, filters: &Filters) -> Option<PrivatePart> {
        let may_gain = filters.iter().any(may_gain_by_auth)
            && !admitted.is_for_signer
            && !self.client.has_key()
            && self.relay.node.settings().rules.auth_wait_ms > 0;
        may_gain.then(|| PrivatePart {
            stage: PrivateStage::Anonymous(Arc::clone(filters)),
            public: PublicPart::Reading,
        })
    }

    /// Handles the end of a query for stored events: sends the `EOSE`, withholds it, or starts the private part.
    pub(super) fn end_stored(&self, subscription: &Arc<Subscription>, query: &Selection) {
        let completeness = query.completeness();
        let mut state = self.lock();
        let SessionState { open, auth_wait, .. } = &mut *state;
        // Compare the pointers, because the client may have reused the id for another subscription meanwhile.
        let part = open
            .get_mut(subscription.id())
            .filter(|open| Arc::ptr_eq(&open.subscription, subscription))
            .and_then(|open| open.private_part.as_mut());
        let Some(part) = part else {
            drop(state);
            let needs_key = self.needs_key(query.filters());
            return self.challenge_and_send_eose(
                subscription,
                Hint {
                    needs_key,
                    completeness,
                },
            );
        };

        match (&part.stage, part.public) {
            // The public events have ended, and the client has no key yet.
            (PrivateStage::Anonymous(_), _) => {
                self.client.send_challenge(&self.outbound);
                if self.begin_auth_wait(auth_wait) {
                    part.public = PublicPart::EoseWithheld(completeness);
                } else {
                    part.public = PublicPart::EoseSent;
                    self.send_eose(subscription, Hint::before_auth(completeness));
                }
            }

            // The public events have ended after an `AUTH`, so the private ones come before the `EOSE`.
            (PrivateStage::Admitting | PrivateStage::Admitted(_), _) => {
                part.public = PublicPart::EoseWithheld(completeness);
                self.start_successor_if_ready(&mut state, subscription.id());
            }

            // The private events have ended, and one `EOSE` closes both parts.
            (&PrivateStage::Reading { needs_key }, PublicPart::EoseWithheld(public)) => {
                // The two parts stop at different times, so no single `until` continues both.
                let is_finished = [public, completeness] == [Some(Completeness::Finish); 2];
                let completeness = is_finished.then_some(Completeness::Finish);
                self.challenge_and_send_eose(
                    subscription,
                    Hint {
                        needs_key,
                        completeness,
                    },
                );
            }
            // The private events have ended, but the `EOSE` went out before the client authenticated.
            (PrivateStage::Reading { .. }, _) => subscription.stored_done_without_eose(),
        }
    }

    /// Returns `true` if the filters ask for events that another key would reveal.
    fn needs_key(&self, filters: &[Filter]) -> bool {
        let of_rooms = |filter| self.relay.node.guards_events() && self.visibility().may_gain_by_auth(filter);
        filters
            .iter()
            .any(|filter| may_gain_by_auth(filter) || of_rooms(filter))
    }

    /// Sends `EOSE`. If the request needs a key, the challenge comes first (RELAY-207, 215).
    fn challenge_and_send_eose(&self, subscription: &Subscription, hint: Hint) {
        // Without `eose_hints`, a client that has a key is not challenged again. NDK answers each challenge by
        // repeating its requests, which never ends if one of them asks for other people's private events.
        if hint.needs_key && (self.relay.node.settings().rules.eose_hints || !self.client.has_key()) {
            self.client.send_challenge(&self.outbound);
        }
        self.send_eose(subscription, hint);
    }

    /// Sends `EOSE`, with its hint if the settings enable hints. Live events follow it.
    fn send_eose(
        &self,
        subscription: &Subscription,
        Hint {
            needs_key,
            completeness,
        }: Hint,
    ) {
        if !self.relay.node.settings().rules.eose_hints {
            subscription.stored_done(None);
        } else if needs_key {
            subscription.stored_done_before_auth(completeness);
        } else {
            subscription.stored_done(completeness);
        }
    }

    /// Begins the connection's wait if it has had none. Returns `false` if the wait is over.
    fn begin_auth_wait(&self, wait: &mut AuthWait) -> bool {
        if matches!(wait, AuthWait::Unused) {
            let millis = self.relay.node.settings().rules.auth_wait_ms;
            *wait = AuthWait::Until(Instant::now() + Duration::from_millis(millis.into()));
        }
        !matches!(wait, AuthWait::Over)
    }

    /// Sends each withheld `EOSE` if the wait for an `AUTH` has run out. Otherwise returns the end of the wait, if
    /// there is one.
    pub(super) fn expire_auth_wait(&self, state: &mut SessionState) -> Option<Instant> {
        let AuthWait::Until(end) = state.auth_wait else {
            return None;
        };
        if Instant::now() < end {
            return Some(end);
        }

        state.auth_wait = AuthWait::Over;
        for open in state.open.values_mut() {
            if let Some(part) = &mut open.private_part
                && let (PrivateStage::Anonymous(_), PublicPart::EoseWithheld(completeness)) =
                    (&part.stage, part.public)
            {
                part.public = PublicPart::EoseSent;
                self.send_eose(&open.subscription, Hint::before_auth(completeness));
            }
        }
        None
    }

    /// Starts the private part of each subscription after an `AUTH`. A subscription whose filters are refused with the
    /// key is closed.
    pub(super) async fn add_private_parts(&self) {
        // Mark all subscriptions as `Admitting` first. Otherwise the wait could run out and send the `EOSE` of one,
        // while a read policy checks another.
        let mut anonymous = Vec::new();
        for open in self.lock().open.values_mut() {
            if let Some(part) = &mut open.private_part
                && let PrivateStage::Anonymous(filters) = &part.stage
            {
                anonymous.push((Arc::clone(&open.subscription), Arc::clone(filters)));
                part.stage = PrivateStage::Admitting;
            }
        }

        for (subscription, filters) in anonymous {
            let mut filters = filters.to_vec();

            // `reader` restricts a filter to what the anonymous client could see. Admission sets it anew, with the key.
            for filter in &mut filters {
                filter.reader = None;
            }
            if let Err(reason) = self.admit_req(&mut filters).await {
                if self.end_subscription(&subscription) {
                    self.refuse(subscription.id(), &reason);
                }
                continue;
            }
            let settings = self.relay.node.snapshot();
            self.set_limits(&settings, self.group(&settings), &mut filters);

            // If the client has lost a right meanwhile, the subscription is gone.
            let mut state = self.lock();
            let open = state.open.get_mut(subscription.id());
            if let Some(part) = open.and_then(|open| open.private_part.as_mut()) {
                part.stage = PrivateStage::Admitted(filters.into());
                self.start_successor_if_ready(&mut state, subscription.id());
            }
        }
    }

    /// Hands a subscription to its successor, once its filters are admitted and its public events are sent.
    fn start_successor_if_ready(&self, state: &mut SessionState, id: &str) {
        let part = state.open.get_mut(id).and_then(|open| open.private_part.as_mut());
        let Some(part) = part.filter(|part| !matches!(part.public, PublicPart::Reading)) else {
            return;
        };
        let PrivateStage::Admitted(filters) = &part.stage else {
            return;
        };
        let filters = Arc::clone(filters);
        let part = PrivatePart {
            stage: PrivateStage::Reading {
                needs_key: self.needs_key(&filters),
            },
            public: part.public,
        };

        // No permit limits this registration, because a subscription gets at most one successor in this way.
        let successor = Subscription::new(id, Arc::clone(&self.outbound));
        let predecessor = state.open.remove(id);
        let (mut open, ready) =
            self.register(successor, &filters, filters::bytes(&filters), predecessor, None);
        open.private_part = Some(part);

        // The successor gets the live events of the whole filters, but its query reads only the private kinds.
        let private = filters.iter().map(only_private_kinds).collect();
        state.reads.push_back(PendingRead::Query {
            subscription: Arc::clone(&open.subscription),
            query: Selection::new(private, self.page_limits(), self.relay.limits.limit_extra),
            ready,
            store_time: Duration::ZERO,
        });
        state.open.insert(id.into(), open);

        self.read_queued.notify_one();
    }
}

/// Narrows an admitted filter to the private kinds. It matches nothing if it asks for none of them.
fn only_private_kinds(filter: &Filter) -> Filter {
    let private = filter
        .reader
        .iter()
        .flat_map(|reader| reader.private_kinds.iter());
    let is_asked = |kind: &&u16| filter.kinds.as_ref().is_none_or(|kinds| has(kinds, kind));
    filter.clone().kinds(private.filter(is_asked).copied())
}

#[cfg(test)]
mod tests;
