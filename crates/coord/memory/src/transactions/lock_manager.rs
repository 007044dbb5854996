//! Locks the consumers, streams and unique keys that transactions use, and queues the work that waits for them
//! (CS-04, CS-06, CJ-12).
//!
//! This stands in for a database's row locks. Waiting work is a callback, which runs on the thread that frees its last
//! resource. So a commit continues even if its future is dropped.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, MutexGuard, PoisonError},
};

use esker_coord_api::{Error, LocalName, Name, Result};

/// A part of the store that one transaction can keep to itself until its end.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Resource {
    /// The saved offset of a consumer.
    Consumer(Name, LocalName),
    /// The next offset of a stream.
    Stream(Name),
    /// A unique key of a queue.
    Key(Name, String),
    /// An idempotency key of a queue.
    IdempotencyKey(Name, String),
}

/// A transaction or a single write that can hold resources.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Holder {
    /// The number of the `MemoryEngine` that it belongs to.
    pub(crate) handle: u64,
    number: u64,
}

/// Work that needs resources of the store. It is called once: with `Ok` when it holds them, or with the
/// reason why it never will.
type Work = Box<dyn FnOnce(Result<()>) -> AfterWork + Send>;

/// Whether a holder keeps its resources after its work.
#[derive(PartialEq, Eq)]
pub(crate) enum AfterWork {
    Keep,
    Release,
}

/// Grants resources to holders. A request gets all of its resources at once.
#[derive(Default)]
pub(crate) struct LockManager(Mutex<LockTable>);

#[derive(Default)]
struct LockTable {
    /// The number of the newest holder.
    last_holder: u64,
    held: BTreeMap<Resource, Holder>,
    /// The requests that are not granted yet, oldest first.
    waiting: Vec<ResourceRequest>,
}

struct ResourceRequest {
    by: Holder,
    resources: Vec<Resource>,
    work: Work,
}

impl LockManager {
    /// A new holder of this handle. It holds nothing.
    pub(crate) fn holder(&self, handle: u64) -> Holder {
        let mut table = self.table();
        table.last_holder += 1;
        Holder {
            handle,
            number: table.last_holder,
        }
    }

    /// Calls `work` once no other holder has any of these resources, which may be now. In a deadlock, the
    /// last request gets an error, as in a database.
    pub(crate) fn with(
        &self,
        by: Holder,
        resources: Vec<Resource>,
        work: impl FnOnce(Result<()>) -> AfterWork + Send + 'static,
    ) {
        let mut table = self.table();
        if table.is_deadlock(by, &resources) {
            drop(table);
            work(Err(deadlock()));
            return;
        }

        table.waiting.push(ResourceRequest {
            by,
            resources,
            work: Box::new(work),
        });
        drop(table);
        self.serve();
    }

    /// Forgets the work of this holder that still waits.
    pub(crate) fn abandon(&self, by: Holder) {
        self.table().waiting.retain(|request| request.by != by);
    }

    /// Releases everything that this holder holds.
    pub(crate) fn release(&self, by: Holder) {
        self.table().held.retain(|_, holder| *holder != by);
        self.serve();
    }

    /// Releases what the holders of a handle hold, and ends their waits.
    pub(crate) fn close(&self, handle: u64) {
        let ended: Vec<ResourceRequest> = {
            let mut table = self.table();
            table.held.retain(|_, by| by.handle != handle);
            let of_handle = |request: &mut ResourceRequest| request.by.handle == handle;
            table.waiting.extract_if(.., of_handle).collect()
        };
        for request in ended {
            (request.work)(Err(Error::Closed));
        }
        self.serve();
    }

    /// Calls all work that need not wait any more. The table is not locked meanwhile.
    fn serve(&self) {
        loop {
            let Some(request) = self.table().next() else {
                return;
            };
            if (request.work)(Ok(())) == AfterWork::Release {
                self.table().held.retain(|_, by| *by != request.by);
            }
        }
    }

    /// Ignores poisoning: the table is consistent at every moment.
    fn table(&self) -> MutexGuard<'_, LockTable> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl LockTable {
    /// Removes the oldest request whose resources are free, and grants them to its holder.
    fn next(&mut self) -> Option<ResourceRequest> {
        let is_free =
            |request: &ResourceRequest| self.others(request.by, &request.resources).next().is_none();
        let first = self.waiting.iter().position(is_free)?;
        let request = self.waiting.remove(first);
        for resource in &request.resources {
            self.held.insert(resource.clone(), request.by);
        }
        Some(request)
    }

    /// The other holders of these resources.
    fn others(&self, by: Holder, resources: &[Resource]) -> impl Iterator<Item = Holder> {
        let holders = resources
            .iter()
            .filter_map(|resource| self.held.get(resource).copied());
        holders.filter(move |holder| *holder != by)
    }

    /// Returns `true` if another holder of these resources waits, directly or not, for this one.
    fn is_deadlock(&self, by: Holder, resources: &[Resource]) -> bool {
        let mut ahead: Vec<Holder> = self.others(by, resources).collect();
        let mut seen = BTreeSet::new();
        while let Some(holder) = ahead.pop() {
            if holder == by {
                return true;
            }
            if seen.insert(holder) {
                let waits = self.waiting.iter().filter(|request| request.by == holder);
                ahead.extend(waits.flat_map(|request| self.others(holder, &request.resources)));
            }
        }
        false
    }
}

/// The error of a transaction that was rolled back because of a deadlock.
pub(crate) fn deadlock() -> Error {
    Error::Conflict("it deadlocked with another transaction".into())
}

#[cfg(test)]
mod tests {
    use std::sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    };

    use super::*;

    fn stream(name: &str) -> Resource {
        Resource::Stream(Name::new(name).unwrap())
    }

    #[test]
    fn cs_04_work_begins_when_all_its_resources_are_free_and_a_circle_is_refused() {
        let lock_manager = LockManager::default();
        let [one, other, last] = [(); 3].map(|()| lock_manager.holder(1));
        let (done, refused) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicUsize::new(0)));
        let ask = |by, resources: &[&str], then| {
            let (done, refused) = (done.clone(), refused.clone());
            lock_manager.with(
                by,
                resources.iter().map(|name| stream(name)).collect(),
                move |free| {
                    if free.is_ok() { done } else { refused }.fetch_add(1, SeqCst);
                    then
                },
            );
        };
        ask(one, &["a"], AfterWork::Keep);
        ask(other, &["b"], AfterWork::Keep);
        assert_eq!(done.load(SeqCst), 2);
        ask(last, &["a", "b"], AfterWork::Release);
        ask(one, &["b"], AfterWork::Keep);
        assert_eq!((done.load(SeqCst), refused.load(SeqCst)), (2, 0));
        ask(other, &["a"], AfterWork::Keep);
        assert_eq!((done.load(SeqCst), refused.load(SeqCst)), (2, 1));
        lock_manager.release(other);
        // Now the first has both, and the last waits on.
        assert_eq!(done.load(SeqCst), 3);
        lock_manager.release(one);
        assert_eq!(done.load(SeqCst), 4);
        assert!(lock_manager.table().held.is_empty());
    }
}
