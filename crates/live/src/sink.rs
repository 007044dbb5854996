//! The receiver of matching events.

use bytes::Bytes;

/// The receiver of a registration's events.
pub trait Sink: Send + Sync {
    /// Takes the canonical JSON of an event that matches one of the registration's filters, with the event's offset if it
    /// is stored. It is called once per event, in commit order, on the dispatcher's thread. It must not block, since all
    /// other deliveries would wait.
    fn deliver(&self, offset: Option<i64>, event: &Bytes);

    /// Returns `false` for an event that it must not get, although the event matches.
    #[doc(hidden)]
    fn wants(&self, _event: &esker_nostr::Event) -> bool {
        true
    }

    /// Called once, on the dispatcher's thread and before any event, when the registration is in force. All earlier
    /// commits have been dispatched then, up to the offset `last` (`None` if there was no event yet).
    fn in_force(&self, _last: Option<i64>) {}
}
