//! Answers a `COUNT` (NIP-45).
//!
//! A count is the sum of its [`CountPart`]s. It waits among the connection's pending reads, and each of its turns counts
//! one page of one part.

use esker_events_api::{Detail, PageLimits, Progress, Query};
use esker_live::Charge;
use esker_nostr::{DistinctAuthors, Filter, Reader, RelayMessage};

use super::{Session, admission::Admitted, filters, queries::PendingRead};
use crate::reason::PrefixedReason;

/// A COUNT, from its next part on.
pub(super) struct Count {
    id: Box<str>,
    /// The parts that are not counted yet.
    parts: Vec<CountPart>,
    /// The number of events so far.
    counted: i64,
    /// A `HyperLogLog` sketch of their authors, if NIP-45 defines one for the filter (STORE-C02).
    authors: Option<DistinctAuthors>,
    /// Proof that the request was admitted. Each page checks with it that the client still has the right to read.
    admitted: Admitted,
    /// Counts the filters against the memory budget until the count is dropped.
    _memory: Charge,
}

/// A part of a COUNT.
struct CountPart {
    query: Query,
    /// True if the count of this part is subtracted from the total.
    is_subtracted: bool,
}

impl CountPart {
    /// The parts that together count what the filters find.
    ///
    /// An index can count kinds and times, but does not know who may see a private event. So the total is computed as
    /// all events, minus all private events, plus the private events that the client sees.
    fn of(filters: Vec<Filter>, limits: PageLimits) -> Vec<Self> {
        let added = |filters: Vec<Filter>| Self {
            query: Query::new(filters).with_limits(limits),
            is_subtracted: false,
        };
        let subtracted = |filters| Self {
            is_subtracted: true,
            ..added(filters)
        };

        // Splitting helps only for a single filter that has a reader and no limit, and that names only kinds and times.
        let (all, reader) = match &filters[..] {
            [
                filter @ Filter {
                    reader: Some(reader),
                    limit: None,
                    ..
                },
            ] => {
                let all = Filter {
                    reader: None,
                    ..filter.clone()
                };
                (all, reader.clone())
            }
            _ => return vec![added(filters)],
        };
        if Progress::plain(&[all.clone()].into()).is_none() {
            return vec![added(filters)];
        }

        // Add all events, and subtract those of the private kinds that the filter asks for.
        let Reader { private_kinds, keys } = &reader;
        let is_asked = |kind: &u16| all.kinds.as_ref().is_none_or(|kinds| kinds.contains(kind));
        let private = all.clone().kinds(private_kinds.iter().copied().filter(is_asked));
        let mut parts = vec![added(vec![all.clone()]), subtracted(vec![private.clone()])];

        // Add the private events that the client has sent or received.
        if !keys.is_empty() {
            let sent = private.clone().authors(keys.iter().copied());
            let addressed = private_kinds
                .iter()
                .copied()
                .filter(is_asked)
                .filter(|kind| reader.has_recipients(*kind));
            let received = private
                .kinds(addressed)
                .tag('p', keys.iter().map(ToString::to_string));
            parts.push(added(vec![sent, received]));
        }
        parts
    }
}

impl Session {
    /// Admits a `COUNT`, and queues it. The error is the reason for its `CLOSED`.
    pub(super) async fn handle_count(
        &self,
        id: &str,
        mut filters: Vec<Filter>,
    ) -> Result<(), PrefixedReason> {
        let admitted = self.admit(&mut filters).await?;

        {
            let mut state = self.lock();
            let waiting = state
                .reads
                .iter()
                .filter(|read| matches!(read, PendingRead::Count(_)))
                .count();
            if waiting >= self.relay.limits.counts {
                let detail = format!("too many COUNT requests: {waiting} are already pending");
                return Err(PrefixedReason::rate_limited(detail));
            }

            state.reads.push_back(PendingRead::Count(Count {
                id: id.into(),
                _memory: self.charge(filters::bytes(&filters)),
                authors: match &filters[..] {
                    [filter] => DistinctAuthors::of(filter),
                    _ => None,
                },
                parts: CountPart::of(filters, self.page_limits()),
                counted: 0,
                admitted,
            }));
        }

        self.relay.node.counters.counts.increment();
        self.read_queued.notify_one();
        Ok(())
    }

    /// Counts one page of one part, and then either sends the total or queues the rest.
    pub(super) async fn answer_count(&self, mut count: Count) {
        let Some(part) = count.parts.pop() else { return };
        self.wait_for_capacity().await;
        let permit = self.relay.query_permits.acquire(&self.query_share).await;

        let store = self.store();
        // A sketch needs the authors, so it reads an outline.
        let counted = match &mut count.authors {
            None => store.count_page(part.query).await,
            Some(authors) => store.outline(part.query, Detail::Authors).await.map(|outline| {
                outline.authors.iter().for_each(|found| authors.merge(found));
                (outline.offsets.len() as u64, outline.next)
            }),
        };
        permit.complete();

        let (events, next) = match counted {
            Ok(counted) => counted,
            Err(error) => return self.send_failure(&count.id, &error),
        };
        if let Err(reason) = self.confirm(count.admitted) {
            return self.refuse(&count.id, &reason);
        }

        let events = events.cast_signed();
        count.counted += if part.is_subtracted { -events } else { events };
        count.parts.extend(next.map(|query| CountPart { query, ..part }));
        if count.parts.is_empty() {
            // Events that arrive between two parts could make the total negative.
            let counted = count.counted.max(0).cast_unsigned();
            self.send(&RelayMessage::Count(&count.id, counted, count.authors.as_ref()));
        } else {
            self.lock().reads.push_back(PendingRead::Count(count));
        }
    }
}
