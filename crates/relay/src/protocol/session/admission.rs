//! The admission of filters, and the end of requests whose client has lost its right to read (RELAY-37).

use std::{mem::take, panic::AssertUnwindSafe};

use esker_nostr::Filter;
use futures_util::FutureExt as _;

use super::{Session, filters};
use crate::{
    policy::{ReadRequest, ReadVerdict},
    settings::has,
};

const BANNED: &str = "restricted: a key of this connection was banned; send the request again";

/// Filters that a client may read, unless its rights were revoked since.
#[derive(Debug, Clone, Copy)]
pub(super) struct Admitted {
    revocations: u32,
}

impl Session {
    /// Checks the filters of a request, and leaves out what this client may not read. The error is the reason for a refusal.
    pub(super) async fn admit(&self, filters: &mut Vec<Filter>) -> Result<Admitted, String> {
        filters::check(filters, &self.relay.limits)?;
        self.review();
        let access = self
            .relay
            .node
            .settings()
            .may_read(&self.client.keys(), filters)?;
        let admitted = {
            let mut state = self.lock();
            state.readers = state
                .readers
                .iter()
                .chain(access.keys().iter())
                .copied()
                .collect();
            Admitted {
                revocations: state.revocations,
            }
        };
        for policy in &self.relay.read_policies {
            let request = ReadRequest {
                client: &self.client,
                keys: access.keys(),
                filters,
            };
            match AssertUnwindSafe(async { policy.check(request).await })
                .catch_unwind()
                .await
            {
                Ok(ReadVerdict::Accept) => {}
                Ok(ReadVerdict::Narrow(narrowed)) => *filters = narrowed,
                Ok(ReadVerdict::Refuse(reason)) => return Err(reason),
                Err(_) => {
                    return Err("error: the relay could not check this request against its policies".into());
                }
            }
        }
        let fixed = std::sync::Arc::clone(&self.relay.node.settings().fixed);
        for filter in filters.iter_mut() {
            *filter = fixed.indexes.apply(std::mem::take(filter));
            access.restrict(filter);
        }
        let whom = if !filters.is_empty() && filters.iter().all(Filter::needs_key) {
            "their author and recipients"
        } else if self.is_shut_out(filters).await? {
            "the group's members"
        } else {
            return Ok(admitted);
        };
        let prefix = if self.client.keys().is_empty() {
            "auth-required"
        } else {
            "restricted"
        };
        Err(format!("{prefix}: these events are only for {whom} (NIP-42)"))
    }

    /// True if the filters ask for nothing but rooms that this client may not read (RELAY-58).
    async fn is_shut_out(&self, filters: &[Filter]) -> Result<bool, String> {
        let node = &self.relay.node;
        if filters.is_empty() || !node.guards_events() {
            return Ok(false);
        }
        let is_shut_out = self.visibility().is_shut_out(filters).await;
        is_shut_out.map_err(|error| format!("error: {error}"))
    }

    /// Checks that nothing was revoked while a request waited.
    pub(super) fn confirm(&self, admitted: Admitted) -> Result<(), String> {
        if self.lock().revocations == admitted.revocations {
            return Ok(());
        }
        let allowed = self.relay.node.settings().may_read(&self.client.keys(), &[]);
        Err(allowed.err().unwrap_or_else(|| BANNED.into()))
    }

    /// Ends all requests if the settings no longer give the client what they were admitted with.
    pub(crate) fn review(&self) {
        let allowed = self.relay.node.settings().may_read(&self.client.keys(), &[]);
        let mut state = self.lock();
        let reason = match allowed {
            Ok(access) if state.readers.iter().all(|key| has(access.keys(), key)) => return,
            Ok(_) => BANNED.into(),
            Err(reason) => reason,
        };
        state.revocations += 1;
        take(&mut state.readers);
        let (open, reconciliations) = (take(&mut state.open), take(&mut state.reconciliations));
        for open in open.values() {
            state.drop_query(&open.subscription);
        }
        drop(state);
        for (id, open) in open {
            self.ended(&open);
            if open.is_to_changes {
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
