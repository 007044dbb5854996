//! The admission of filters, and the end of requests whose client has lost its right to read (RELAY-37).
//!
//! To *admit* a request is to check it against the limits, the settings and the read policies, and to narrow its
//! filters to what the client may read. The settings can change at any time. If the client loses its right to read, or
//! one of its keys is banned, `review` ends the open requests and counts a *revocation*. A request that was still
//! waiting finds out through `confirm`, which compares that count with the one at its admission.
//!
//! A request *for a signer* only waits for messages of a remote signer or a wallet. It needs no right to read, so only
//! some revocations affect it, and those have a count of their own.

use std::{mem::take, panic::AssertUnwindSafe};

use esker_nostr::Filter;
use futures_util::FutureExt as _;

use super::{Session, SessionState, filters};
use crate::{
    policy::{ReadRequest, ReadVerdict},
    reason::PrefixedReason,
    settings::{has, may_gain_by_auth},
};

const BANNED: &str = "a key of this connection was banned; send the request again";

/// Proof that a request was admitted. It holds until the session counts another revocation.
#[derive(Debug, Clone, Copy)]
pub(super) struct Admitted {
    /// The session's count of revocations at the time of admission.
    revocations: u32,
    pub(super) is_for_signer: bool,
}

impl SessionState {
    fn revocations_of(&self, is_for_signer: bool) -> u32 {
        if is_for_signer {
            self.signer_revocations
        } else {
            self.revocations
        }
    }
}

impl Session {
    /// Admits a `COUNT`, `CHANGES` or `NEG-OPEN`, and narrows its filters to what this client may read.
    pub(super) async fn admit(&self, filters: &mut Vec<Filter>) -> Result<Admitted, PrefixedReason> {
        let admitted = self.admit_filters(filters, false).await?;

        // If authenticating could reveal more events, send the `AUTH` challenge now. Unlike a `REQ`, these requests
        // have no `EOSE` with which to ask for a key (RELAY-207).
        if filters.iter().any(may_gain_by_auth) {
            self.client.ensure_challenged(&self.outbound);
        }
        Ok(admitted)
    }

    /// Admits a `REQ`. Any client may use one to wait for the messages of a signer or a wallet (RELAY-175).
    pub(super) async fn admit_req(&self, filters: &mut Vec<Filter>) -> Result<Admitted, PrefixedReason> {
        let mut admitted = self.admit_filters(filters, true).await?;

        // A read policy may have replaced the filters with ones that need the right to read after all. The request is
        // then admitted again as an ordinary one.
        if admitted.is_for_signer && !self.relay.node.settings().is_signer_request(filters) {
            self.confirm(admitted)?;
            admitted = Admitted {
                revocations: self.lock().revocations,
                is_for_signer: false,
            };
            self.relay.node.settings().may_read(&self.client.keys(), &[])?;
        }
        Ok(admitted)
    }

    /// Counts the replies that read plugins have cached for this client against the connection's memory (RELAY-18).
    fn charge_plugin_replies(&self) {
        let bytes = self.client.plugin_replies.lock().bytes();
        let mut state = self.lock();
        state
            .plugin_reply_memory
            .get_or_insert_with(|| self.charge(0))
            .set(bytes);
    }

