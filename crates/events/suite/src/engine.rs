//! The operations that the suite needs beyond the contract: opening, sharing and reopening a store.

use std::{future::Future, sync::Arc};

use esker_coord_runtime::Store;
use esker_events_api::{BoxFuture, EventStore, Options, Part};
use esker_testing::rules::{Test, block_on};

use crate::World;

/// An engine under test: one store and whatever keeps it alive, such as a temporary folder.
pub trait Engine: Sized + Send + Sync + 'static {
    /// True if queries have a time budget (STORE-K05). Without one, the tests of that rule are skipped.
    const HAS_BUDGET: bool = true;

    /// Statements that damage the tables of a store, each with the part of a check that names it. An engine without tables has
    /// none.
    const DAMAGES: &'static [(Part, &'static str)] = &[];

    /// Statements that make a store forget its requests and the addresses of its events.
    const FORGETTING: &'static [&'static str] = &[];

    /// Opens a new, empty store.
    fn open(options: Options) -> impl Future<Output = Self> + Send;

    /// The store.
    fn store(&self) -> Arc<dyn EventStore>;

    /// A coordination store on the same handle. Without one, write turns are not tested.
    fn coordination(&self) -> Option<Store> {
        None
    }

    /// Closes the store and opens it again with the same options. An engine that keeps nothing returns itself.
    fn reopen(self) -> impl Future<Output = Self> + Send {
        async { self }
    }

    /// Another handle on the same store, as a second process would have it, or `None` if the engine allows only one.
    fn second(&self) -> impl Future<Output = Option<Arc<dyn EventStore>>> + Send {
        async { None }
    }

    /// Makes the database fail when it stores an event of this kind, after it has written a part of it. Gives `false` if
    /// the engine has no database that could fail.
    fn fail_on(&self, _kind: u16) -> impl Future<Output = bool> + Send {
        async { false }
    }

    /// Runs a statement on the store's tables, and gives the number of rows that it changes.
    fn execute(&self, _statement: String) -> impl Future<Output = u64> + Send {
        async { 0 }
    }
}

/// Runs a rule's test on a new store of this engine.
pub fn run<E: Engine>(rule: fn(World) -> Test) {
    block_on(async { rule(World::open::<E>().await).await });
}

/// An engine without its type, so that the rules are compiled once for all engines.
pub(crate) trait Subject: Send + Sync {
    fn has_budget(&self) -> bool;
    fn open(&self, options: Options) -> BoxFuture<'static, Box<dyn Subject>>;
    fn store(&self) -> Arc<dyn EventStore>;
    fn coordination(&self) -> Option<Store>;
    fn reopen(self: Box<Self>) -> BoxFuture<'static, Box<dyn Subject>>;
    fn second(&self) -> BoxFuture<'_, Option<Arc<dyn EventStore>>>;
    fn fail_on(&self, kind: u16) -> BoxFuture<'_, bool>;
    fn damages(&self) -> &'static [(Part, &'static str)];
    fn forgetting(&self) -> &'static [&'static str];
    fn execute(&self, statement: String) -> BoxFuture<'_, u64>;
}

impl<E: Engine> Subject for E {
    fn has_budget(&self) -> bool {
        E::HAS_BUDGET
    }

    fn open(&self, options: Options) -> BoxFuture<'static, Box<dyn Subject>> {
        open::<E>(options)
    }

    fn store(&self) -> Arc<dyn EventStore> {
        Engine::store(self)
    }

    fn coordination(&self) -> Option<Store> {
        Engine::coordination(self)
    }

    fn reopen(self: Box<Self>) -> BoxFuture<'static, Box<dyn Subject>> {
        Box::pin(async move {
            let reopened: Box<dyn Subject> = Box::new(Engine::reopen(*self).await);
            reopened
        })
    }

    fn second(&self) -> BoxFuture<'_, Option<Arc<dyn EventStore>>> {
        Box::pin(Engine::second(self))
    }

    fn fail_on(&self, kind: u16) -> BoxFuture<'_, bool> {
        Box::pin(Engine::fail_on(self, kind))
    }

    fn damages(&self) -> &'static [(Part, &'static str)] {
        E::DAMAGES
    }

    fn forgetting(&self) -> &'static [&'static str] {
        E::FORGETTING
    }

    fn execute(&self, statement: String) -> BoxFuture<'_, u64> {
        Box::pin(Engine::execute(self, statement))
    }
}

/// Opens a new, empty store of this engine.
pub(crate) fn open<E: Engine>(options: Options) -> BoxFuture<'static, Box<dyn Subject>> {
    Box::pin(async move {
        let opened: Box<dyn Subject> = Box::new(E::open(options).await);
        opened
    })
}
