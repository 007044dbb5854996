//! The limits on the filters of one message.

use esker_events_api::search::Expression;
use esker_nostr::Filter;

use crate::{
    kinds::{ROOM_CONTROL, ROOM_LISTS},
    limits::Limits,
    reason::PrefixedReason,
};

/// Checks a request's filters against the limits.
pub(super) fn check(filters: &[Filter], limits: &Limits) -> Result<(), PrefixedReason> {
    let max = limits.filters;
    let sent = filters.len();
    if sent > max {
        return Err(PrefixedReason::invalid(format!(
            "too many filters: {sent}, the limit is {max}"
        )));
    }

    let max = limits.filter_values;
    let sent: usize = filters.iter().map(values).sum();
    if sent > max {
        return Err(PrefixedReason::invalid(format!(
            "too many filter values: {sent}, the limit is {max}"
        )));
    }

    for search in filters.iter().filter_map(|filter| filter.search.as_deref()) {
        Expression::parse(search).map_err(PrefixedReason::invalid)?;
    }
    Ok(())
}

/// Gives each filter of a REQ a limit: the default if it has none, and at most the maximum.
pub(super) fn clamp(filters: &mut [Filter], default: u64, max: u64) {
    for filter in filters {
        filter.limit = Some(filter.limit.unwrap_or(default).min(max));
    }
}

/// Gives the greatest limit to filters that ask for the state of rooms without one, because the client
/// Flotilla asks in this way for all rooms at once.
pub(super) fn widen_for_rooms(filters: &mut [Filter], max: u64) {
    let is_state = |kind: &u16| ROOM_CONTROL.contains(kind) || ROOM_LISTS.contains(kind);
    for filter in filters {
        if filter
            .kinds
            .as_ref()
            .is_some_and(|kinds| kinds.iter().all(is_state))
        {
            filter.limit.get_or_insert(max);
        }
    }
}

/// The approximate size of the filters in memory, in bytes.
pub(super) fn bytes(filters: &[Filter]) -> usize {
    let texts: usize = filters
        .iter()
        .flat_map(|filter| filter.tags.iter().chain(&filter.tags_all))
        .flat_map(|tag| tag.values.iter())
        .map(|value| value.len())
        .sum();
    let searches: usize = filters
        .iter()
        .filter_map(|filter| filter.search.as_deref())
        .map(str::len)
        .sum();

    size_of_val(filters) + filters.iter().map(values).sum::<usize>() * VALUE_BYTES + texts + searches
}

/// The memory of a value without its text: that of an id or a key, and of its entry in the filter index.
const VALUE_BYTES: usize = 32 + 64;

/// The number of values in a filter.
fn values(filter: &Filter) -> usize {
    let lists = [
        filter.ids.as_ref().map(|ids| ids.len()),
        filter.authors.as_ref().map(|authors| authors.len()),
        filter.kinds.as_ref().map(|kinds| kinds.len()),
    ];
    let tags = filter
        .tags
        .iter()
        .chain(&filter.tags_all)
        .map(|tag| tag.values.len());
    lists.into_iter().flatten().chain(tags).sum()
}

#[cfg(test)]
mod tests {
    use esker_nostr::Filter;

    use super::{bytes, check, clamp};
    use crate::limits::Limits;

    fn parse(json: &str) -> Filter {
        Filter::parse(json.as_bytes()).unwrap()
    }

    #[test]
    fn relay_03_values_of_every_list_count() {
        let limits = Limits {
            filters: 2,
            filter_values: 6,
            ..Limits::default()
        };
        let id = "0".repeat(64);
        let full = parse(&format!(
            r##"{{"ids":["{id}"],"authors":["{id}"],"kinds":[1,2],"#t":["a"],"&t":["b"]}}"##
        ));
        assert!(check(&[full.clone(), Filter::default()], &limits).is_ok());
        assert!(check(&[full, parse(r#"{"kinds":[1]}"#)], &limits).is_err());
        assert!(
            check(
                &[Filter::default(), Filter::default(), Filter::default()],
                &limits
            )
            .is_err()
        );
    }

    #[test]
    fn relay_03_limits_are_clamped_and_defaulted() {
        let mut filters = ["{}", r#"{"limit":0}"#, r#"{"limit":10}"#, r#"{"limit":11}"#].map(parse);
        clamp(&mut filters, 5, 10);
        assert_eq!(
            filters.map(|filter| filter.limit),
            [Some(5), Some(0), Some(10), Some(10)]
        );
    }

    #[test]
    fn relay_03_long_values_weigh_what_they_are() {
        let long = parse(&format!(r##"{{"#t":["{}"]}}"##, "x".repeat(10_000)));
        assert!((10_000..11_000).contains(&bytes(&[long])));
    }
}
