//! The keys of `[events]`.

use esker_events_api::Options;

use super::{bool, checks, fields, integer, list, section};

section! {
    /// `[events]`
    struct Events(prefix = "events.", store: Options) {
        /// Hide events as soon as they expire, even before the next sweep removes them (NIP-40).
        hide_expired: bool = bool(true) => store.hide_expired;

        /// Event kinds that are served only to their authenticated author and recipients (NIP-42). The
        /// default covers encrypted messages and gift wraps.
        #[serde(deserialize_with = "fields::kinds")]
        private_kinds: Vec<u16> = list(default_private_kinds(), checks::kinds);

        /// Accept and serve app data (kinds 78 and 30078) only for its authenticated author (NIP-78). Apps
        /// that do not authenticate, or that share such events between users, stop working.
        private_app_data: bool = bool(false);

        /// Tag names that filters can use besides single letters, such as `title` for `#title`. The relay
        /// builds a new index in the background, and such filters are slow until it is complete.
        #[serde(deserialize_with = "fields::entries")]
        indexed_tags: Vec<String> = list("", checks::tag_names);

        /// Maximum total size of stored events, in bytes. Above it, the oldest events are removed.
        /// Profiles, lists, articles, key packages, wallets and nutzaps are kept, and so are deletion requests,
        /// requests to vanish, and events that a rule keeps forever. Where writers are limited, only the events
        /// of allowed authors count, and `policy.stranger_daily_bytes` limits the others. 0 means no limit.
        #[serde(deserialize_with = "fields::optional")]
        kept_bytes: Option<u64> = integer(0, (0, i64::MAX)).reloaded();

        /// Allow a deletion request to delete another deletion request, which NIP-09 does not allow.
        revocable_deletions: bool = bool(store.revocable_deletions) => store.revocable_deletions;

        /// Time limit for one query, in seconds. Time spent waiting for a slow client does not count.
        query_secs: u64 = integer(store.query_budget.as_secs().cast_signed(), (1, 3600));

        /// Number of days that the change log remembers removals. A copy of the store that follows the log
        /// must be updated more often than this. `esker follow` does not depend on removals.
        removals_days: u64 = integer(store.removals_kept.as_secs().cast_signed() / 86_400, (1, 36_500));
    }
}

fn default_private_kinds() -> &'static str {
    let kinds = esker_relay::Config::default().private_kinds;
    let kinds: Vec<_> = kinds.iter().map(ToString::to_string).collect();
    kinds.join(",").leak()
}
