//! nostr-lmdb, with its default settings. It leaves verification to its caller.

use std::thread;

use anyhow::{Result, ensure};
use futures_util::future::join_all;
use nostr::prelude::{Event, Filter};
use nostr_database::{DatabaseEventStatus, NostrDatabase as _};
use nostr_lmdb::NostrLmdb;

struct Lmdb(NostrLmdb);

impl workload::Store for Lmdb {
    type Filter = Filter;

    async fn open(folder: &str) -> Result<Self> {
        Ok(Self(NostrLmdb::open(folder).await?))
    }

    async fn insert(&self, events: &[String]) -> Result<()> {
        let events = events
            .iter()
            .map(Event::from_json)
            .collect::<Result<Vec<_>, _>>()?;
        verify(&events)?;

        // Its writer commits all waiting events together.
        for status in join_all(events.iter().map(|event| self.0.save_event(event))).await {
            ensure!(status?.is_success());
        }
        Ok(())
    }

    async fn insert_duplicates(&self, events: &[String]) -> Result<()> {
        for json in events {
            let event = Event::from_json(json)?;
            ensure!(self.0.check_id(&event.id).await? == DatabaseEventStatus::Saved);
        }
        Ok(())
    }

    fn filter(json: &str) -> Result<Filter> {
        Ok(Filter::from_json(json)?)
    }

    async fn query(&self, filter: &Filter) -> Result<Vec<[u8; 32]>> {
        let events = self.0.query(filter.clone()).await?;
        Ok(events.iter().map(|event| event.id.to_bytes()).collect())
    }
}

/// Verifies a batch on all cores, as the other stores do.
fn verify(events: &[Event]) -> Result<()> {
    if let [event] = events {
        return Ok(event.verify()?);
    }

    let cores = thread::available_parallelism()?.get();
    thread::scope(|scope| {
        for chunk in events.chunks(events.len().div_ceil(cores)) {
            scope.spawn(|| assert!(chunk.iter().all(|event| event.verify().is_ok())));
        }
    });
    Ok(())
}

fn main() -> Result<()> {
    workload::run::<Lmdb>()
}
