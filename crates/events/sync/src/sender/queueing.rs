//! Fills the outbox with the store's new events.

use esker_events_api::Change;
use esker_nostr::{Event, EventFields as _, EventId, Filter};

use crate::{Error, Synchronisation, following::LogPage, mode::Mode};

/// The most pages of the log that are read between two steps.
const LOG_PAGES_PER_STEP: usize = 16;

impl Synchronisation<'_> {
    /// Puts the store's new events into the outbox, whether or not the relay can be reached.
    pub(crate) async fn follow_store(&mut self) -> Result<(), Error> {
        let Some(following) = self.mode.following_mut() else {
            return Ok(());
        };

        let notices = following.take_notices();
        if notices.has_failed_over {
            tracing::warn!("the store has failed over, so all events are compared again");
            self.mode.note_lost_log_position();
        }

        // An ephemeral event is of no use later, so it is dropped if it cannot be sent now.
        for event in notices.ephemeral {
            if self.options.direction.uploads()
                && self.state.peer.session.is_some()
                && !self.state.outbox.is_full()
                && self.is_for_relay(&event)
            {
                self.state.outbox.add_ephemeral(event);
            }
        }

        for _ in 0..LOG_PAGES_PER_STEP {
            let Some(following) = self.mode.following_mut() else {
                break;
            };
            match following.read_log(!self.state.outbox.is_full()).await? {
                Some(LogPage::Changes(changes)) => self.queue_accepted(&changes),
                Some(LogPage::Skipped) => self.mode.note_lost_log_position(),
                None => break,
            }
        }
        Ok(())
    }

    fn queue_accepted(&mut self, changes: &[Change]) {
        for change in changes {
            let Change::Accepted(accepted) = change else {
                continue;
            };
            if let Mode::Client(client) = &mut self.mode {
                client.note_arrival(&self.state.filters, &accepted.event);
            }
            if self.is_for_relay(&accepted.event) {
                self.queue_upload(accepted.event.id());
            }
        }
    }

    /// Returns `true` if an event matches an upload filter, and did not come from the relay.
    fn is_for_relay(&self, event: &Event) -> bool {
        let is_meant = |filter: &Filter| {
            filter.matches(event) && !self.options.excluded_kinds(filter).contains(&event.kind())
        };
        self.mode.upload_filters(&self.state).iter().any(is_meant) && !self.mode.is_from_relay(event.id())
    }

    /// Puts a stored event into the outbox, unless the relay has just accepted it or permanently refused it.
    pub(crate) fn queue_upload(&mut self, id: EventId) {
        let is_delivered = self
            .mode
            .following()
            .is_some_and(|following| following.delivered.has(id));
        let is_refused = self
            .state
            .refused
            .get(&id)
            .is_some_and(|refused| refused.is_permanent);
        if !is_delivered && !is_refused {
            self.state.outbox.add(id);
        }
    }
}
