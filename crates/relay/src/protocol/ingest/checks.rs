//! The checks of a chunk on a verifying thread, from the cheapest to the most expensive.

use std::sync::Arc;

use esker_events_api::{Outcome, Rejection, admission};
use esker_nostr::{Event, EventFields};

use super::{
    Checked, IncomingEvent, IngestState,
    outcomes::{answer, log_failure, refuse},
};
use crate::{
    counters::Refusal,
    policy::{PolicyProgress, Stage, Verdict},
    reason::PrefixedReason,
};

impl IngestState {
    /// Checks the events of a chunk. Answers those that are refused or already stored, and returns the others.
    pub(super) fn check(&self, events: Vec<IncomingEvent>) -> Vec<Checked> {
        let now = self.node.clock.now();
        let parsed: Vec<_> = events
            .into_iter()
            .filter_map(|incoming| self.parse(incoming, now))
            .collect();

        // One read finds the duplicates. An event that waits for a lookup skips that read and the signature check, and
        // is queued again afterwards.
        let needs_no_lookup = |checked: &Checked| checked.lookup.is_none();
        let ids: Vec<_> = parsed
            .iter()
            .filter(|checked| needs_no_lookup(checked))
            .map(|checked| checked.event.id())
            .collect();
        if ids.is_empty() {
            return parsed;
        }
        let mut are_stored = match self.runtime.block_on(self.node.store.contains(ids)) {
            Ok(are_stored) => are_stored.into_iter(),
            Err(error) => {
                let (failed, waiting): (Vec<_>, _) = parsed.into_iter().partition(needs_no_lookup);
                for Checked { incoming, event, .. } in failed {
                    self.node.counters.events_failed.increment();
                    log_failure(&self.node, &error.to_string());
                    incoming.answer(event.id(), false, &PrefixedReason::failure(&error));
                }
                return waiting;
            }
        };

        parsed
            .into_iter()
            .filter_map(|checked| {
                if !needs_no_lookup(&checked) {
                    Some(checked)
                } else if are_stored.next() == Some(true) {
                    answer(&self.node, checked.incoming, &checked.event, &Outcome::Duplicate);
                    None
                } else {
                    self.verify(checked)
                }
            })
            .collect()
    }

    /// Parses an event and asks the policies before the signature check. `None` if it was refused.
    fn parse(&self, mut incoming: IncomingEvent, now: i64) -> Option<Checked> {
        let checked = |incoming, event| Checked {
            incoming,
            event,
            now,
            lookup: None,
        };

        // The event returns from a lookup, and has already passed the policies of this stage.
        if let Some(event) = incoming.prechecked.take() {
            return Some(checked(incoming, event));
        }

        match Event::parse(incoming.raw()) {
            // An expired event may still be stored, and must not be answered as a duplicate.
            Ok(event) if admission::is_expired(event.expiration(), now) => {
                let outcome = Outcome::Rejected(Rejection::Expired);
                answer(&self.node, incoming, &event, &outcome);
                None
            }
            Ok(event) => self.run_policies(Stage::BeforeSignature, checked(incoming, Arc::new(event))),
            Err(error) => {
                self.node.counters.refused(Refusal::Malformed).increment();
                incoming.refuse_malformed(&PrefixedReason::invalid(error));
                None
            }
        }
    }

    /// Checks a signature and asks the policies after it. `None` if the event was refused.
    fn verify(&self, checked: Checked) -> Option<Checked> {
        self.node.counters.verifications.increment();
        if let Err(error) = checked.event.verify() {
            let reason = PrefixedReason::invalid(error);
            refuse(
                &self.node,
                checked.incoming,
                &checked.event,
                Refusal::Signature,
                &reason,
            );
            return None;
        }
        self.run_policies(Stage::AfterSignature, checked)
    }

    /// Asks the policies of a stage. `None` if one of them refused the event.
    fn run_policies(&self, stage: Stage, mut checked: Checked) -> Option<Checked> {
        let offered = checked.incoming.describe(&checked.event, checked.now);
        match self.policies.check(stage, &offered) {
            PolicyProgress::Decided(Verdict::Accept) => {}
            PolicyProgress::Decided(Verdict::Refuse { reason, message }) => {
                refuse(
                    &self.node,
                    checked.incoming,
                    &checked.event,
                    reason,
                    &PrefixedReason::parse(message),
                );
                return None;
            }
            PolicyProgress::Pending(lookup) => checked.lookup = Some(lookup),
        }
        Some(checked)
    }
}
