//! The additional functions that the suite needs of an engine: opening, sharing, reopening and disturbing a store.

use std::future::Future;

use esker_coord_runtime::{BoxFuture, Clock, Store};

use esker_testing::rules::{Test, block_on};

use crate::World;

/// An engine under test: one store and whatever keeps it alive, such as a temporary folder or a database.
pub trait Engine: Sized + Send + Sync + 'static {
    /// `true` if an open transaction makes other writers wait (CT-05). If not, the tests let the others write first.
    const WRITERS_WAIT: bool;

    /// The number of text bytes that a notification can carry, if there is a limit (CW-04). More than twice as many
    /// must be refused.
    const PAYLOAD_LIMIT: Option<usize> = None;

    /// Opens a new, empty store that uses this manual clock.
    fn open(clock: Clock) -> impl Future<Output = Self> + Send;

    /// The store.
    fn store(&self) -> Store;

    /// Another handle on the same store, as another process would have it. It stays open when the first is closed.
    fn open_again(&self) -> impl Future<Output = Store> + Send;

    /// Opens the closed store again, with the same clock.
    fn reopen(self) -> impl Future<Output = Self> + Send;

    /// Called after each change of the clock, for engines that have to set another clock too.
    fn clock_moved(&self, _now: i64) -> impl Future<Output = ()> + Send {
        async {}
    }

    /// Cuts the store's connections, as a restart of the server would. Returns `false` if there are none.
    fn cut_connections(&self) -> impl Future<Output = bool> + Send {
        async { false }
    }
}

/// Runs a rule's test on a new store of this engine.
pub fn run<E: Engine>(rule: fn(World) -> Test) {
    block_on(async { rule(World::open::<E>().await).await });
}

/// An engine without its type, so that the rules are compiled once for all engines.
pub(crate) trait Subject: Send + Sync {
    fn store(&self) -> Store;
    fn writers_wait(&self) -> bool;
    fn payload_limit(&self) -> Option<usize>;
    fn open_again(&self) -> BoxFuture<'_, Store>;
    fn reopen(self: Box<Self>) -> BoxFuture<'static, Box<dyn Subject>>;
    fn clock_moved(&self, now: i64) -> BoxFuture<'_, ()>;
    fn cut_connections(&self) -> BoxFuture<'_, bool>;
}

impl<E: Engine> Subject for E {
    fn store(&self) -> Store {
        Engine::store(self)
    }

    fn writers_wait(&self) -> bool {
        E::WRITERS_WAIT
    }

    fn payload_limit(&self) -> Option<usize> {
        E::PAYLOAD_LIMIT
    }

    fn open_again(&self) -> BoxFuture<'_, Store> {
        Box::pin(Engine::open_again(self))
    }

    fn reopen(self: Box<Self>) -> BoxFuture<'static, Box<dyn Subject>> {
        Box::pin(async move {
            let reopened: Box<dyn Subject> = Box::new(Engine::reopen(*self).await);
            reopened
        })
    }

    fn clock_moved(&self, now: i64) -> BoxFuture<'_, ()> {
        Box::pin(Engine::clock_moved(self, now))
    }

    fn cut_connections(&self) -> BoxFuture<'_, bool> {
        Box::pin(Engine::cut_connections(self))
    }
}
