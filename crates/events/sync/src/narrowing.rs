//! Turns a filter that a relay refuses into filters that it may accept.
//!
//! Relays word their refusals freely, so the remedy is guessed from keywords in the text.

use esker_nostr::{Filter, SortedList};

use crate::refusal::{RefusalCause, RelayRefusal};

/// The kinds that are requested if a relay demands kinds without naming any: the ranges that NIPs use most.
const USUAL_KINDS: &[[u16; 2]] = &[
    [0, 64],
    [1010, 1023],
    [1040, 1040],
    [1063, 1068],
    [1111, 1111],
    [1311, 1311],
    [1617, 1633],
    [1984, 1986],
    [4550, 4550],
    [9321, 9321],
    [9734, 9735],
    [9802, 9802],
    [10_000, 10_030],
    [10_050, 10_063],
    [30_000, 30_041],
    [30_311, 30_315],
    [30_402, 30_403],
    [30_617, 30_618],
    [30_818, 30_819],
    [31_922, 31_925],
    [31_989, 31_990],
    [34_235, 34_236],
    [34_550, 34_550],
];

/// The filters that take the place of a refused one.
pub(crate) struct Narrowed {
    pub(crate) filters: Vec<Filter>,
    /// The reason why the new filters match less than the refused one, if they do.
    pub(crate) possible_gap: Option<String>,
}

/// Returns the filters to ask for instead of a refused one, or `None` if the refusal suggests none. The range of
/// time is split only if `now` is given, which stands in for a missing `until`.
pub(crate) fn narrow(filter: &Filter, refusal: &RelayRefusal, now: Option<i64>) -> Option<Narrowed> {
    // Restricts the filter to some kinds. It gives `None` if that changes nothing.
    let only = |kinds: SortedList<u16>, possible_gap: String| {
        let narrowed = Filter {
            kinds: Some(kinds),
            ..filter.clone()
        };
        (narrowed != *filter).then(|| Narrowed {
            filters: vec![narrowed],
            possible_gap: Some(possible_gap),
        })
    };

    // The relay lists the kinds that it serves.
    if let Some((_, allowed)) = refusal.text.split_once("allowed kinds: ") {
        let is_asked = |kind: &u16| filter.kinds.as_ref().is_none_or(|kinds| kinds.contains(kind));
        let possible_gap = format!("the relay serves only these kinds, so any others are missing: {allowed}");
        return only(listed_kinds(allowed).filter(is_asked).collect(), possible_gap);
    }

    // The relay demands kinds, and the filter names none.
    let is_about_kinds = refusal.mentions(&["kind"]) && refusal.cause != RefusalCause::Auth;
    if filter.kinds.is_none() && (is_about_kinds || refusal.mentions(&["empty filter"])) {
        let possible_gap = format!(
            "the relay demands kinds ({}), so only the usual ones were asked for; list the kinds in the filter",
            refusal.text
        );
        return only(
            USUAL_KINDS
                .iter()
                .flat_map(|[first, last]| *first..=*last)
                .collect(),
            possible_gap,
        );
    }

    // Otherwise the filter is split into two halves, which together match the same events. A complaint about the
    // size of the result splits the time first. Any other complaint about size splits a list first.
    let by_time = || by_time(filter, now?);
    let halves = match refusal.cause {
        _ if is_about_kinds => by_kinds(filter),
        RefusalCause::Size if refusal.mentions(&["result", "event", "range", "query"]) => {
            by_time().or_else(|| by_list(filter))
        }
        RefusalCause::Size => by_list(filter).or_else(by_time),
        _ => None,
    };
    halves.map(|halves| Narrowed {
        filters: halves.into(),
        possible_gap: None,
    })
}

/// The kinds in a text such as `0, 1, 10000-19999`.
fn listed_kinds(text: &str) -> impl Iterator<Item = u16> {
    let range = |entry: &str| {
        let (first, last) = entry.split_once('-').unwrap_or((entry, entry));
        Some(first.trim().parse().ok()?..=last.trim().parse().ok()?)
    };
    text.split(',').filter_map(range).flatten()
}

