//! A few questions to another relay, beside a synchronisation with it.

use std::{fmt, sync::Arc, time::Duration};

use esker_events_api::{EventStore as _, Options};
use esker_events_memory::MemoryStore;
use esker_events_sync::{Direction, Error, Synchronisation, internal::dialer};
use esker_external::internal::Connector;
use esker_nostr::{Event, Filter, Keys};
use tokio::time::timeout;

/// The synchronisation waits for the answer.
const PATIENCE: Duration = Duration::from_secs(30);

/// Another relay, as it appears to a key.
pub struct OtherRelay {
    url: String,
    connector: Connector,
    keys: Keys,
}

impl fmt::Debug for OtherRelay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("OtherRelay")
    }
}

impl OtherRelay {
    /// The relay at a URL, for a reader who authenticates with these keys.
    pub fn new(url: String, connector: Connector, keys: Keys) -> Self {
        Self { url, connector, keys }
    }

    /// The events that it sends for some filters. One that it refuses has none.
    pub(crate) async fn find(&self, filters: Vec<Filter>) -> Result<Vec<Event>, String> {
        let store = Arc::new(MemoryStore::open(Options::default()));
        let mut sync = Synchronisation::with(&self.url, Arc::clone(&store) as _, Direction::Down)
            .connecting_with(dialer(self.connector.clone(), self.url.clone()))
            .authenticating(self.keys.clone());
        let found = async {
            match Box::pin(sync.run(filters)).await {
                Ok(()) | Err(Error::Refused(_)) => sync.finish().await?,
                Err(error) => return Err(error),
            }
            Ok(store.query([Filter::default()].into()).await?)
        };
        let found = timeout(PATIENCE, found).await.map_err(|_| "it does not answer")?;
        let found = found.map_err(|error| error.to_string())?;
        Ok(found.into_iter().flat_map(Event::from_canonical).collect())
    }
}
