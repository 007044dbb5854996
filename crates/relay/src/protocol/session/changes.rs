//! CHANGES: a client reads events in their order of arrival, starting after an offset that it has saved (RELAY-15).
//!
//! A request reads the change log page by page, and may then go on with live events. The client saves the offsets that
//! it gets, so a live event is held back until it is flushed to disk. An offset from another epoch is refused.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use esker_events_api::{
    Change, Error, EventStore, Filters, Guard as _, LogPosition, LogTail, Tailed,
    search::{Candidate, Matcher},
};
use esker_live::{Charge, Subscription};
use esker_nostr::{Canonical, Filter, RelayMessage};
use serde_json::{Map, Value};
use tokio::sync::{oneshot, watch};

use super::{Session, filters, queries::PendingRead};
use crate::{node::Visibility, reason::PrefixedReason};

const OTHER_EPOCH: &str =
    "the offset is from another store, or from before this store was restored; start over with since 0";

/// The position in the change log at which a client starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct StartPosition {
    /// The client gets the events with a greater offset.
    since: i64,
    /// The epoch that `since` belongs to, if the client names it.
    epoch: Option<u64>,
    /// Whether live events follow the stored ones.
    is_live: bool,
}

/// The state of a CHANGES request between two pages.
pub(super) struct ChangesRead {
    subscription: Arc<Subscription>,
    /// Set if the subscription replaces another with the same id. It resolves when the new one begins to get live
    /// events, and the first page waits for that.
    ready: Option<oneshot::Receiver<()>>,
    matcher: Matcher,
    start: StartPosition,
    /// The reader of the change log. It has no position before the first page.
    tail: LogTail,
    /// Counts the memory of `tail` against the connection's memory budget.
    memory: Charge,
}

/// The matching events in one page of the change log, with their offsets.
struct ChangesPage {
    events: Vec<(i64, Bytes)>,
    /// The offset of the log's end, if this page reached it.
    end: Option<i64>,
}

/// The reason why a CHANGES ends.
enum ChangesError {
    /// The client's offset does not belong to this store's log.
    OtherEpoch,
    Failed(Error),
}

impl From<Error> for ChangesError {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

impl Session {
    /// Handles a CHANGES message. The new subscription replaces an open one with the same id. If the request is
    /// refused, that open subscription ends too.
    pub(super) async fn changes(&self, id: &str, query: &[u8]) {
        if let Err(reason) = self.open_changes(id, query).await {
            self.close(id);
            self.refuse_changes(id, &reason);
        }
    }

    /// Checks the request, opens its subscription, and queues the read of its first page.
    async fn open_changes(&self, id: &str, query: &[u8]) -> Result<(), PrefixedReason> {
        let (filter, start) = parse(query)?;
        let mut filters = vec![filter];
        let admitted = self.admit(&mut filters).await?;

        let filters: Filters = filters.into();
        let matcher = Matcher::new(Arc::clone(&filters), self.relay.node.store.has_search());

        // The subscription reports the newest offset that it holds back, and `release_flushed` waits for its flush.
        let (unflushed_sender, unflushed) = watch::channel(0);
        let subscription = Subscription::to_changes(id, Arc::clone(&self.outbound), unflushed_sender);

        // The tail has no position and uses no memory until `next_page` starts it.
        let tail = LogTail::new(Arc::clone(&self.relay.node.store), None).with_limits(self.page_limits());
        let tail = tail.only(&filters);
        let memory = self.charge(0);

        let read = |subscription, ready| {
            let store = Arc::clone(&self.relay.node.store);
            tokio::spawn(release_flushed(store, Arc::downgrade(&subscription), unflushed));
            PendingRead::Changes(Box::new(ChangesRead {
                subscription,
                ready,
                matcher,
                start,
                tail,
                memory,
            }))
        };

        let filter_bytes = filters::bytes(&filters);
        let settings = self.relay.node.snapshot();
        let group = self.group(&settings);
        self.subscribe(subscription, admitted, group, &filters, filter_bytes, read)
            .await
    }

    /// Reads one page of the log, and sends the events that match.
    pub(super) async fn read_changes(&self, mut reading: Box<ChangesRead>) {
        let subscription = Arc::clone(&reading.subscription);
        let Some((_capacity, permit)) = self.begin_page(&subscription, reading.ready.take()).await else {
            return;
        };
        let page = reading
            .next_page(&*self.relay.node.store, &self.visibility())
            .await;
        permit.complete();

        match page {
            Ok(page) => {
                if !subscription.stored(page.events) {
                    return;
                }
                match page.end {
                    None => self.lock().reads.push_back(PendingRead::Changes(reading)),
                    Some(end) if reading.start.is_live => {
                        subscription.changes_done(end);
                    }
                    Some(end) => {
                        if self.end_subscription(&subscription) {
                            self.send(&RelayMessage::ChangesEnd(subscription.id(), end));
                        }
                    }
                }
            }
            Err(refusal) => {
                if !self.end_subscription(&subscription) {
                    return;
                }
                match refusal {
                    ChangesError::OtherEpoch => {
                        self.refuse_changes(subscription.id(), &PrefixedReason::invalid(OTHER_EPOCH));
                    }
                    ChangesError::Failed(error) => {
                        self.note_failure(&error);
                        self.send_changes_error(subscription.id(), &PrefixedReason::failure(&error));
                    }
                }
            }
        }
    }

