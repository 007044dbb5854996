//! The handle of an app on its events.

use std::{fmt, sync::Arc};

use bytes::Bytes;
use esker_events_api::{Clock, Error as StoreError, EventStore, Filters, Indexes, Outcome, Refused};
use esker_live::{LiveQuery, LiveStore, Subscriber};
use esker_nostr::{Event, EventError, EventId, Filter};

use crate::verify::verify_all;

/// An error from an operation on the event store.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The event is malformed, or its signature is invalid.
    #[error("the event is invalid: {0}")]
    Invalid(#[from] EventError),
    /// One event in a group was refused, so none of them were stored.
    #[error(transparent)]
    Refused(#[from] Refused),
    /// The store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// Synchronisation with a relay ended early. The events received so far are stored.
    #[cfg(feature = "sync")]
    #[error(transparent)]
    Sync(#[from] esker_events_sync::Error),
    /// The URL's scheme is not supported.
    #[error("`{0}` is not a supported store; use a path, `memory:` or `postgres://…`")]
    Url(String),
    /// The store's URL or path is malformed.
    #[error("the location of the store is invalid: {0}")]
    Location(String),
    /// The JSON is not a valid filter.
    #[error("the filter is invalid: {0}")]
    Filter(#[from] crate::FilterError),
    /// The text is not a valid key or event id.
    #[error(transparent)]
    Parse(#[from] crate::nip19::ParseError),
}

/// A handle to an app's event store. Clones share the same store.
#[derive(Clone)]
pub struct Events {
    store: Arc<dyn EventStore>,
    /// Serves the live queries and subscribers from the store's changes.
    live: Arc<LiveStore>,
    /// The optional indexes that the app asked for. They decide which long tag names its filters can use.
    pub(crate) indexes: Indexes,
}

impl fmt::Debug for Events {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Events")
            .field("indexes", &self.indexes)
            .field("has_search", &self.store.has_search())
            .finish_non_exhaustive()
    }
}

impl Events {
    /// Creates a handle to a store that is already open.
    pub fn on(store: Arc<dyn EventStore>) -> Result<Self, Error> {
        Ok(Self::new(store, Indexes::default(), Clock::system()))
    }

    pub(crate) fn new(store: Arc<dyn EventStore>, indexes: Indexes, clock: Clock) -> Self {
        Self {
            live: Arc::new(LiveStore::new(Arc::clone(&store), clock)),
            store,
            indexes,
        }
    }

    /// Lets the filters match the optional tags that the store was asked to index.
    pub(crate) fn filters<T: FromIterator<Filter>>(&self, filters: impl IntoIterator<Item = Filter>) -> T {
        filters
            .into_iter()
            .map(|filter| self.indexes.apply(filter))
            .collect()
    }

    /// Verifies an event's signature and stores the event. The outcome says whether it was stored and, if
    /// not, why. A failure of the store, such as a full disk, is an error.
    /// An exact copy of a stored event may skip the verification.
    pub async fn insert(&self, event: Event) -> Result<Outcome, Error> {
        if self.store.is_known_duplicate(&event) {
            // A long series of duplicates must not starve other tasks.
            tokio::task::coop::consume_budget().await;
            return Ok(Outcome::Duplicate);
        }

        event.verify()?;
        unless_failed(self.store.insert(Arc::new(event)).await)
    }

    /// Parses an event from JSON, verifies its id and signature, and stores it.
    pub async fn insert_json(&self, json: impl AsRef<[u8]>) -> Result<Outcome, Error> {
        self.insert(Event::parse(json.as_ref())?).await
    }

    /// Verifies the events' signatures on all cores, and stores the valid events in one commit. Returns a
    /// result for each event, in input order. An invalid or refused event does not affect the others.
    ///
    /// If the future is dropped while it verifies, nothing is stored.
    pub async fn insert_batch(&self, events: impl IntoIterator<Item = Event>) -> Vec<Result<Outcome, Error>> {
        let events: Vec<_> = events.into_iter().map(Arc::new).collect();
        let verified = verify_all(&events).await;

        let valid = verified.iter().flatten().cloned().collect();
        let mut outcomes = self.store.insert_batch(valid).await.into_iter();
        let missing = || Outcome::Failed("the store returned no outcome".into());
        verified
            .into_iter()
            .map(|event| {
                event?;
                unless_failed(outcomes.next().unwrap_or_else(missing))
            })
            .collect()
    }

    /// Verifies the events' signatures, then stores either all of the events or none.
    pub async fn insert_together(&self, events: impl IntoIterator<Item = Event>) -> Result<(), Error> {
        let events: Vec<_> = events.into_iter().map(Arc::new).collect();
        events.iter().try_for_each(|event| event.verify())?;
        Ok(self.store.insert_together(events).await?)
    }

    /// Returns the events that match any of the filters, newest first. If every filter has a search, the most
    /// relevant come first.
    pub async fn query(&self, filters: impl IntoIterator<Item = Filter>) -> Result<Vec<Event>, Error> {
        let events = self.query_json(filters).await?;
        let parsed = events
            .into_iter()
            .map(Event::from_canonical)
            .collect::<Result<_, _>>();
        Ok(parsed.map_err(|error| StoreError::Engine(Box::new(error)))?)
    }

    /// Returns the event with this id, or `None` if a query would not find it.
    pub async fn get(&self, id: EventId) -> Result<Option<Event>, Error> {
        Ok(self.query([Filter::default().ids([id])]).await?.pop())
    }

    /// Like [`query`](Self::query), but returns each event's JSON as it is stored.
    pub async fn query_json(&self, filters: impl IntoIterator<Item = Filter>) -> Result<Vec<Bytes>, Error> {
        Ok(self.store.query(self.filters(filters)).await?)
    }

    /// Counts the events that match any of the filters.
    pub async fn count(&self, filters: impl IntoIterator<Item = Filter>) -> Result<u64, Error> {
        Ok(self.store.count(self.filters(filters)).await?)
    }

    /// Deletes the events that match any of the filters, and returns how many were deleted. A filter without
    /// conditions deletes nothing. This is a local deletion, not a deletion request, so the events can be
    /// stored again.
    pub async fn delete(&self, filters: impl IntoIterator<Item = Filter>) -> Result<u64, Error> {
        Ok(self.store.delete(self.filters(filters)).await?)
    }

    /// Returns a sorted list of events that stays up to date, no matter which process changes the store.
    /// To draw it, use [`LiveQuery::into_stream`].
    pub async fn live(&self, filters: impl IntoIterator<Item = Filter>) -> Result<LiveQuery, Error> {
        let filters: Filters = self.filters(filters);
        Ok(self.live.query(filters).await?)
    }

    /// Returns a stream of the matching events that any process inserts or removes from now on, including
    /// ephemeral events. The filters' limits do not apply.
    #[expect(
        clippy::unused_async,
        reason = "like `live`, it may have to wait for the store"
    )]
    pub async fn subscribe(&self, filters: impl IntoIterator<Item = Filter>) -> Result<Subscriber, Error> {
        Ok(self.live.subscribe(self.filters(filters))?)
    }

    /// Syncs with a relay once, and returns. Use it for one transfer that ends, such as fetching a profile. To
    /// stay in sync, use [`client_mirror`](Self::client_mirror).
    ///
    /// It compares the events that match each filter with those on the relay, and transfers the events that only
    /// one side has. An empty list transfers nothing, and `Filter::default()` all events, even private ones.
    ///
    /// It fails if the relay may have withheld events, or has yet to accept some uploads. The events that were
    /// transferred are kept. [`synchronisation`](Self::synchronisation) has more options.
    #[cfg(feature = "sync")]
    pub async fn sync(
        &self,
        relay: &str,
        direction: crate::Direction,
        filters: impl IntoIterator<Item = Filter>,
    ) -> Result<crate::Figures, Error> {
        let filters: Vec<_> = self.filters(filters);
        let mut sync = self.synchronisation(relay, direction);
        // Finish the transfer even if it has failed, and report its error afterwards.
        let done = sync.run(filters).await;
        sync.finish().await?;
        done?;

        let status = sync.status();
        if status.waiting > 0 || !status.doubts.is_empty() {
            return Err(esker_events_sync::Error::Refused(status.to_string()).into());
        }
        Ok(sync.figures().clone())
    }

    /// Prepares a transfer with options that [`sync`](Self::sync) lacks, such as authentication (NIP-42), a proxy or
    /// a dry run. To keep an app in sync, use [`client_mirror`](Self::client_mirror), which can authenticate too.
    ///
    /// Set the options, and then call [`run`](crate::Synchronisation::run) and
    /// [`finish`](crate::Synchronisation::finish). For a backup, pass the result to
    /// [`mirror_with`](Self::mirror_with) instead.
    #[cfg(feature = "sync")]
    pub fn synchronisation(
        &self,
        relay: &str,
        direction: crate::Direction,
    ) -> crate::Synchronisation<'static> {
        crate::Synchronisation::with(relay, Arc::clone(&self.store), direction).resumable()
    }

    /// Returns the underlying store, which also offers paged queries, the change log and reconciliation.
    pub fn store(&self) -> &Arc<dyn EventStore> {
        &self.store
    }

    /// Waits for all earlier calls to complete, then closes the store. Later calls fail, and live queries and
    /// subscribers end.
    pub async fn close(&self) {
        self.store.close().await;
    }
}

fn unless_failed(outcome: Outcome) -> Result<Outcome, Error> {
    match outcome {
        Outcome::Failed(reason) => Err(StoreError::Engine(reason.into()).into()),
        outcome => Ok(outcome),
    }
}
