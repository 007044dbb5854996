//! Runs a relay's policies in order, until one refuses the event.
//!
//! A policy that returns a [`Lookup`] interrupts its stage. The caller awaits it with [`Policies::finish`], which then asks
//! the remaining policies.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
};

use esker_db_api::BoxFuture;
use esker_nostr::Event;

use super::{
    Answer, OfferedEvent, Policy, Stage, Verdict,
    admission::{Admission, waiver},
    event_limits,
    privacy::HonouredPrivacy,
    protected::ProtectedEvents,
    rate::AuthorRate,
    signers,
    strangers::StrangerLimits,
    vanish_requests::HonourableVanishRequests,
};
use crate::{client::Client, counters::Refusal, node::Node, reason::PrefixedReason};

/// The policies of a relay, by stage.
pub(crate) struct Policies {
    node: Arc<Node>,
    before_signature: Vec<Arc<dyn Policy>>,
    after_signature: Vec<Arc<dyn Policy>>,
}

/// The state of an event after all policies of a stage, or after those up to a lookup.
pub(crate) enum PolicyProgress {
    Decided(Verdict),
    Pending(Lookup),
}

/// A lookup, and the policies that are asked after it.
pub(crate) struct Lookup {
    verdict: BoxFuture<'static, Verdict>,
    stage: Stage,
    next_policy: usize,
    /// True if the lookup must see the effects of the earlier events of its connection.
    pub(crate) reads_store: bool,
}

impl Lookup {
    pub(crate) fn stage(&self) -> Stage {
        self.stage
    }
}

impl Policies {
    /// Lists the relay's own policies before the added ones.
    pub(crate) fn new(node: &Arc<Node>, added: Vec<Arc<dyn Policy>>) -> Self {
        let url_is_known = node.settings().rules.info.has_url();
        let urls = node.settings().rules.info.all_urls();
        let own: [Arc<dyn Policy>; 8] = [
            Arc::new(ProtectedEvents),
            Arc::new(HonouredPrivacy(Arc::clone(node))),
            Arc::new(HonourableVanishRequests { url_is_known, urls }),
            Arc::new(Admission(Stage::BeforeSignature, Arc::clone(node))),
            Arc::new(Admission(Stage::AfterSignature, Arc::clone(node))),
            Arc::new(signers::rate(Arc::clone(node))),
            Arc::new(AuthorRate::new(Arc::clone(node))),
            Arc::new(StrangerLimits::new(Arc::clone(node))),
        ];

        let (before_signature, after_signature) = event_limits::policies(node)
            .into_iter()
            .chain(own)
            .chain(added)
            .partition(|policy| policy.stage() == Stage::BeforeSignature);
        Self {
            node: Arc::clone(node),
            before_signature,
            after_signature,
        }
    }

    /// Asks the policies of a stage, up to the first refusal or lookup.
    pub(crate) fn check(&self, stage: Stage, offered: &OfferedEvent<'_>) -> PolicyProgress {
        self.check_from(stage, 0, offered)
    }

    /// Asks the policies of both stages about an event whose signature is valid. An event from another relay
    /// has no client.
    pub(crate) async fn decide(&self, client: Option<&Arc<Client>>, event: &Event) -> Verdict {
        let offered = OfferedEvent {
            client,
            event,
            size: event.json().len(),
            now: self.node.clock.now(),
        };

        for stage in [Stage::BeforeSignature, Stage::AfterSignature] {
            let verdict = match self.check(stage, &offered) {
                PolicyProgress::Decided(verdict) => verdict,
                PolicyProgress::Pending(lookup) => self.finish(lookup, offered).await,
            };
            if verdict != Verdict::Accept {
                return verdict;
            }
        }
        Verdict::Accept
    }

    /// Waits for a lookup, then asks the rest of its stage.
    pub(crate) async fn finish(&self, mut lookup: Lookup, offered: OfferedEvent<'_>) -> Verdict {
        loop {
            let verdict = lookup.verdict.await;
            if verdict != Verdict::Accept {
                return verdict;
            }
            match self.check_from(lookup.stage, lookup.next_policy, &offered) {
                PolicyProgress::Decided(verdict) => return verdict,
                PolicyProgress::Pending(next) => lookup = next,
            }
        }
    }

    /// Asks the policies of a stage from the index `first` on, up to the first refusal or lookup.
    fn check_from(&self, stage: Stage, first: usize, offered: &OfferedEvent<'_>) -> PolicyProgress {
        let policies = match stage {
            Stage::BeforeSignature => &self.before_signature,
            Stage::AfterSignature => &self.after_signature,
        };
        let is_signer_message = signers::counts(&self.node, offered.event);

        for (index, policy) in policies.iter().enumerate().skip(first) {
            if is_signer_message && policy.exempts_signers() {
                continue;
            }

            // A panic must not unwind the verification thread, which is also checking the events of other clients.
            let result = catch_unwind(AssertUnwindSafe(|| policy.check(offered))).unwrap_or_else(|_| {
                tracing::error!(?policy, "a policy panicked");
                let reason =
                    PrefixedReason::error("the relay could not check this event against its policies");
                Answer::refuse(Refusal::Policy, reason)
            });

            // A refused request to delete or vanish is accepted after all if it would remove stored events. Finding
            // that out takes a lookup that reads the store (RELAY-36).
            let (verdict, reads_store) = match result {
                Answer::Decided(Verdict::Accept) => continue,
                Answer::Decided(refused) => match waiver(&self.node, offered.event, &refused) {
                    Some(verdict) => (verdict, true),
                    None => return PolicyProgress::Decided(refused),
                },
                Answer::Pending(verdict) => (verdict, policy.reads_store()),
            };
            return PolicyProgress::Pending(Lookup {
                verdict,
                stage,
                next_policy: index + 1,
                reads_store,
            });
        }
        PolicyProgress::Decided(Verdict::Accept)
    }
}
