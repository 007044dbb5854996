//! The keys of `[events]`.

use super::{Key, bool, checks, integer, list};

pub(super) fn keys(relay: &esker_relay::Config) -> Vec<Key> {
    let store = esker_events_api::Options::default();
    let private_kinds: Vec<_> = relay.private_kinds.iter().map(ToString::to_string).collect();

    vec![
        bool(
            "events.hide_expired",
            true,
            "Hide events as soon as they expire, even before the next sweep removes them (NIP-40).",
        ),
        list(
            "events.private_kinds",
            private_kinds.join(",").leak(),
            checks::kinds,
            "Event kinds that are served only to their authenticated author and recipients (NIP-42). \
             The default covers encrypted messages and gift wraps.",
        ),
        bool(
            "events.private_app_data",
            false,
            "Accept and serve app data (kinds 78 and 30078) only for its authenticated author (NIP-78). Apps that \
             do not authenticate, or that share such events between users, stop working.",
        ),
        list(
            "events.indexed_tags",
            "",
            checks::tag_names,
            "Tag names that filters can use besides single letters, such as `title` for `#title`. The relay builds a new \
             index in the background, and such filters are slow until it is complete.",
        ),
        integer(
            "events.kept_bytes",
            0,
            (0, i64::MAX),
            "Maximum total size of stored events, in bytes. Above it, the oldest events are removed. \
             Replaceable and addressable events, such as profiles, are kept, and so are deletion requests and \
             requests to vanish, and events that a rule keeps forever. 0 means no limit.",
        )
        .reloaded(),
        bool(
            "events.revocable_deletions",
            store.revocable_deletions,
            "Allow a deletion request to delete another deletion request, which NIP-09 does not allow.",
        ),
        integer(
            "events.query_secs",
            store.query_budget.as_secs().cast_signed(),
            (1, 3600),
            "Time limit for one query, in seconds. Time spent waiting for a slow client does not count.",
        ),
        integer(
            "events.removals_days",
            store.removals_kept.as_secs().cast_signed() / 86_400,
            (1, 36_500),
            "Number of days that the change log remembers removals. A copy of the store that follows the log \
             must be updated more often than this. `esker follow` does not depend on removals.",
        ),
    ]
}
