//! Handlers, hooks, members and rooms, on two nodes of every engine.

/// Makes a test of each scenario for each engine.
///
/// The plain run has those on SQLite. A first line can give the engines other marks, as in `memory [], sqlite [], postgres [slow];`.
macro_rules! on_every_engine {
    (memory $memory:tt, sqlite $sqlite:tt, postgres [$($postgres:ident)?]; $($scenario:ident,)*) => {
        on_every_engine!(@ memory Memory $memory $($scenario)*);
        on_every_engine!(@ sqlite Sqlite $sqlite $($scenario)*);
        on_every_engine!(@ postgres Postgres [postgres $($postgres)?] $($scenario)*);
    };
    ($($scenario:ident,)*) => {
        on_every_engine!(memory [slow], sqlite [], postgres [slow]; $($scenario,)*);
    };
    (@ $module:ident $engine:ident $marks:tt $($scenario:ident)*) => {
        mod $module {
            use futures_util::FutureExt as _;

            $(esker_testing::marked_test! { $marks []
                fn $scenario() {
                    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
                    runtime.unwrap().block_on(super::$scenario(super::Engine::$engine).boxed_local());
                }
            })*
        }
    };
}

mod actions;
mod answers;
mod browser;
mod clients;
mod console;
mod deadlines;
mod departures;
mod handlers;
mod hooks;
mod joining;
mod members;
mod model;
pub(crate) mod nodes;
mod operating;
mod outcomes;
mod person;
mod privacy;
mod repeats;
mod replies;
mod reports;
mod retries;
mod rooms;
mod state;
mod undeleting;
mod wording;
