//! Requests to join the relay and to leave it (NIP-43, RELAY-53).
//!
//! This handler turns requests into records of the settings, and does not store the requests. A request to join has its
//! invite code in a `claim` tag. The handler also refuses the kinds of NIP-43 that only the relay may sign.

use std::net::IpAddr;

use esker_db_api::BoxFuture;
use esker_events::Turn;
use esker_nostr::{Event, EventFields};
use parking_lot::Mutex;

use super::invites::{Invites, MembershipDecision};
use crate::{
    client::subscriber_network,
    handlers::{Handled, Handler, HandlerError, Incoming},
    kinds::{INVITE, JOIN, LEAVE, MEMBER_ADDED, MEMBER_REMOVED, MEMBERS, ROLE},
    node::{Node, SettingsDraft},
    policy::Senders,
    reason::PrefixedReason,
    settings::{Record, Settings},
    tags::values,
};

/// The seconds by which the time of a request may differ from the relay's.
const MAX_CLOCK_SKEW: u64 = 300;
/// The unknown codes that an address may send in a minute.
const GUESSES_PER_MINUTE: u32 = 10;

pub(crate) struct MemberHandler {
    /// The rate limit on unknown codes, for each IP address (in IPv6, each /64).
    guesses: Mutex<Senders<IpAddr>>,
}

impl MemberHandler {
    pub(crate) fn new() -> Self {
        Self {
            guesses: Senders::new(),
        }
    }

    /// Decides about one event, and limits how fast a client can guess codes.
    fn decide(
        &self,
        settings: &Settings,
        Incoming { event, client }: &Incoming,
        now: i64,
    ) -> MembershipDecision {
        let kind = event.kind();
        if !matches!(kind, JOIN | LEAVE) {
            let detail = format!("only the relay signs events of kind {kind}");
            return MembershipDecision::Refused(PrefixedReason::blocked(detail));
        }
        if event.created_at().abs_diff(now) > MAX_CLOCK_SKEW {
            return MembershipDecision::Refused(PrefixedReason::invalid(
                "the request must be dated within five minutes of now; check your clock",
            ));
        }

        if kind == LEAVE {
            return Invites::new(settings).leave(event.pubkey(), now);
        }

        let code = values(event, "claim").next().unwrap_or_default();
        // A request without a code, or without a client (from a hook), is not a guess.
        let Some(client) = client.as_ref().filter(|_| !code.is_empty()) else {
            return Invites::new(settings).join(event.pubkey(), code, now);
        };

        // Past the limit, a valid code is refused too. The answer would otherwise show which codes are valid.
        let address = subscriber_network(client.address());
        let mut guesses = self.guesses.lock();
        let counted = guesses.count(
            address,
            GUESSES_PER_MINUTE,
            now,
            "with wrong invite codes, your IP address",
        );
        if let Err(reason) = counted {
            return MembershipDecision::Refused(reason);
        }

        let claim = Invites::new(settings).join(event.pubkey(), code, now);
        // The attempt was counted in advance. Take that back if the code exists.
        if !matches!(claim, MembershipDecision::Unknown) {
            guesses.forgive(&address);
        }
        claim
    }
}

impl Handler for MemberHandler {
    fn wants(&self, node: &Node, event: &Event) -> bool {
        matches!(
            event.kind(),
            JOIN | LEAVE | INVITE | MEMBER_ADDED | MEMBER_REMOVED | MEMBERS | ROLE
        ) && node.settings().rules.has_members
    }

    fn batch(&self) -> usize {
        256
    }

    fn handle<'a>(
        &'a self,
        node: &'a Node,
        turn: &'a mut Turn<'_>,
        events: &'a [Incoming],
    ) -> BoxFuture<'a, Result<Vec<Handled>, HandlerError>> {
        Box::pin(async move {
            let mut draft = SettingsDraft::begin(node, turn).await?;
            let now = node.clock.now();

            // The draft's settings include the earlier requests of this batch, so an invite's limit on uses holds
            // within a batch.
            let mut answer = |incoming| match self.decide(&draft.after, incoming, now) {
                MembershipDecision::Accepted(reason, records) => {
                    draft.add(Record::together(records));
                    Handled::Accepted(reason.into())
                }
                MembershipDecision::Refused(reason) => Handled::Refused(reason.into()),
                MembershipDecision::Unknown => {
                    Handled::Refused(PrefixedReason::restricted("this invite code is not valid").into())
                }
            };
            let answers = events.iter().map(&mut answer).collect();

            if !draft.is_empty() {
                draft.finish(turn).await?;
            }
            Ok(answers)
        })
    }

    /// Loads the committed records, so that a membership is in force before the client gets its answer.
    fn committed<'a>(&'a self, node: &'a Node) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            if let Err(error) = node.read_changes().await {
                tracing::warn!(
                    error = error.report(),
                    "a new membership takes effect late on this node"
                );
            }
        })
    }
}
