//! The callback through which the dispatcher delivers the matches of a registration.

use bytes::Bytes;

/// The receiver of a registration's events.
pub trait Sink: Send + Sync {
    /// Takes the canonical JSON of a matching event, with its offset if it is stored. This is called once per
    /// event, in commit order, on the dispatcher's thread. It must not block, or all other deliveries wait.
    fn deliver(&self, offset: Option<i64>, event: &Bytes);

    /// Returns `false` for a matching event that this sink must not get.
    fn wants(&self, _event: &esker_nostr::Event) -> bool {
        true
    }

    /// Called once, on the dispatcher's thread and before any event, when the registration takes effect. All
    /// earlier commits have been dispatched then, up to the offset `last` (`None` if there was no event yet).
    fn on_registered(&self, _last: Option<i64>) {}
}