    pub(super) fn refuse_changes(&self, id: &str, reason: &PrefixedReason) {
        self.note_refusal(reason);
        self.send_changes_error(id, reason);
    }

    fn send_changes_error(&self, id: &str, reason: &PrefixedReason) {
        self.send(&RelayMessage::ChangesError(id, reason.message()));
    }
}

/// Releases a subscription's live events once they are durable. After a failed flush, no further event is
/// released, and the relay exits.
async fn release_flushed(
    store: Arc<dyn EventStore>,
    subscription: Weak<Subscription>,
    mut unflushed: watch::Receiver<i64>,
) {
    while unflushed.changed().await.is_ok() {
        let offset = *unflushed.borrow_and_update();
        if store.log().flushed(offset).await.is_ok()
            && let Some(subscription) = subscription.upgrade()
        {
            subscription.flushed(offset);
        }
    }
}

impl ChangesRead {
    pub(super) fn subscription(&self) -> &Arc<Subscription> {
        &self.subscription
    }

    /// Reads the next page of the log, and keeps the events that match and that the client may see.
    async fn next_page(
        &mut self,
        store: &dyn EventStore,
        visibility: &Visibility,
    ) -> Result<ChangesPage, ChangesError> {
        if self.tail.position().is_none() {
            let end = store.log().end().await?;
            let StartPosition { since, epoch, .. } = self.start;
            if since > end.offset() || epoch.is_some_and(|epoch| epoch != end.epoch()) {
                return Err(ChangesError::OtherEpoch);
            }
            // `since` is safe even if a fail-over has lost that offset, because all events stored afterwards have
            // greater offsets (STORE-L05). Clients get no removals, so the log need not have kept the earlier ones.
            self.tail
                .seek(Some(LogPosition::new(end.epoch(), since).without_removals(end)));
        }

        let changes = match self.tail.read().await? {
            Tailed::Changes(changes) => changes,
            // A fail-over or a restore has lost changes that were already read. The next read continues with those
            // stored since.
            Tailed::WentBack => Vec::new(),
            _ => return Err(ChangesError::OtherEpoch),
        };
        self.memory.set(self.tail.memory());

        // The guard must know of every commit in this page before it judges the page's events.
        if let Some(offset) = changes.last().and_then(Change::offset) {
            visibility.catch_up(offset).await?;
        }

        let events = changes.into_iter().filter_map(|change| match change {
            Change::Accepted(accepted)
                if self.matcher.matches(&Candidate::new(&accepted.event))
                    && visibility.sees(Canonical::new(accepted.event.stored())) =>
            {
                Some((accepted.offset?, accepted.event.json().clone()))
            }
            _ => None,
        });
        Ok(ChangesPage {
            events: events.collect(),
            end: self
                .tail
                .position()
                .filter(|_| self.tail.is_at_end())
                .map(|end| end.offset()),
        })
    }
}

/// Reads the object of a CHANGES: a filter without `limit`, plus `epoch` and `live`. `since` is an offset, but
/// `until` is still a time.
fn parse(query: &[u8]) -> Result<(Filter, StartPosition), PrefixedReason> {
    let mut fields: Map<String, Value> = serde_json::from_slice(query).map_err(PrefixedReason::invalid)?;
    let since = fields.remove("since").unwrap_or_else(|| 0.into());
    let epoch = fields.remove("epoch");
    let live = fields.remove("live").unwrap_or_else(|| false.into());
    if fields.contains_key("limit") {
        return Err(PrefixedReason::invalid("`limit` is not supported in CHANGES"));
    }

    let start = StartPosition {
        since: since.as_i64().filter(|since| *since >= 0).ok_or_else(|| {
            PrefixedReason::invalid("`since` must be an offset from an earlier event or EOSE")
        })?,
        epoch: epoch
            .map(|epoch| {
                let number = epoch.as_str().and_then(|text| u64::from_str_radix(text, 16).ok());
                number.ok_or_else(|| {
                    PrefixedReason::invalid("`epoch` must be the value from the relay's information document")
                })
            })
            .transpose()?,
        is_live: live
            .as_bool()
            .ok_or_else(|| PrefixedReason::invalid("`live` must be true or false"))?,
    };

    let filter =
        Filter::parse(Value::Object(fields).to_string().as_bytes()).map_err(PrefixedReason::invalid)?;
    Ok((filter, start))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn relay_15_a_malformed_question_is_refused_with_a_reason() {
        let (filter, start) = parse(br#"{"since":7,"kinds":[1],"live":true,"epoch":"00ff"}"#).unwrap();
        assert_eq!(filter, Filter::parse(br#"{"kinds":[1]}"#).unwrap());
        let expected = StartPosition {
            since: 7,
            epoch: Some(255),
            is_live: true,
        };
        assert_eq!(start, expected);
        for (query, reason) in [
            (r#"{"since":-1}"#, "since"),
            (r#"{"since":"7"}"#, "since"),
            (r#"{"epoch":"x"}"#, "epoch"),
            (r#"{"live":1}"#, "live"),
            (r#"{"limit":1}"#, "limit"),
            (r#"{"kind":1}"#, "kind"),
            (r#"{"kinds":1}"#, "kinds"),
            ("{", "invalid"),
        ] {
            let error = parse(query.as_bytes()).unwrap_err().to_string();
            assert!(
                error.starts_with("invalid: ") && error.contains(reason),
                "{query}: {error}"
            );
        }
    }
}
