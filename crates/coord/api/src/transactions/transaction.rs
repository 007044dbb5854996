//! Transactions: changes that commit together with the caller's own writes (CT-*).
//!
//! A `Transaction` dereferences to `Effects`, which has the methods that enqueue, publish and save offsets. `Effects`
//! can also wrap an application's transaction (`Within::Joined`), but inside a `Transaction` it never does.

use std::{
    any::Any,
    fmt,
    ops::{Deref, DerefMut},
};

use super::effects::Within;
use crate::{Effects, EngineTransaction, Result};

/// A transaction on a store. Its changes become visible when it commits, and dropping it rolls them back (CT-02,
/// CT-03). Reads see the transaction's own writes.
///
/// [`engine_mut`](Self::engine_mut) exposes the engine's transaction, in which you can run your own SQL. On SQLite,
/// an open transaction blocks all other writers to the file (CT-05).
pub struct Transaction(Effects<'static>);

impl Transaction {
    /// Wraps a transaction that was begun on an engine's own database handle, so that other components can write in
    /// it too.
    pub fn new(transaction: Box<dyn EngineTransaction>) -> Self {
        Self(Effects(Within::Own(transaction)))
    }

    /// Commits the transaction. The changes are durable when this resolves. After an error whose outcome is
    /// [`Unknown`](crate::Outcome::Unknown), they may have been committed.
    pub async fn commit(self) -> Result<()> {
        self.own().commit().await
    }

    /// Rolls the transaction back, and resolves once it no longer blocks others. Dropping the transaction also
    /// rolls it back, but in the background.
    ///
    /// Returns an error if the transaction had already ended (CT-05). Its changes are discarded in that case too.
    pub async fn rollback(self) -> Result<()> {
        self.own().rollback().await
    }

    /// Returns the engine's own transaction if it is of type `T`. Use it to run your own SQL (CT-02).
    pub fn engine_mut<T: EngineTransaction>(&mut self) -> Option<&mut T> {
        match &mut self.0.0 {
            Within::Own(transaction) => (&mut **transaction as &mut dyn Any).downcast_mut(),
            Within::Joined(_) => None,
        }
    }

    /// Returns the database's own transaction with its type erased, so that other components can write in it too.
    /// See [`EngineTransaction::held`].
    #[doc(hidden)]
    pub fn held(&mut self) -> Option<&mut (dyn Any + Send)> {
        match &mut self.0.0 {
            Within::Own(transaction) => transaction.held(),
            Within::Joined(_) => None,
        }
    }

    fn own(self) -> Box<dyn EngineTransaction> {
        match self.0.0 {
            Within::Own(transaction) => transaction,
            Within::Joined(_) => unreachable!("a `Transaction` always wraps the engine's own"),
        }
    }
}

impl Deref for Transaction {
    type Target = Effects<'static>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl DerefMut for Transaction {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.0
    }
}

impl fmt::Debug for Transaction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transaction").finish_non_exhaustive()
    }
}
