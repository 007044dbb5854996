//! Intersections and differences of filters, which tell a client what it must fetch after its filters have changed.
//!
//! A plain filter is a product of sets: of ids, authors, kinds, seconds, and the values of each tag. If filters
//! cannot express a result exactly, a difference has too many events and an intersection too few. Either way, an event
//! is fetched twice rather than never.

use esker_nostr::{Filter, SortedList};

/// The most filters into which a difference is divided. Each costs at least one request.
const MAX_PIECES: usize = 64;

/// Sorts the tag conditions, so that equivalent filters compare equal.
pub(crate) fn normalise(mut filter: Filter) -> Filter {
    for conditions in [&mut filter.tags, &mut filter.tags_all] {
        conditions.sort_by(|a, b| (a.name, &*a.values).cmp(&(b.name, &*b.values)));
    }
    filter
}

/// Returns `true` if a normalised filter is a product of sets. Others can only be compared as a whole.
pub(super) fn is_plain(filter: &Filter) -> bool {
    filter.limit.is_none()
        && filter.reader.is_none()
        && filter.tags_all.is_empty()
        && filter.long_names().next().is_none()
        // Strict order means that no tag name has two conditions.
        && filter.tags.is_sorted_by(|a, b| a.name < b.name)
}

/// The filter for the events that both filters ask for, if there are any.
pub(super) fn intersection(a: &Filter, b: &Filter) -> Option<Filter> {
    let since = a.since.max(b.since);
    let mut common = Filter { since, ..a.clone() };
    // Filters that are not plain intersect only if they are equal apart from `since`.
    if !is_plain(a) || !is_plain(b) {
        let other = Filter { since, ..b.clone() };
        return (common == other).then_some(common);
    }

    common.until = a.until.into_iter().chain(b.until).min();
    common.ids = common_values(a.ids.as_ref(), b.ids.as_ref());
    common.authors = common_values(a.authors.as_ref(), b.authors.as_ref());
    common.kinds = common_values(a.kinds.as_ref(), b.kinds.as_ref());
    for condition in &b.tags {
        match common.tags.iter_mut().find(|own| own.name == condition.name) {
            Some(own) => own.values = common_values(Some(&own.values), Some(&condition.values))?,
            None => common.tags.push(condition.clone()),
        }
    }
    (!common.matches_nothing()).then(|| normalise(common))
}

/// Returns `false` only if no event can match both filters.
pub(crate) fn may_overlap(a: &Filter, b: &Filter) -> bool {
    !is_plain(a) || !is_plain(b) || intersection(a, b).is_some()
}

/// The filters for the events that `filter` asks for and none of the `others` does.
pub(super) fn difference(filter: &Filter, others: &[Filter]) -> Vec<Filter> {
    if filter.matches_nothing() || others.iter().any(|other| contains(other, filter)) {
        return Vec::new();
    }

    let mut pieces = vec![filter.clone()];
    for other in others {
        let smaller: Vec<_> = pieces
            .iter()
            .flat_map(|piece| subtract(piece, other).unwrap_or_else(|| vec![piece.clone()]))
            .collect();
        if smaller.len() <= MAX_PIECES {
            pieces = smaller;
        }
    }
    pieces
}

/// The filters for the events that `filter` and one of the `allowed` filters ask for.
pub(super) fn restrict(filter: &Filter, allowed: &[Filter]) -> Vec<Filter> {
    if difference(filter, allowed).is_empty() {
        return vec![filter.clone()];
    }
    allowed
        .iter()
        .filter_map(|other| intersection(filter, other))
        .collect()
}

/// Returns `true` if `outer` asks for every event that `inner` does.
pub(crate) fn contains(outer: &Filter, inner: &Filter) -> bool {
    intersection(inner, outer).as_ref() == Some(inner)
}

/// Returns the filters for the events that `filter` asks for and `other` does not. There is one piece for
/// each condition in which `other` is narrower. For example, the kinds 1 and 7 minus kind 1 since second 10 leave two
/// pieces: kind 7, and kind 1 until second 9.
///
/// Returns `None` if the two have nothing in common, or if a piece would have to say "all values except these".
fn subtract(filter: &Filter, other: &Filter) -> Option<Vec<Filter>> {
    let common = intersection(filter, other)?;
    // `other` restricts a tag that `filter` leaves open.
    if common.tags.len() != filter.tags.len() {
        return None;
    }

    // Each piece differs from `common` in one condition. `rest` is then narrowed to `common` in that condition, so
    // that the pieces do not overlap.
    let mut pieces = Vec::new();
    let mut rest = filter.clone();
    if let Some(ids) = common.ids {
        pieces.push(rest.clone().ids(other_values(rest.ids.as_ref()?, &ids)));
        rest.ids = Some(ids);
    }
    if let Some(authors) = common.authors {
        pieces.push(
            rest.clone()
                .authors(other_values(rest.authors.as_ref()?, &authors)),
        );
        rest.authors = Some(authors);
    }
    if let Some(kinds) = common.kinds {
        pieces.push(rest.clone().kinds(other_values(rest.kinds.as_ref()?, &kinds)));
        rest.kinds = Some(kinds);
    }
    for (index, condition) in common.tags.into_iter().enumerate() {
        let mut piece = rest.clone();
        piece.tags[index].values = other_values(&rest.tags[index].values, &condition.values).collect();
        pieces.push(piece);
        rest.tags[index] = condition;
    }
    if let Some(since) = common.since.filter(|since| *since > 0) {
        pieces.push(rest.clone().until(since - 1));
    }
    if let Some(after) = common.until.and_then(|until| until.checked_add(1)) {
        pieces.push(rest.since(after));
    }

    pieces.retain(|piece| !piece.matches_nothing());
    Some(pieces)
}

