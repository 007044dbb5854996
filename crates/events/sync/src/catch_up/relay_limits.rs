//! The limits of the other relay, as far as its answers and refusals have shown them.

use esker_nostr::Filter;

use super::{paging::PAGE_MAX, result_caps::ListingMethod};
use crate::narrowing::by_list;

/// The number of lost connections after which a mirror blames a long filter.
const HANG_UPS: u32 = 3;
/// The bytes from which a filter counts as long.
const LONG_FILTER: usize = 512;

/// The events that a page asks for. Most relays give fewer.
pub(super) const DEFAULT_PAGE_SIZE: u64 = 5_000;

/// Whether the relay supports reconciliation (NIP-77).
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Support {
    Unknown,
    /// It has answered a reconciliation.
    Supported,
    /// It has refused or ignored the first one.
    Unsupported,
}

/// How the relay treats `since` and `until`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum TimeBounds {
    /// Assumed to be inclusive.
    Unknown,
    Inclusive,
    /// As on old relays. The range of each page is then widened by a second at each end.
    Exclusive,
}

/// What the relay has shown of its abilities and limits.
pub(super) struct RelayLimits {
    pub(super) reconciliation: Support,
    /// False once a `COUNT` has failed (NIP-45).
    pub(super) counts: bool,
    pub(super) ids_per_request: usize,
    /// The current limit of a page.
    pub(super) page_size: u64,
    /// The upper bound of a page's limit.
    pub(super) page_max: u64,
    /// The size of a reconciliation's messages. In hexadecimal, they must fit into the 128 KiB that many
    /// relays accept.
    pub(super) message_bytes: usize,
    pub(super) time_bounds: TimeBounds,
    /// True once a page did not come newest first.
    pub(super) is_unordered: bool,
    /// The most events that the relay has listed in one answer, indexed by `ListingMethod`. An answer with fewer events
    /// was not cut short by the relay's cap.
    largest: [usize; 2],
    /// The connections that were lost over long filters. Progress does not reset this count, because a
    /// mirror begins each connection with new tasks for the recent events.
    hang_ups: u32,
    /// The length from which a filter makes the relay hang up.
    fatal_length: Option<usize>,
}

impl Default for RelayLimits {
    fn default() -> Self {
        Self {
            reconciliation: Support::Unknown,
            counts: true,
            ids_per_request: 500,
            page_size: DEFAULT_PAGE_SIZE,
            page_max: PAGE_MAX,
            message_bytes: 60_000,
            time_bounds: TimeBounds::Unknown,
            is_unordered: false,
            largest: [0; 2],
            hang_ups: 0,
            fatal_length: None,
        }
    }
}

impl RelayLimits {
    /// Counts a lost connection against a long filter. After `HANG_UPS`, filters of that length are split before
    /// they are sent.
    pub(super) fn note_hang_up(&mut self, filter: &Filter) {
        let length = filter.to_string().len();
        self.hang_ups += u32::from(length >= LONG_FILTER);
        if self.hang_ups >= HANG_UPS {
            self.hang_ups = 0;
            self.fatal_length = Some(self.fatal_length.unwrap_or(length).min(length));
        }
    }

    /// If the filter is so long that the relay would hang up, splits its longest list of values to make two filters.
    pub(super) fn split_if_too_long(&self, filter: &Filter) -> Option<[Filter; 2]> {
        if self.fatal_length? <= filter.to_string().len() {
            by_list(filter)
        } else {
            None
        }
    }

    /// Returns the default limits, except for the length at which the relay hangs up.
    pub(super) fn renewed(&self) -> Self {
        Self {
            fatal_length: self.fatal_length,
            ..Self::default()
        }
    }

    pub(super) fn largest(&self, method: ListingMethod) -> usize {
        self.largest[method as usize]
    }

    pub(super) fn note_size(&mut self, method: ListingMethod, events: usize) {
        self.largest[method as usize] = self.largest(method).max(events);
    }

    /// Lets the page size recover by a quarter after a success.
    pub(super) fn recover_page_size(&mut self) {
        self.page_size = (self.page_size + self.page_size.div_ceil(4))
            .min(DEFAULT_PAGE_SIZE)
            .min(self.page_max);
    }
}
