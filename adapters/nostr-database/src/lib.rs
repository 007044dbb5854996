#![doc = include_str!("../README.md")]

use std::{fmt, sync::Arc};

pub use esker_events;
use esker_events::{
    EventStore, Events, Outcome, Rejection,
    api::{Position, Query},
};
use nostr_database::{
    Backend, DatabaseError, DatabaseEventStatus, Events as FoundEvents, NostrDatabase, RejectedReason,
    SaveEventStatus,
    nostr::{Event, EventId, Filter, JsonUtil, Timestamp, util::BoxedFuture},
};

/// An event store of Esker as a database of rust-nostr.
///
/// Dropping it does not close the store, which others may use.
#[derive(Clone)]
pub struct EskerDatabase(Arc<dyn EventStore>);

impl From<Arc<dyn EventStore>> for EskerDatabase {
    fn from(store: Arc<dyn EventStore>) -> Self {
        Self(store)
    }
}

impl From<&Events> for EskerDatabase {
    fn from(events: &Events) -> Self {
        Self(Arc::clone(events.store()))
    }
}

impl fmt::Debug for EskerDatabase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EskerDatabase").finish_non_exhaustive()
    }
}

impl NostrDatabase for EskerDatabase {
    fn backend(&self) -> Backend {
        Backend::Custom("esker".to_owned())
    }

    /// Offers the event to the store, and returns when it is durable. An ephemeral event reaches the live lists of the app.
    fn save_event<'a>(&'a self, event: &'a Event) -> BoxedFuture<'a, Result<SaveEventStatus, DatabaseError>> {
        Box::pin(async move {
            let event =
                esker_events::Event::parse(event.as_json().as_bytes()).map_err(DatabaseError::backend)?;
            status(self.0.insert(Arc::new(event)).await)
        })
    }

    /// Tells whether the event is stored.
    ///
    /// It is never [`Deleted`](DatabaseEventStatus::Deleted): only the author of an event may delete it, and an id does not tell the
    /// author. [`save_event`](Self::save_event) refuses deleted events.
    fn check_id<'a>(
        &'a self,
        event_id: &'a EventId,
    ) -> BoxedFuture<'a, Result<DatabaseEventStatus, DatabaseError>> {
        Box::pin(async move {
            let id = esker_events::EventId(event_id.to_bytes());
            let stored = self.0.contains(vec![id]).await.map_err(DatabaseError::backend)?;
            Ok(if stored == [true] {
                DatabaseEventStatus::Saved
            } else {
                DatabaseEventStatus::NotExistent
            })
        })
    }

    fn event_by_id<'a>(
        &'a self,
        event_id: &'a EventId,
    ) -> BoxedFuture<'a, Result<Option<Event>, DatabaseError>> {
        Box::pin(async move { Ok(self.query(Filter::new().id(*event_id)).await?.first_owned()) })
    }

    fn count(&self, filter: Filter) -> BoxedFuture<'_, Result<usize, DatabaseError>> {
        Box::pin(async move {
            let count = self.0.count([read(&filter)?].into()).await;
            Ok(usize::try_from(count.map_err(DatabaseError::backend)?).unwrap_or(usize::MAX))
        })
    }

    fn query(&self, filter: Filter) -> BoxedFuture<'_, Result<FoundEvents, DatabaseError>> {
        Box::pin(async move {
            let mut found = FoundEvents::new(&filter);
            let mut next = Some(Query::new([read(&filter)?]));
            while let Some(query) = next {
                let page = self.0.page(query).await.map_err(DatabaseError::backend)?;
                // Older versions accepted empty tags and times before 1970, which rust-nostr cannot express.
                found.extend(page.events.iter().filter_map(|json| Event::from_json(json).ok()));
                next = page.next;
            }
            Ok(found)
        })
    }

    fn negentropy_items(
        &self,
        filter: Filter,
    ) -> BoxedFuture<'_, Result<Vec<(EventId, Timestamp)>, DatabaseError>> {
        Box::pin(async move {
            let positions = self.0.snapshot([read(&filter)?].into(), usize::MAX).await;
            let positions = positions.map_err(DatabaseError::backend)?;
            Ok(positions.into_iter().filter_map(item).collect())
        })
    }

    /// Deletes the events that match the filter, all of them for a filter without a condition. They may be saved again.
    fn delete(&self, filter: Filter) -> BoxedFuture<'_, Result<(), DatabaseError>> {
        Box::pin(async move {
            let mut filter = read(&filter)?;
            // Esker takes a filter without a condition for a mistake and deletes nothing. This condition holds for every event.
            filter.since.get_or_insert(i64::MIN);
            let deleted = self.0.delete([filter].into()).await;
            deleted.map(drop).map_err(DatabaseError::backend)
        })
    }

    /// Deletes all events, also expired ones that queries no longer show. Deletion requests go too, and with them their effects.
    fn wipe(&self) -> BoxedFuture<'_, Result<(), DatabaseError>> {
        Box::pin(async move {
            self.delete(Filter::new()).await?;
            self.0.finish_removals().await.map_err(DatabaseError::backend)
        })
    }
}

/// The filter as a relay reads it.
fn read(filter: &Filter) -> Result<esker_events::Filter, DatabaseError> {
    esker_events::Filter::parse(filter.as_json().as_bytes()).map_err(DatabaseError::backend)
}

/// The id and the time of an event, unless it is of before 1970.
fn item(position: Position) -> Option<(EventId, Timestamp)> {
    let time = Timestamp::from_secs(u64::try_from(position.created_at).ok()?);
    Some((EventId::from_byte_array(position.id.0), time))
}

fn status(outcome: Outcome) -> Result<SaveEventStatus, DatabaseError> {
    let reason = match outcome {
        Outcome::Stored => return Ok(SaveEventStatus::Success),
        Outcome::Failed(why) => return Err(DatabaseError::Backend(why.into())),
        Outcome::Ephemeral => RejectedReason::Ephemeral,
        Outcome::Duplicate => RejectedReason::Duplicate,
        Outcome::Replaced => RejectedReason::Replaced,
        Outcome::Rejected(Rejection::Expired) => RejectedReason::Expired,
        // The author of a vanished event wanted it deleted, and there is no other name for that.
        Outcome::Rejected(Rejection::Deleted | Rejection::Vanished) => RejectedReason::Deleted,
        Outcome::Rejected(_) => RejectedReason::Other,
    };
    Ok(SaveEventStatus::Rejected(reason))
}

/// The example of the latest release's page (REL-06).
#[cfg(doctest)]
#[doc = include_str!("../../../crates/compatibility/examples/adapters/nostr-database/README.md")]
struct ReleasedReadme;
