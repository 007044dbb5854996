//! Decides whether an answer has all events of one second. A range of time cannot be divided below a second,
//! so a relay's cap on results could hide some.
//!
//! A relay does not announce its cap, so the catch-up infers it from the sizes of other answers, and from `COUNT`
//! (NIP-45). In doubt, the second counts as incomplete.

use esker_nostr::Filter;

use crate::{Failure, Synchronisation, answer::RelayMessage, peer::SHORT_TIMEOUT, refusal::RefusalCause};

/// A way to learn a relay's events. Each may have its own cap.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ListingMethod {
    Reconciliation,
    Pages,
}

impl Synchronisation<'_> {
    /// Returns `true` if the `size` events that the relay has returned for one second are all that it has.
    /// `second` is the filter for that second. If `size` is `None`, the relay is asked for it.
    pub(super) async fn has_whole_second(
        &mut self,
        second: &Filter,
        size: Option<usize>,
        method: ListingMethod,
    ) -> Result<bool, Failure> {
        match self.examine_second(second, size, method).await {
            Err(Failure::Refused(refusal))
                if matches!(refusal.cause, RefusalCause::Size | RefusalCause::Permanent) =>
            {
                Ok(false)
            }
            other => other,
        }
    }

    /// Does the work of `has_whole_second`, with the cheapest evidence first.
    async fn examine_second(
        &mut self,
        second: &Filter,
        size: Option<usize>,
        method: ListingMethod,
    ) -> Result<bool, Failure> {
        let size = match size {
            Some(size) => size,
            None => self.size(second, usize::MAX, method).await?,
        };
        let always = Filter {
            since: None,
            until: None,
            limit: None,
            ..second.clone()
        };

        // An answer that is smaller than another is not capped.
        if size < self.catch_up.limits.largest(method) || self.size(&always, size, method).await? > size {
            return Ok(true);
        }

        // The filter for all time has returned no more events, so any event in another second proves a cap.
        let time = second.until.unwrap_or_default();
        let mut is_capped = self.size(&always.clone().since(time + 1), 0, method).await? > 0;
        is_capped = is_capped || time > 0 && self.size(&always.clone().until(time - 1), 0, method).await? > 0;
        // Nothing else shows a cap, but people choose round numbers for one.
        let is_round = size.is_multiple_of(10) || size >= 16 && size.is_power_of_two();
        if !is_capped && !is_round {
            return Ok(true);
        }

        // A `COUNT` may have the same cap, so a capped relay must first show that it can count higher.
        let counts_more = !is_capped || self.count(&always).await? > Some(size as u64);
        if !counts_more {
            return Ok(false);
        }

        let exact = Filter {
            limit: None,
            ..second.clone()
        };
        let Some(count) = self.count(&exact).await? else {
            return Ok(false);
        };
        self.store_arrived().await?;
        // The second is complete if the answer had as many events as the relay counts. After pages, it is enough
        // that the store has that many, except in a dry run (`only_compares`), which stores nothing.
        Ok(count <= size as u64
            || method == ListingMethod::Pages
                && count <= self.store.count([exact].into()).await?
                && !self.only_compares)
    }

    /// The number of events that the relay returns for a filter, counted until it is above `most`.
    async fn size(&mut self, filter: &Filter, most: usize, method: ListingMethod) -> Result<usize, Failure> {
        let size = match method {
            ListingMethod::Reconciliation => self.size_of_set(filter, most).await?,
            ListingMethod::Pages => self.size_of_page(filter, most as u64 + 1).await?,
        };
        self.catch_up.limits.note_size(method, size);
        Ok(size)
    }

    /// The relay's own count of the events of a filter, if it can count (NIP-45).
    async fn count(&mut self, filter: &Filter) -> Result<Option<u64>, Failure> {
        if !self.catch_up.limits.counts {
            return Ok(None);
        }

        let id = self.peer.new_id();
        self.peer
            .send(vec![format!(r#"["COUNT","{id}",{filter}]"#)])
            .await?;

        match self
            .peer
            .answer(Some(2 * SHORT_TIMEOUT), |answer| answer.request() == Some(&id))
            .await
        {
            Ok(RelayMessage::Count(_, count)) => Ok(count),
            Err(Failure::Refused(refusal)) if refusal.cause == RefusalCause::Rate => {
                Err(Failure::Refused(refusal))
            }
            Err(Failure::Interrupted) => Err(Failure::Interrupted),
            // After any other outcome, the relay is not asked to count again.
            answer => {
                self.catch_up.limits.counts = false;
                match answer {
                    Ok(_) | Err(Failure::Refused(_)) => Ok(None),
                    Err(failure) => Err(failure),
                }
            }
        }
    }
}
