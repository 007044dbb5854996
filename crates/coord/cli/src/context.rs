//! The context of a running command. Two programs build one: `esker-jobs`, and `esker`, which also has a Nostr relay.

use esker_coord::Location;
use futures_util::future::LocalBoxFuture;

use crate::{exit::Exit, interrupt::Interrupt};

/// What a command gets from its program: the store, the format of the output, and the request to stop.
pub struct Context {
    /// The database that holds the store.
    pub location: Location,
    /// The options of a SQLite file. Those in its URL override them.
    pub sqlite: esker_db_sqlite::Options,
    /// The end of the error for a store that does not exist.
    pub missing_hint: &'static str,
    /// Print JSON instead of text.
    pub json: bool,
    /// Reports Ctrl-C and SIGTERM.
    pub interrupt: Interrupt,
    /// The relay's additions to the commands. `None` in the program `esker-jobs`.
    pub relay: Option<Box<dyn RelayStore>>,
}

/// What the program `esker` adds to the commands, because its store may be a relay's.
pub trait RelayStore {
    /// Returns `true` if one of the relay's hooks is configured to use this queue, which may have had no job yet.
    fn has_queue(&self, queue: &str) -> bool;
    /// Is called with each reason to wait for the database, and with `None` when the wait has ended.
    fn waiting(&self, reason: Option<&str>);
    /// Is called after the store was opened.
    fn opened(&self, location: &Location);
    /// Creates or upgrades all tables, including those of events.
    fn migrate(&self, location: Location) -> LocalBoxFuture<'_, anyhow::Result<()>>;
}

impl Context {
    /// Runs a command's work to its end, or until the user interrupts it.
    pub(crate) async fn interruptible(
        &self,
        work: impl Future<Output = anyhow::Result<Exit>>,
    ) -> anyhow::Result<Exit> {
        self.interrupt.race(work).await.unwrap_or(Ok(Exit::Interrupted))
    }
}
