//! Ends a wait for the network when the app asks for a new connection (SYNC-14).
//!
//! An iteration of the mirror's loop cannot simply be dropped, because it may be in the middle of changing the mirror's
//! state. So its wait for the relay fails instead, which the loop must handle at any time anyway.
//!
//! The app asks for a new connection by incrementing `Settings::reconnections`.

use std::mem;

use tokio::sync::watch;

use super::settings::Settings;
use crate::Failure;

/// The app's requests for a new connection. The default never has one.
#[derive(Clone, Default)]
pub(crate) struct ReconnectRequests {
    settings: Option<watch::Receiver<Settings>>,
    /// The number of requests that were carried out.
    handled: u64,
}

impl ReconnectRequests {
    pub(super) fn new(settings: watch::Receiver<Settings>) -> Self {
        Self {
            settings: Some(settings),
            handled: 0,
        }
    }

    pub(crate) fn is_pending(&self) -> bool {
        self.settings
            .as_ref()
            .is_some_and(|settings| settings.borrow().reconnections != self.handled)
    }

    /// Marks all requests as carried out, and returns whether any was pending.
    pub(crate) fn take(&mut self) -> bool {
        let requested = self
            .settings
            .as_ref()
            .map_or(0, |settings| settings.borrow().reconnections);
        mem::replace(&mut self.handled, requested) != requested
    }

    /// Runs a wait for the network, unless a request is pending or arrives first.
    pub(crate) async fn interrupt<T>(&self, wait: impl Future<Output = T>) -> Result<T, Failure> {
        // This gives `None` if no request can ever arrive, which disables its branch of the `select!`.
        let requested = async {
            let mut settings = self.settings.clone()?;
            let is_new = |settings: &Settings| settings.reconnections != self.handled;
            settings.wait_for(is_new).await.ok().map(drop)
        };
        tokio::select! {
            biased;
            Some(()) = requested => Err(Failure::Interrupted),
            result = wait => Ok(result),
        }
    }
}
