//! nostrdb, with its default settings. An insert only queues the event, and a subscription reports its commit.

use std::{slice, sync::mpsc, thread, time::Duration};

use anyhow::{Context as _, Result};
use nostrdb::{Config, Filter, Ndb, Subscription, Transaction};

struct Nostrdb {
    ndb: Ndb,
    all_events: Subscription,
    commits: mpsc::Receiver<()>,
}

impl Nostrdb {
    fn queue(&self, events: &[String]) -> Result<()> {
        for json in events {
            self.ndb.process_client_event(&format!("[\"EVENT\",{json}]"))?;
        }
        Ok(())
    }
}

impl workload::Store for Nostrdb {
    type Filter = Filter;

    async fn open(folder: &str) -> Result<Self> {
        let (committed, commits) = mpsc::channel();
        let config = Config::new().set_sub_callback(move |_| {
            let _ = committed.send(());
        });
        let ndb = Ndb::new(folder, &config)?;
        let all_events = ndb.subscribe(&[Filter::new().since(1).build()])?;
        Ok(Self {
            ndb,
            all_events,
            commits,
        })
    }

    async fn insert(&self, events: &[String]) -> Result<()> {
        self.queue(events)?;

        let mut missing = events.len();
        while missing > 0 {
            // A poll stops at the end of the subscription's ring buffer, so only an empty one means to wait.
            let stored = self.ndb.poll_for_notes(self.all_events, missing.try_into()?);
            missing -= stored.len();
            if stored.is_empty() {
                self.commits
                    .recv_timeout(Duration::from_mins(1))
                    .context("an event was not stored")?;
            }
        }
        Ok(())
    }

    async fn insert_duplicates(&self, events: &[String]) -> Result<()> {
        self.queue(events)?;

        // Duplicates get no answer. The ingesters take turns, so a new event for each shows that all are done.
        let ingesters = thread::available_parallelism()?.get();
        let markers: Vec<_> = (0..ingesters).map(|_| workload::marker()).collect();
        self.insert(&markers).await
    }

    fn filter(json: &str) -> Result<Filter> {
        Ok(Filter::from_json(json)?)
    }

    async fn query(&self, filter: &Filter) -> Result<Vec<[u8; 32]>> {
        let limit = filter.limit().context("the filter has no limit")?;
        let transaction = Transaction::new(&self.ndb)?;
        let results = self
            .ndb
            .query(&transaction, slice::from_ref(filter), limit.try_into()?)?;
        Ok(results.iter().map(|result| *result.note.id()).collect())
    }
}

fn main() -> Result<()> {
    workload::run::<Nostrdb>()
}
