//! Esker's event store, with the client preset and without search.

use anyhow::{Result, ensure};
use esker_events::{Event, EventFields as _, Events, Filter, Outcome};

struct Esker(Events);

impl workload::Store for Esker {
    type Filter = Filter;

    async fn open(folder: &str) -> Result<Self> {
        Ok(Self(esker_events::open(&format!("{folder}/events.db")).await?))
    }

    async fn insert(&self, events: &[String]) -> Result<()> {
        if let [json] = events {
            ensure!(self.0.insert_json(json).await? == Outcome::Stored);
            return Ok(());
        }

        let parsed: Result<Vec<_>, _> = events.iter().map(|json| Event::parse(json.as_bytes())).collect();
        for outcome in self.0.insert_batch(parsed?).await {
            ensure!(outcome? == Outcome::Stored);
        }
        Ok(())
    }

    async fn insert_duplicates(&self, events: &[String]) -> Result<()> {
        for json in events {
            ensure!(self.0.insert_json(json).await? == Outcome::Duplicate);
        }
        Ok(())
    }

    fn filter(json: &str) -> Result<Filter> {
        Ok(Filter::parse(json.as_bytes())?)
    }

    async fn query(&self, filter: &Filter) -> Result<Vec<[u8; 32]>> {
        let events = self.0.query([filter.clone()]).await?;
        Ok(events.iter().map(|event| event.id().0).collect())
    }

    async fn close(self) {
        self.0.close().await;
    }
}

fn main() -> Result<()> {
    workload::run::<Esker>()
}
