//! What the caller has chosen. The options do not change while a synchronisation runs.

use std::sync::Arc;

use esker_events_api::Clock;
use esker_nostr::{Filter, SortedList};

use crate::{Direction, Screen, Seen, holding::HoldRule, source::document::DocumentFetcher};

#[expect(clippy::struct_excessive_bools, reason = "each is an option of its own")]
pub(crate) struct Options {
    pub(crate) direction: Direction,
    /// A dry run reports the differences, and transfers nothing.
    pub(crate) is_dry_run: bool,
    /// Whether a one-shot sync saves its position. The other modes always do.
    pub(crate) is_resumable: bool,
    /// Whether the requests that withdraw stored events are downloaded, whatever the filters.
    pub(crate) fetches_withdrawals: bool,
    /// Whether a pass fetches nothing but those requests.
    pub(crate) skips_events: bool,
    /// True if the key is a user's, whose private events are then downloaded too.
    pub(crate) has_users_key: bool,
    /// The kinds that are not transferred, unless a filter names kinds.
    pub(crate) without: SortedList<u16>,
    /// Returns the `created_at` below which events are not transferred.
    pub(crate) horizon: Arc<dyn Fn() -> Option<i64> + Send + Sync>,
    pub(crate) download_screen: Option<Screen>,
    pub(crate) upload_screen: Option<Screen>,
    /// Selects the downloads to hide or decline, because they may belong to a private room.
    pub(crate) hold_rule: Option<HoldRule>,
    /// Fetches the relay's information document (NIP-11), which tells whether the relay hosts rooms.
    pub(crate) fetch_document: Option<DocumentFetcher>,
    /// The ids of recent ephemeral events. The store does not keep them, and so cannot recognise a repeat.
    pub(crate) ephemeral: Arc<Seen>,
    pub(crate) clock: Clock,
}

impl Options {
    pub(crate) fn new(direction: Direction) -> Self {
        Self {
            direction,
            is_dry_run: false,
            is_resumable: false,
            fetches_withdrawals: false,
            skips_events: false,
            has_users_key: false,
            without: SortedList::default(),
            horizon: Arc::new(|| None),
            download_screen: None,
            upload_screen: None,
            hold_rule: None,
            fetch_document: None,
            ephemeral: Arc::default(),
            clock: Clock::system(),
        }
    }

    /// Returns the kinds that are not transferred for a filter.
    pub(crate) fn excluded_kinds(&self, filter: &Filter) -> SortedList<u16> {
        if filter.kinds.is_some() {
            SortedList::default()
        } else {
            self.without.clone()
        }
    }
}