/// Intersects two lists of values, where `None` stands for all values.
fn common_values<T: Ord + Clone>(
    a: Option<&SortedList<T>>,
    b: Option<&SortedList<T>>,
) -> Option<SortedList<T>> {
    match (a, b) {
        (Some(a), Some(b)) => Some(
            a.iter()
                .filter(|value| b.binary_search(value).is_ok())
                .cloned()
                .collect(),
        ),
        _ => a.or(b).cloned(),
    }
}

/// The values of `all` that are not in the sorted list `except`.
fn other_values<T: Ord + Clone>(all: &[T], except: &[T]) -> impl Iterator<Item = T> {
    all.iter()
        .filter(|value| except.binary_search(value).is_err())
        .cloned()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses a filter. `<a>` and `<b>` stand for two ids or keys.
    fn filter(json: &str) -> Filter {
        let json = json
            .replace("<a>", &format!("{:?}", "a".repeat(64)))
            .replace("<b>", &format!("{:?}", "b".repeat(64)));
        normalise(crate::sync_position::parse_filter(&json).unwrap())
    }

    #[track_caller]
    fn assert_adds(before: &str, after: &str, added: &[&str]) {
        let added: Vec<_> = added.iter().copied().map(filter).collect();
        assert_eq!(
            difference(&filter(after), &[filter(before)]),
            added,
            "{before} to {after}"
        );
    }

    #[test]
    fn sync_05_a_longer_list_adds_only_its_new_values() {
        for (name, old, new) in [
            ("ids", "<a>", "<b>"),
            ("authors", "<a>", "<b>"),
            ("kinds", "1", "7"),
            ("#p", "<a>", "<b>"),
            ("#t", "<a>", "<b>"),
        ] {
            let list = |values: &str| format!(r##"{{"#r":["x"],"{name}":[{values}]}}"##);
            let both = list(&format!("{old},{new}"));
            assert_adds(&list(old), &both, &[&list(new)]);
            assert_adds(&both, &list(old), &[]);

            // No filter can ask for all values except the old one.
            let all = r##"{"#r":["x"]}"##;
            assert_adds(&list(old), all, &[all]);
            assert_adds(all, &list(old), &[]);
        }
    }

    #[test]
    fn sync_05_a_wider_range_of_time_adds_only_its_new_seconds() {
        let range = |since: i64, until: i64| format!(r#"{{"since":{since},"until":{until}}}"#);
        assert_adds(&range(10, 20), &range(9, 21), &[&range(9, 9), &range(21, 21)]);
        assert_adds(&range(10, 20), &range(11, 19), &[]);
        assert_adds(&range(10, 20), "{}", &[r#"{"until":9}"#, r#"{"since":21}"#]);
    }

    #[test]
    fn sync_05_an_addition_lacks_what_any_earlier_filter_had() {
        let kinds = |kinds: &[u16]| Filter::default().kinds(kinds.iter().copied());
        assert_eq!(
            difference(&kinds(&[0, 1, 3]), &[kinds(&[0]), kinds(&[3])]),
            [kinds(&[1])]
        );
    }

    #[test]
    fn sync_05_a_filter_that_is_not_plain_is_fetched_whole_after_any_change_except_to_since() {
        for condition in [r#""limit":5"#, r#""&t":["x","y"]"#, r##""#title":["x"]"##] {
            let with = |kinds: &str, rest: &str| format!(r#"{{{condition},"kinds":[{kinds}]{rest}}}"#);
            let before = with("1,6", r#","since":10"#);
            assert_adds(&before, &before, &[]);
            assert_adds(&before, &with("1,6", r#","since":11"#), &[]);
            assert_adds(&before, &with("1,6", ""), &[&with("1,6", r#","until":9"#)]);

            for kinds in ["1", "1,6,7"] {
                let changed = with(kinds, r#","since":10"#);
                assert_adds(&before, &changed, &[&changed]);
            }
        }
    }
}