    /// Runs the checks that all requests share. Only a `REQ` (`is_req`) can count as a request for a signer.
    async fn admit_filters(
        &self,
        filters: &mut Vec<Filter>,
        is_req: bool,
    ) -> Result<Admitted, PrefixedReason> {
        filters::check(filters, &self.relay.limits)?;
        // A change of the settings must end older requests before this one notes the count of revocations.
        self.review();

        let settings = self.relay.node.snapshot();
        let is_for_signer = is_req && settings.is_signer_request(filters);
        let access = if is_for_signer {
            settings.access(&self.client.keys())
        } else {
            settings.may_read(&self.client.keys(), filters)?
        };

        // Add the keys of this request to `admitted_keys`, so that `review` notices when one of them is banned.
        let admitted = {
            let mut state = self.lock();
            state.admitted_keys = state
                .admitted_keys
                .iter()
                .chain(access.keys().iter())
                .copied()
                .collect();
            Admitted {
                revocations: state.revocations_of(is_for_signer),
                is_for_signer,
            }
        };

        for policy in &self.relay.read_policies {
            let request = ReadRequest {
                client: &self.client,
                keys: access.keys(),
                filters,
            };
            let verdict = AssertUnwindSafe(async { policy.check(request).await })
                .catch_unwind()
                .await;
            self.charge_plugin_replies();

            match verdict {
                Ok(ReadVerdict::Accept) => {}
                Ok(ReadVerdict::Narrow(narrowed)) => *filters = narrowed,
                Ok(ReadVerdict::Refuse(text)) => return Err(PrefixedReason::parse(text)),
                Err(_) => {
                    return Err(PrefixedReason::error(
                        "the relay could not check this request against its policies",
                    ));
                }
            }
        }

        // Adapt each filter to the store's optional indexes, and hide other people's private events. This comes after
        // the policies, so that none of them can undo it.
        for filter in filters.iter_mut() {
            *filter = settings.fixed.indexes.apply(take(filter));
            access.restrict(filter);
        }

        // Refuse a request that can find nothing, so that the client learns that it needs another key.
        let whom = if !filters.is_empty() && filters.iter().all(Filter::needs_key) {
            "their author and recipients"
        } else if self.is_shut_out(filters).await? {
            "the group's members"
        } else {
            return Ok(admitted);
        };
        let detail = format!("these events are only for {whom} (NIP-42)");
        Err(PrefixedReason::unauthorized(&self.client.keys(), detail))
    }

    /// True if the filters ask for nothing but rooms that this client may not read (RELAY-58).
    async fn is_shut_out(&self, filters: &[Filter]) -> Result<bool, PrefixedReason> {
        let node = &self.relay.node;
        if filters.is_empty() || !node.guards_events() {
            return Ok(false);
        }
        let is_shut_out = self.visibility().is_shut_out(filters).await;
        is_shut_out.map_err(|error| PrefixedReason::failure(&error))
    }

    /// Checks that nothing was revoked while a request waited.
    pub(super) fn confirm(&self, admitted: Admitted) -> Result<(), PrefixedReason> {
        if self.lock().revocations_of(admitted.is_for_signer) == admitted.revocations {
            return Ok(());
        }

        // Without filters, `may_read` checks only the general right to read. If that remains, a key was banned.
        let allowed = self.relay.node.settings().may_read(&self.client.keys(), &[]);
        Err(allowed
            .err()
            .unwrap_or_else(|| PrefixedReason::restricted(BANNED)))
    }

    /// Ends the open requests if the client has lost its right to read, or if a key that they were admitted with is
    /// banned.
    pub(crate) fn review(&self) {
        let settings = self.relay.node.settings();
        let allowed = settings.may_read(&self.client.keys(), &[]);
        let mut state = self.lock();
        let reason = match allowed {
            Ok(access) if state.admitted_keys.iter().all(|key| has(access.keys(), key)) => return,
            Ok(_) => PrefixedReason::restricted(BANNED),
            Err(reason) => reason,
        };
        state.revocations += 1;

        // Subscriptions for signers need no right to read, so they outlast its loss, but not a ban.
        let spares_signers =
            settings.serves_signers() && !state.admitted_keys.iter().any(|key| settings.is_banned(key));
        if !spares_signers {
            state.signer_revocations += 1;
            take(&mut state.admitted_keys);
        }

        let open: Vec<_> = state
            .open
            .extract_if(|_, open| !(spares_signers && open.is_for_signer))
            .collect();
        let reconciliations = take(&mut state.reconciliations);
        for (_, open) in &open {
            state.drop_query(&open.subscription);
        }
        drop(state);

        for (id, open) in open {
            self.cancel_removed(&open);
            if open.follows_changes {
                self.refuse_changes(&id, &reason);
            } else {
                self.refuse(&id, &reason);
            }
        }
        for id in reconciliations.keys() {
            self.refuse_reconciliation(id, &reason);
        }
    }
}
