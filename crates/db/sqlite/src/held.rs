//! A transaction that its caller keeps open over several calls (CT-01 to CT-05).
//!
//! The transaction lives on the writer's thread. While it is open, the writer serves only its own queue of calls.

use std::sync::Arc;

use tokio::sync::oneshot;

use crate::{
    Error, Savepoint,
    handle::Handle,
    requests::{BeginHeld, HeldCall, HeldCalls, Request},
    write::{CommitMode, new_write},
};

/// A transaction that occupies the writer until it ends. Every other write to the file waits, also in other processes,
/// so keep it short. [`Database::begin`](crate::Database::begin) makes one.
///
/// Dropping it rolls it back (CT-03). So does closing the database, and a pause between two calls that is longer than
/// [`Options::idle_transaction`](crate::Options::idle_transaction) (CT-05). The next call then returns the reason.
pub struct HeldTransaction {
    /// Keeps the database open.
    handle: Arc<Handle>,
    /// The queue of calls for the writer, and the reason if the writer has ended the transaction.
    calls: Arc<HeldCalls>,
}

impl HeldTransaction {
    pub(crate) async fn begin(handle: Arc<Handle>) -> Result<Self, Error> {
        let calls = Arc::new(HeldCalls::new());
        // The transaction is made before the request. If this future is dropped, dropping the transaction frees the writer.
        let held = Self {
            handle,
            calls: calls.clone(),
        };

        let (caller, begun) = oneshot::channel();
        held.handle
            .submit(Request::Begin(BeginHeld { calls, caller }))
            .await?;
        begun.await.unwrap_or(Err(Error::Lost))?;
        Ok(held)
    }

    /// Returns `true` if it was begun on this handle, or on a clone of it.
    pub fn is_of(&self, database: &crate::Database) -> bool {
        Arc::ptr_eq(&self.handle, &database.handle)
    }

    /// Runs `work` on the writer thread, in a savepoint of this transaction. An error or a panic ([`Error::Panicked`])
    /// undoes the work of this call only, and the transaction continues.
    ///
    /// Dropping the future does not undo the work (CX-10).
    pub async fn run<T, E, F>(&mut self, work: F) -> Result<T, E>
    where
        F: FnOnce(&mut Savepoint<'_>) -> Result<T, E> + Send + 'static,
        T: Send + 'static,
        E: From<Error> + Send + 'static,
    {
        self.run_in_mode(work, CommitMode::Grouped).await
    }

    async fn run_in_mode<T, E, F>(&mut self, work: F, mode: CommitMode) -> Result<T, E>
    where
        F: FnOnce(&mut Savepoint<'_>) -> Result<T, E> + Send + 'static,
        T: Send + 'static,
        E: From<Error> + Send + 'static,
    {
        self.handle.check_process()?;
        let (write, answer) = new_write(work, mode);
        if self.calls.queue.push(HeldCall::Run(write)).await.is_err() {
            return Err(self.calls.reason().into());
        }
        answer.await.unwrap_or_else(|_| Err(self.calls.reason().into()))
    }

    /// Commits. After `Ok`, the transaction is durable and its after-commit hooks have run.
    pub async fn commit(self) -> Result<(), Error> {
        self.end(HeldCall::Commit).await
    }

    /// Rolls back. Resolves when other writes can go on.
    pub async fn rollback(self) -> Result<(), Error> {
        self.end(HeldCall::Rollback).await
    }

    /// Sends the last call, a commit or a rollback, and waits for its result.
    async fn end(self, call: fn(oneshot::Sender<Result<(), Error>>) -> HeldCall) -> Result<(), Error> {
        self.handle.check_process()?;
        let (caller, ended) = oneshot::channel();
        if self.calls.queue.push(call(caller)).await.is_err() {
            return Err(self.calls.reason());
        }
        ended.await.unwrap_or_else(|_| Err(self.calls.reason()))
    }
}

/// Like [`HeldTransaction::run`], but an error or a panic rolls back the whole transaction.
/// [`write_alone`](crate::write_alone) says when that pays.
pub async fn run_without_savepoint<T, E, F>(held: &mut HeldTransaction, work: F) -> Result<T, E>
where
    F: FnOnce(&mut Savepoint<'_>) -> Result<T, E> + Send + 'static,
    T: Send + 'static,
    E: From<Error> + Send + 'static,
{
    held.run_in_mode(work, CommitMode::Alone).await
}

impl Drop for HeldTransaction {
    fn drop(&mut self) {
        // The writer finds the queue closed and rolls back. After a commit this has no effect.
        self.calls.queue.close();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Database, Options};

    #[tokio::test]
    async fn cx_09_a_fork_cannot_use_its_parents_held_transaction() {
        let folder = tempfile::tempdir().unwrap();
        let database = Database::open(&folder.path().join("a.db"), Options::default(), &[]).unwrap();
        let mut held = database.begin().await.unwrap();
        drop(database);
        Arc::get_mut(&mut held.handle).unwrap().pretend_fork();
        let shared = held.handle.shared.clone();
        assert!(matches!(
            held.run(|_| Ok::<_, Error>(())).await,
            Err(Error::Forked)
        ));
        assert!(matches!(held.commit().await, Err(Error::Forked)));
        shared.close();
    }
}