/// Splits a filter's range of time in half. A filter with a `limit` cannot be split, as each half would
/// apply that limit.
fn by_time(filter: &Filter, now: i64) -> Option<[Filter; 2]> {
    let since = filter.since.unwrap_or(0).max(0);
    // `now` only serves to find the middle. Without an `until`, the later half stays open-ended.
    let until = filter.until.unwrap_or(now.max(since.saturating_add(1)));
    if since >= until || filter.limit.is_some() {
        return None;
    }

    let middle = since + (until - since) / 2;
    Some([filter.clone().until(middle), filter.clone().since(middle + 1)])
}

/// Splits a filter's kinds in half. Returns `None` unless it names at least two.
fn by_kinds(filter: &Filter) -> Option<[Filter; 2]> {
    Some(halves(filter.kinds.as_ref()?)?.map(|kinds| Filter {
        kinds: Some(kinds),
        ..filter.clone()
    }))
}

/// Splits a filter at its longest list of ids, authors, kinds or tag values. Returns `None` if no list can be
/// split.
pub(crate) fn by_list(filter: &Filter) -> Option<[Filter; 2]> {
    let ids = filter.ids.as_ref().and_then(|ids| {
        Some((
            ids.len(),
            halves(ids)?.map(|ids| Filter {
                ids: Some(ids),
                ..filter.clone()
            }),
        ))
    });
    let authors = filter.authors.as_ref().and_then(|authors| {
        Some((
            authors.len(),
            halves(authors)?.map(|authors| Filter {
                authors: Some(authors),
                ..filter.clone()
            }),
        ))
    });
    let kinds = filter
        .kinds
        .as_ref()
        .map(|kinds| kinds.len())
        .zip(by_kinds(filter));

    // Tag lists are not split if the filter has an `&x` condition (all values required). A value of `#x` that `&x`
    // repeats is ignored, so a half with only such values would match more than the whole.
    let tags = filter
        .tags
        .iter()
        .enumerate()
        .filter(|_| filter.tags_all.is_empty())
        .filter_map(|(index, tag)| {
            let with = |values| {
                let mut half = filter.clone();
                half.tags[index].values = values;
                half
            };
            Some((tag.values.len(), halves(&tag.values)?.map(with)))
        });

    [ids, authors, kinds]
        .into_iter()
        .flatten()
        .chain(tags)
        .max_by_key(|(length, _)| *length)
        .map(|(_, halves)| halves)
}

/// Splits a list in the middle. Returns `None` if it has fewer than two values.
fn halves<T: Ord + Clone>(list: &SortedList<T>) -> Option<[SortedList<T>; 2]> {
    let halves: [&[T]; 2] = list.split_at(list.len() / 2).into();
    (list.len() > 1).then(|| halves.map(|half| half.iter().cloned().collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_range_is_divided_until_it_is_a_second() {
        let range = |since, until| Filter {
            since,
            until,
            ..Filter::default()
        };
        assert_eq!(
            by_time(&range(None, None), 1_000),
            Some([range(None, Some(500)), range(Some(501), None)])
        );
        assert_eq!(
            by_time(&range(Some(7), Some(8)), 1_000),
            Some([range(Some(7), Some(7)), range(Some(8), Some(8))])
        );
        assert_eq!(by_time(&range(Some(7), Some(7)), 1_000), None);
        assert_eq!(by_time(&Filter::default().limit(5), 1_000), None);
    }

    #[test]
    fn the_longest_list_is_divided() {
        let filter = Filter::default().kinds([1, 2]);
        let tagged = |values: &[&str]| filter.clone().tag('t', values.iter().copied());
        assert_eq!(
            by_list(&tagged(&["a", "b", "c"])),
            Some([tagged(&["a"]), tagged(&["b", "c"])])
        );
        assert_eq!(
            by_list(&filter),
            Some([Filter::default().kinds([1]), Filter::default().kinds([2])])
        );
        assert_eq!(by_list(&Filter::default().kinds([1])), None);
    }

    #[test]
    fn the_kinds_that_a_relay_lists_are_asked_for() {
        let refusal =
            RelayRefusal::notice("restricted: a filter must specify kinds; allowed kinds: 0, 5-7".into());
        let kinds = |filter| narrow(&filter, &refusal, None).map(|narrowed| narrowed.filters);
        assert_eq!(
            kinds(Filter::default()),
            Some(vec![Filter::default().kinds([0, 5, 6, 7])])
        );
        assert_eq!(
            kinds(Filter::default().kinds([1, 6])),
            Some(vec![Filter::default().kinds([6])])
        );
        assert_eq!(kinds(Filter::default().kinds([6])), None);
    }
}
