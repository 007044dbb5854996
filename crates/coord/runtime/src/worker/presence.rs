//! The registry of live workers (CI-12). It only informs operators: no claim depends on it.

use std::{
    collections::BTreeSet,
    pin::pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use esker_db_api::{RESERVED, random, sleep};
use futures_util::{
    FutureExt as _,
    future::{Shared, pending, select},
};
use serde::{Deserialize, Serialize};

use super::start::Placement;
use crate::{BoxFuture, Crash, Engine, Error, Name, Outcome, Result, Store, WorkOptions};

pub(crate) const RENEWAL_INTERVAL: Duration = Duration::from_secs(30);

/// How long a stopping worker waits for the removal of its entry.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(2);

/// A worker in the registry.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LiveWorker {
    /// Its name, which need not be unique.
    pub name: String,
    /// The name of its machine or container, if the system tells it.
    pub host: Option<String>,
    /// The queues that it serves.
    pub queues: Vec<String>,
    /// The number of jobs that it can run at a time.
    pub slots: usize,
    /// When it registered, in unix seconds.
    #[serde(skip)]
    pub started_at: i64,
    /// The schedules that its code declares. A worker has a second entry for these, without queues (CD-06).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    schedules: Vec<String>,
    /// True for an entry of `esker worker`, which has one for each kind of queue, all with the same random name.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_part: bool,
}

/// Returns the live workers, ordered by name.
pub async fn live_workers(store: &Store) -> Result<Vec<LiveWorker>> {
    let mut workers = entries(store).await?;
    workers.retain(|worker| worker.schedules.is_empty());
    workers.dedup_by(|part, whole| {
        let is_same_worker = part.is_part && whole.is_part && part.name == whole.name;
        if is_same_worker {
            whole.queues.append(&mut part.queues);
            whole.slots += part.slots;
            whole.started_at = whole.started_at.min(part.started_at);
        }
        is_same_worker
    });
    Ok(workers)
}

/// Returns the names of the schedules that live workers declare.
pub(crate) async fn declared_schedules(store: &Store) -> Result<BTreeSet<String>> {
    Ok(entries(store)
        .await?
        .into_iter()
        .flat_map(|worker| worker.schedules)
        .collect())
}

async fn entries(store: &Store) -> Result<Vec<LiveWorker>> {
    let mut workers = Vec::new();
    for (description, started_at) in store.engine.registered_workers().await? {
        if let Ok(worker) = serde_json::from_str::<LiveWorker>(&description) {
            workers.push(LiveWorker { started_at, ..worker });
        }
    }
    workers.sort();
    Ok(workers)
}

/// Returns `true` if the registry tracks this queue, and none of `workers` serves it.
pub fn is_unserved(queue: &str, workers: &[LiveWorker]) -> bool {
    let mut served = workers.iter().flat_map(|worker| &worker.queues);
    is_tracked(queue) && !served.any(|name| name == queue)
}

/// Returns whether the registry lists the workers of this queue. The store's own queues and those of a relay's hooks
/// are left out, so that an idle relay writes nothing.
fn is_tracked(queue: &str) -> bool {
    !queue.starts_with(RESERVED) && !queue.starts_with("hook.")
}

/// One write of the entry. It is shared, so that `leave` can await a write that `keep` has begun.
type Renewal = Shared<BoxFuture<'static, Result<(), Arc<Error>>>>;

/// One worker's entry in the registry.
pub(crate) struct Presence {
    engine: Arc<dyn Engine>,
    /// The entry's key. It is random, because names need not be unique.
    id: i64,
    worker: LiveWorker,
    /// The latest write of the entry. A write may still commit after its future is dropped (CX-10), so the removal has
    /// to wait for it.
    last_renewal: Mutex<Option<Renewal>>,
}

impl Presence {
    pub(crate) fn new(engine: Arc<dyn Engine>, worker: &str, queues: Vec<Name>, slots: usize) -> Self {
        let queues = queues.into_iter().map(|queue| queue.to_string());
        Self {
            engine,
            id: random(|rng| rng.i64(1..)),
            worker: LiveWorker {
                name: worker.to_owned(),
                host: host_name(),
                queues: queues.filter(|queue| is_tracked(queue)).collect(),
                slots,
                started_at: 0,
                schedules: Vec::new(),
                is_part: false,
            },
            last_renewal: Mutex::default(),
        }
    }

    /// Marks the entry as one part of its worker if its handlers run in a pool of supervised processes.
    pub(super) fn placed(mut self, placement: Placement) -> Self {
        self.worker.is_part = placement.crash_extent() == Crash::Process;
        self
    }

    /// The entry that names the schedules of a worker's code.
    pub(crate) fn of_schedules(engine: Arc<dyn Engine>, schedules: Vec<String>) -> Self {
        let mut presence = Self::new(engine, &WorkOptions::default().worker, Vec::new(), 0);
        presence.worker.schedules = schedules;
        presence
    }

    /// Adds or renews the entry.
    pub(crate) async fn renew(&self) -> Result<()> {
        let renewal = self.renewal();
        *self.last_renewal() = Some(renewal.clone());
        renewal
            .await
            .map_err(|error| Error::database(error, Outcome::Unknown))
    }

    /// Adds the entry, and keeps renewing it. Never resolves.
    pub(crate) async fn keep(&self) {
        if self.worker.queues.is_empty() {
            pending::<()>().await;
        }
        loop {
            if let Err(error) = self.renew().await {
                tracing::debug!(error = error.report(), "could not register the worker");
            }
            sleep(RENEWAL_INTERVAL).await;
        }
    }

    /// Removes the entry. Stop polling [`keep`](Self::keep) first.
    pub(crate) async fn leave(&self) {
        let renewal = self.last_renewal().take();
        let Some(renewal) = renewal else { return };
        let removal = async {
            let _may_have_failed = renewal.await;
            if let Err(error) = self.engine.unregister_worker(self.id).await {
                tracing::debug!(error = error.report(), "could not unregister the worker");
            }
        };
        select(pin!(removal), pin!(sleep(LEAVE_TIMEOUT))).await;
    }

    fn renewal(&self) -> Renewal {
        let engine = Arc::clone(&self.engine);
        let id = self.id;
        let description = serde_json::json!(self.worker).to_string();
        let renewal = async move { engine.register_worker(id, description).await.map_err(Arc::new) };
        renewal.boxed().shared()
    }

    fn last_renewal(&self) -> MutexGuard<'_, Option<Renewal>> {
        self.last_renewal.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(not(target_os = "macos"))]
fn host_name() -> Option<String> {
    whoami::hostname().ok()
}

#[cfg(target_os = "macos")]
fn host_name() -> Option<String> {
    rustix::system::uname()
        .nodename()
        .to_str()
        .ok()
        .map(str::to_owned)
}
