//! Transactions of the in-memory store of queues and streams.
//!
//! A transaction records each change as a closure, and its commit applies them all at once. A read replays the recorded
//! changes on a clone of the committed state. `transaction/effects.rs` has the operations.
//!
//! A recorded change cannot fail, so whatever it depends on must stay as it is until the commit. Two kinds of locks
//! ensure that, and both last until the transaction ends:
//!
//! - The transaction *holds* a `Resource` of the `LockManager`, and others who need that resource wait. A resource is
//!   the next offset of a stream (CS-04), the saved offset of a consumer (CS-06), or a key that deduplicates jobs.
//! - It *locks* a job (`Row::is_locked`), so that no worker can claim that job. Nobody waits.

mod effects;

use std::{any::Any, collections::BTreeMap, future::ready, mem, sync::Arc};

use esker_coord_api::{BoxFuture, Channel, EngineTransaction, Error, Name, Result};
use tokio::sync::oneshot;

use super::lock_manager::{AfterWork, Holder, LockManager, Resource, deadlock};
use crate::state::{Shared, State};

pub(crate) use self::effects::key_resources;

/// A change, applied to the state as it is at that moment.
type Change = Box<dyn Fn(&mut State) + Send>;

#[derive(Clone, Copy, PartialEq)]
enum Status {
    Open,
    /// It was rolled back to end a deadlock, and all further calls fail.
    Deadlocked,
    Committed,
}

/// An open transaction. Dropping it rolls it back.
pub(crate) struct MemoryTransaction {
    /// The store, with its committed state.
    shared: Arc<Shared>,
    /// The transaction's identity in the lock manager.
    holder: Holder,
    status: Status,
    changes: Vec<Change>,
    /// The number of events that the transaction has published to each stream.
    published: BTreeMap<Name, i64>,
    /// The channels whose listeners the commit wakes.
    wakes: Vec<Channel>,
    /// The jobs that the transaction has acknowledged. No worker can claim them, and the commit completes them.
    acked: Vec<i64>,
    /// The jobs that no worker can claim until the transaction ends: those whose unique key it has used, and those
    /// whose steps it has saved.
    locked_jobs: Vec<i64>,
}

impl MemoryTransaction {
    /// Begins a transaction. Several engines can share one store, and `handle` is the number of the calling engine.
    pub(crate) fn new(shared: Arc<Shared>, handle: u64) -> Self {
        Self {
            holder: shared.lock_manager.holder(handle),
            shared,
            status: Status::Open,
            changes: Vec::new(),
            published: BTreeMap::new(),
            wakes: Vec::new(),
            acked: Vec::new(),
            locked_jobs: Vec::new(),
        }
    }

    /// Fails if the transaction was rolled back, or its engine was closed.
    fn ensure_open(&self) -> Result<()> {
        if self.status == Status::Deadlocked {
            Err(deadlock())
        } else if self.shared.is_attached(self.holder.handle) {
            Ok(())
        } else {
            Err(Error::Closed)
        }
    }

    /// Records a change for the commit, and a channel that the commit wakes.
    fn record(&mut self, wake: Option<Channel>, change: impl Fn(&mut State) + Send + 'static) -> Result<()> {
        self.ensure_open()?;
        self.changes.push(Box::new(change));
        self.wakes.extend(wake);
        Ok(())
    }

    /// Runs `action` on a clone of the committed state with the transaction's own changes. What it changes is discarded.
    fn preview<T>(&self, action: impl FnOnce(&mut State) -> T) -> Result<T> {
        self.ensure_open()?;
        let mut state = self.shared.state().clone();
        self.apply(&mut state);
        Ok(action(&mut state))
    }

    /// Waits until nobody else holds the resource, and then holds it until the transaction ends. If waiting would
    /// deadlock, this rolls the transaction back and fails with `Error::Conflict`.
    async fn hold(&mut self, resource: Resource) -> Result<()> {
        self.ensure_open()?;

        let (sender, held) = oneshot::channel();
        let waiting = AbandonOnDrop {
            lock_manager: &self.shared.lock_manager,
            holder: self.holder,
        };
        self.shared
            .lock_manager
            .with(self.holder, vec![resource], move |granted| {
                let _gone = sender.send(granted);
                AfterWork::Keep
            });
        let held = held.await.unwrap_or(Err(Error::Closed));
        drop(waiting);

        if matches!(held, Err(Error::Conflict(_))) {
            self.shared.lock_manager.release(self.holder);
            self.status = Status::Deadlocked;
        }
        held.and_then(|()| self.ensure_open())
    }

    /// Lets the workers claim the locked jobs again.
    fn unlock_jobs(&self, state: &mut State) {
        self.locked_jobs
            .iter()
            .for_each(|id| state.jobs.set_locked(*id, false));
    }

    fn apply(&self, state: &mut State) {
        for change in &self.changes {
            change(state);
        }
    }
}

/// Withdraws a holder's waiting request from the lock manager, in case the future that awaits it is dropped.
struct AbandonOnDrop<'h> {
    lock_manager: &'h LockManager,
    holder: Holder,
}

impl Drop for AbandonOnDrop<'_> {
    fn drop(&mut self) {
        self.lock_manager.abandon(self.holder);
    }
}

impl EngineTransaction for MemoryTransaction {
    fn held(&mut self) -> Option<&mut (dyn Any + Send)> {
        None
    }

    fn wake(&mut self, channel: Channel) -> BoxFuture<'_, Result<()>> {
        Box::pin(ready(self.record(Some(channel), |_| ())))
    }

    fn commit(mut self: Box<Self>) -> BoxFuture<'static, Result<()>> {
        if let Err(error) = self.ensure_open() {
            return Box::pin(ready(Err(error)));
        }

        let (sender, committed) = oneshot::channel();
        let shared = self.shared.clone();
        let holder = self.holder;
        let streams = mem::take(&mut self.published).into_keys().map(Resource::Stream);

        // The commit needs every stream that it publishes to. If another transaction holds one, the callback runs when
        // that transaction ends, even if this future is dropped (CX-10).
        shared
            .lock_manager
            .with(holder, streams.collect(), move |granted| {
                if granted.is_ok() {
                    let mut state = self.shared.state();
                    let now = self.shared.clock.now();
                    let mut further_wakes = Vec::new();
                    // `change` also updates the workflows and journals of the affected jobs, which may wake more channels.
                    state.change(now, &mut further_wakes, |state| self.apply(state));
                    self.unlock_jobs(&mut state);
                    drop(state);

                    self.wakes.append(&mut further_wakes);
                    self.shared.wake(&self.wakes);
                    self.status = Status::Committed;
                }
                let _gone = sender.send(granted);
                AfterWork::Release
            });
        Box::pin(async move { committed.await.unwrap_or(Err(Error::Closed)) })
    }

    fn rollback(self: Box<Self>) -> BoxFuture<'static, Result<()>> {
        // Dropping `self` releases everything, and the recorded changes are never applied.
        Box::pin(ready(self.ensure_open()))
    }
}

impl Drop for MemoryTransaction {
    fn drop(&mut self) {
        // A successful commit has released the jobs, and releases the resources through `AfterWork::Release`.
        if self.status != Status::Committed {
            let mut state = self.shared.state();
            self.acked.iter().for_each(|id| state.jobs.set_locked(*id, false));
            self.unlock_jobs(&mut state);
            drop(state);
            self.shared.lock_manager.release(self.holder);
        }
    }
}
