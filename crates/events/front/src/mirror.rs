//! Continuous synchronisation with a relay, in a background task.

use std::convert::Infallible;

use tokio::{sync::watch, task::JoinSet};

use crate::{ClientMirrorBuilder, Direction, Events, Filter, Status, Synchronisation};

/// A background task that keeps a backup in sync with one relay. [`Events::mirror`] starts it. An app should use
/// [`Events::client_mirror`] instead.
#[derive(Debug)]
#[must_use = "dropping a mirror stops it"]
pub struct Mirror {
    status: watch::Receiver<Status>,
    /// The one background task. It is kept in a `JoinSet`, which aborts it when the mirror is dropped.
    task: JoinSet<Infallible>,
}

impl Events {
    /// Prepares a mirror that keeps the store in sync with a relay, in the background. This is the way for an app
    /// to sync.
    ///
    /// The mirror has separate filters for downloads and uploads, which can change while it runs. It also fetches
    /// the deletions of the events that it downloads. After an interruption, it fetches only what it has missed.
    /// An empty list of filters transfers nothing.
    ///
    /// ```no_run
    /// # use esker_events::{Events, Filter, PublicKey};
    /// # fn example(events: &Events, user: PublicKey) -> Result<(), esker_events::Error> {
    /// let mirror = events
    ///     .client_mirror("wss://relay.example")
    ///     .download([Filter::default().kinds([1]).tag('t', ["geology"])])
    ///     .upload([Filter::default().kinds([1, 5]).authors([user])])
    ///     .try_start()?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn client_mirror(&self, relay: &str) -> ClientMirrorBuilder {
        let synchronisation = self.synchronisation(relay, Direction::Both);
        esker_events_sync::client_mirror(synchronisation, self.indexes.clone())
    }

    /// Starts a mirror for a backup, which compares all its events again after each interruption. An app should use
    /// [`client_mirror`](Self::client_mirror), which fetches only what it has missed.
    ///
    /// The mirror transfers the events that match the filters: first those that only one side has, and then each new
    /// one. An empty list transfers nothing, and `Filter::default()` all events, even private ones.
    ///
    /// The call returns at once, even without a network. The mirror reconnects after any failure, and shows the error in
    /// its [`status`](Mirror::status).
    ///
    /// # Panics
    ///
    /// Panics outside a tokio runtime.
    pub fn mirror(
        &self,
        relay: &str,
        direction: Direction,
        filters: impl IntoIterator<Item = Filter>,
    ) -> Mirror {
        self.mirror_with(self.synchronisation(relay, direction), filters)
    }

    /// Like [`mirror`](Self::mirror), for a backup that needs the options of a
    /// [`synchronisation`](Self::synchronisation), such as keys to authenticate with. An app should use
    /// [`client_mirror`](Self::client_mirror), which can authenticate too.
    ///
    /// The mirror's status replaces any channel that was set with `reporting_to`.
    pub fn mirror_with(
        &self,
        synchronisation: Synchronisation<'static>,
        filters: impl IntoIterator<Item = Filter>,
    ) -> Mirror {
        let filters: Vec<_> = self.filters(filters);
        let (sender, status) = watch::channel(Status::default());
        let mut synchronisation = synchronisation.reporting_to(sender);
        let mut task = JoinSet::new();
        task.spawn(async move { synchronisation.follow(filters).await });
        Mirror { status, task }
    }
}

impl Mirror {
    /// Returns the latest status. It may not yet count an event that was just inserted.
    pub fn status(&self) -> Status {
        self.status.borrow().clone()
    }

    /// Waits until the status changes, and returns the latest one. Returns `None` if the task has panicked or its runtime
    /// has shut down. This method is cancel safe.
    pub async fn next_status(&mut self) -> Option<Status> {
        self.status.changed().await.ok()?;
        Some(self.status.borrow_and_update().clone())
    }

    /// Stops the mirror, and waits for its task to end. Unsent events stay in the store, where the next mirror finds them.
    pub async fn stop(mut self) {
        self.task.shutdown().await;
    }
}
