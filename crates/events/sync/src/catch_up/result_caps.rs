//! Decides whether a relay has returned all of its events of one second.
//!
//! A relay may silently cap the number of events in an answer, so the catch-up asks again for the older rest of a range
//! of time. That cannot work within one second, because filters have no finer times. If an answer has only events of
//! one second, the cap may therefore have hidden some.
//!
//! The cap is inferred from the sizes of other answers, and from `COUNT` (NIP-45). In doubt, the second counts as
//! incomplete.

use esker_nostr::Filter;

use crate::{
    Failure, Synchronisation, peer::SHORT_TIMEOUT, refusal::RefusalCause, relay_message::RelayMessage,
};

/// A way to learn a relay's events. Each may have its own cap.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ListingMethod {
    /// A NIP-77 exchange, which lists ids.
    Reconciliation,
    /// `REQ`s with a limit, which return events.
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
        // If the relay refuses a request as too large, or permanently, the doubt remains. Retrying would not help.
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
        let all_time = Filter {
            since: None,
            until: None,
            limit: None,
            ..second.clone()
        };

        // 1. The answer was not capped if the relay has given a larger one, earlier or for the same filter over all
        //    time.
        if size < self.state.catch_up.limits.largest(method)
            || self.size(&all_time, size, method).await? > size
        {
            return Ok(true);
        }

        // 2. The answer for all time was no larger than that for this second. So if the relay has even one match in a
        //    later or an earlier second, it has capped that answer.
        let time = second.until.unwrap_or_default();
        let mut is_capped = self.size(&all_time.clone().since(time + 1), 0, method).await? > 0;
        is_capped =
            is_capped || time > 0 && self.size(&all_time.clone().until(time - 1), 0, method).await? > 0;
        // Without such a match, only the size can hint at a cap, because operators choose round numbers for one.
        let is_round = size.is_multiple_of(10) || size >= 16 && size.is_power_of_two();
        if !is_capped && !is_round {
            return Ok(true);
        }

        // 3. Ask the relay to count. A `COUNT` may have the same cap, so a relay that is known to cap must first count
        //    more than `size` events over all time. `None`, from a relay that cannot count, is less than any `Some`.
        let counts_more = !is_capped || self.count(&all_time).await? > Some(size as u64);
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

        // Wait until the downloaded events are stored, so that the local count includes them.
        self.store_arrived().await?;
        // The second is complete if the answer had as many events as the relay counts. With `Pages`, it is also enough
        // that the local store has that many, except in a dry run, which stores nothing.
        Ok(count <= size as u64
            || method == ListingMethod::Pages
                && count <= self.store.count([exact].into()).await?
                && !self.options.is_dry_run)
    }

    /// The number of events that the relay returns for a filter. Counting may stop once the number is above `most`, so
    /// a `most` of 0 only asks whether there is any event.
    async fn size(&mut self, filter: &Filter, most: usize, method: ListingMethod) -> Result<usize, Failure> {
        let size = match method {
            ListingMethod::Reconciliation => self.size_of_set(filter, most).await?,
            ListingMethod::Pages => self.size_of_page(filter, most as u64 + 1).await?,
        };
        self.state.catch_up.limits.note_size(method, size);
        Ok(size)
    }

    /// The relay's own count of the events of a filter, if it can count (NIP-45).
    async fn count(&mut self, filter: &Filter) -> Result<Option<u64>, Failure> {
        if !self.state.catch_up.limits.counts {
            return Ok(None);
        }

        let id = self.state.peer.new_id();
        self.state
            .peer
            .send(vec![format!(r#"["COUNT","{id}",{filter}]"#)])
            .await?;

        match self
            .state
            .peer
            .await_answer(Some(2 * SHORT_TIMEOUT), |answer| answer.request() == Some(&id))
            .await
        {
            Ok(RelayMessage::Count(_, count)) => Ok(count),
            Err(Failure::Refused(refusal)) if refusal.cause == RefusalCause::Rate => {
                Err(Failure::Refused(refusal))
            }
            Err(Failure::Interrupted) => Err(Failure::Interrupted),
            // After any other outcome, the relay is not asked to count again.
            answer => {
                self.state.catch_up.limits.counts = false;
                match answer {
                    Ok(_) | Err(Failure::Refused(_)) => Ok(None),
                    Err(failure) => Err(failure),
                }
            }
        }
    }
}
