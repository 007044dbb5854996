//! Tells the caller about the loop's progress.

use crate::{Error, Phase, Progress, Synchronisation, catch_up::RelayAccess, mode::Mode};

impl Synchronisation<'_> {
    /// Passes the counts of transferred events to the progress callback.
    pub(crate) fn report_figures(&mut self) -> Result<(), Error> {
        Ok(self
            .reporter
            .tell(Progress::Transferred(&self.state.status.figures))?)
    }

    /// Brings the status up to date, and tells those who watch it.
    pub(crate) fn publish_status(&mut self) {
        let possible_gaps = self
            .state
            .catch_up
            .possible_gaps
            .iter()
            .cloned()
            .chain(self.mode.possible_gaps(&self.state, &self.options))
            .collect();
        // Listening does not count until the app's changed download filters are in use.
        let has_new_downloads = matches!(&self.mode, Mode::Client(client) if client.has_new_downloads);
        let is_listening = self.state.is_listening() && !has_new_downloads;

        let status = &mut self.state.status;
        status.doubts = possible_gaps;
        status.is_shut_out = matches!(self.state.catch_up.pass.access, RelayAccess::Refused(_));
        status.waiting = (self.state.outbox.len() + self.state.catch_up.pending_uploads()) as u64;
        if status.waiting == 0 {
            status.waiting_reason = None;
        }
        if !matches!(status.phase, Phase::Interrupted(_)) {
            let has_caught_up = self.state.catch_up.is_done() && is_listening;
            status.phase = if has_caught_up {
                Phase::CaughtUp
            } else {
                Phase::CatchingUp
            };
        }

        // A status is withheld if it predates the app's latest settings or its request to reconnect.
        self.reporter.publish(&self.state.status, || {
            self.state.status.phase == Phase::CaughtUp && self.mode.has_new_settings()
                || self.state.peer.reconnect_requests.is_pending()
        });
    }
}
