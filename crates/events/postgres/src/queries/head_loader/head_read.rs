//! Plans how many keys to read for the heads that a request lacks, and turns the statement's result into heads.
//!
//! A [`HeadRequest`] for 100 authors and 2 kinds has 200 paths. A head's *depth* is the number of keys that are read
//! for it.

use std::{collections::BTreeSet, sync::Arc};

use esker_events_api::keys::Key;
use tokio_postgres::Row;

use super::column;
use crate::{
    heads::{
        CacheMiss, EXHAUSTED, Head, HeadCache, HeadIndex, HeadRequest, Path, SortKey, StoreVersion, sort_key,
    },
    parameters::Parameters,
    queries::{head_statements, source::read_keys},
};

/// Most tags have few rows, such as the reactions to a note. With at least this many unknown paths, the
/// loader first tries one search per tag, for all kinds together.
const MANY_PATHS: usize = 32;
/// The most rows that such a search reads. A tag with fewer rows is *rare*. Any other needs a search for each kind.
const RARE_TAG_ROWS: usize = 32;

/// The most rows that one statement may read for heads.
const MAX_ROWS: usize = 100_000;

/// The most keys of a head.
const MAX_DEPTH: usize = 1_100;

/// How a read searches the index.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Search {
    PerPath,
    /// Also reads the events' texts, which saves the query a second search for each.
    PerPathWithTexts,
    /// One search reads all kinds of a tag, in no particular order.
    PerTag,
    /// One search of the lists serves all paths, and `depth` limits them together.
    AllLists,
}

impl Search {
    /// The search that suits any request with these paths.
    fn default_for(paths: &[Path]) -> Self {
        match paths.first().map(|path| path.index) {
            Some(HeadIndex::Lists) => Self::AllLists,
            _ => Self::PerPath,
        }
    }
}

/// One part of a statement, which loads the missing heads of one request.
pub(super) struct HeadRead<'p> {
    /// They belong to one index, and those of one value are adjacent.
    pub(super) paths: &'p [Path],
    depth: usize,
    /// Keys below this bound are not needed.
    end: SortKey,
    search: Search,
}

/// A key that a search has found.
#[derive(Clone)]
struct FoundKey {
    key: Key,
    /// Only [`Search::PerTag`] reports it.
    kind: Option<i32>,
}

impl<'p> HeadRead<'p> {
    /// Plans the reads that fill the cache misses among `results`. Returns `None` if they would be too large, or if the
    /// cache does not suit a request. `is_first` is true if no statement has loaded heads for these requests yet.
    pub(super) fn plan(
        requests: &[HeadRequest],
        results: &'p [Result<Vec<Key>, CacheMiss>],
        is_first: bool,
    ) -> Option<Vec<Self>> {
        let mut reads = Vec::new();
        for (request, result) in requests.iter().zip(results) {
            reads.push(match result {
                Ok(_) => continue,
                Err(CacheMiss::Unsuited) => return None,
                Err(CacheMiss::Unknown(paths)) => Self::of_unknown(request, paths, is_first),
                Err(CacheMiss::Short { depth, .. }) if *depth > MAX_DEPTH => return None,
                Err(CacheMiss::Short { paths, depth, end }) => Self {
                    paths,
                    // Each head gets an even share of `MAX_ROWS`, but at least `RARE_TAG_ROWS` keys. The next statement
                    // reads the few heads that need their whole depth.
                    depth: (MAX_ROWS / requests.len() / paths.len())
                        .max(RARE_TAG_ROWS)
                        .min(*depth),
                    end: *end,
                    search: Search::default_for(paths),
                },
            });
        }

        let rows: usize = reads.iter().map(|read| read.paths.len() * read.depth).sum();
        (rows <= MAX_ROWS && reads.iter().all(|read| read.depth <= MAX_DEPTH)).then_some(reads)
    }

    /// Plans the read of paths that have no valid head, and guesses their depth.
    fn of_unknown(request: &HeadRequest, paths: &'p [Path], is_first: bool) -> Self {
        if request.index == HeadIndex::Lists {
            return Self {
                paths,
                depth: request.limit,
                end: EXHAUSTED,
                search: Search::default_for(paths),
            };
        }

        let wants_many_kinds_of_tags =
            request.index == HeadIndex::Tags && (request.kinds.len() > 2 || request.kinds == [None]);
        let search = if wants_many_kinds_of_tags && is_first && paths.len() >= MANY_PATHS {
            Search::PerTag
        } else if request.wants_every_event {
            Search::PerPathWithTexts
        } else {
            Search::PerPath
        };

        // After the first statement has loaded the rare tags, only the remaining paths share the limit.
        let paths_sharing_limit = if wants_many_kinds_of_tags && !is_first {
            paths.len()
        } else {
            request.values.len() * request.kinds.len()
        };
        Self {
            paths,
            // Most paths contribute less than four times their even share. For example, 200 paths and a limit of 500
            // give a depth of 10. A head that proves too short is read again by a later statement.
            depth: (4 * request.limit / paths_sharing_limit.max(1))
                .max(2)
                .min(request.limit),
            end: EXHAUSTED,
            search,
        }
    }

    pub(super) fn fetches_texts(&self) -> bool {
        self.search == Search::PerPathWithTexts
    }

    /// Groups the paths by their tag, author or id.
    fn by_value(&self) -> impl Iterator<Item = &'p [Path]> {
        self.paths.chunk_by(|a, b| a.value == b.value)
    }

    /// Returns the SQL of this read, and adds its parameters. It leaves out texts of more than `longest_text` bytes.
    pub(super) fn statement(&self, longest_text: usize, parameters: &mut Parameters<'_>) -> String {
        match self.search {
            Search::PerTag => head_statements::of_tags(
                self.by_value().map(|paths| paths[0].value).collect(),
                RARE_TAG_ROWS,
                parameters,
            ),
            Search::AllLists => head_statements::of_lists(self.paths, self.depth, self.end, parameters),
            Search::PerPath | Search::PerPathWithTexts => {
                let longest_text = self.fetches_texts().then_some(longest_text);
                head_statements::of_paths(self.paths, self.depth, self.end, longest_text, parameters)
            }
        }
    }

    /// Caches the heads in `row`, which is this read's result.
    pub(super) fn cache_heads(&self, cache: &HeadCache, read_at: StoreVersion, row: &Row) {
        let searches = self.keys_by_search(row);
        let shared_end = (self.search == Search::AllLists).then(|| self.end_of_lists(row));

        // If a path's search was cut off at `depth`, its head ends at its oldest key. Otherwise the head is complete
        // down to `self.end`.
        let head = |path: &Path, found: &[FoundKey]| {
            let on_path = found.iter().filter(|found| {
                let kinds = found.kind.zip(path.kind);
                kinds.is_none_or(|(kind, wanted)| kind == i32::from(wanted))
            });
            let mut keys: Vec<Key> = on_path.map(|found| found.key).collect();
            keys.sort_unstable_by(|a, b| b.cmp(a));
            let cut_off_at = keys.get(self.depth - 1).filter(|_| self.search != Search::PerTag);
            let end = shared_end
                .or(cut_off_at.copied().map(sort_key))
                .unwrap_or(self.end);
            let keys = if keys.is_empty() {
                Arc::default()
            } else {
                keys.into()
            };
            Head {
                kind: path.kind,
                read_at,
                keys,
                end,
            }
        };

        // The searches are in the order of the paths. The cache stores all heads of one value together.
        let mut searches = searches.iter();
        for paths in self.by_value() {
            let heads = if self.search == Search::PerTag {
                // The search is not ordered by time, so it is usable only if it found all rows of the tag.
                let Some(found) = searches.next().filter(|found| found.len() < RARE_TAG_ROWS) else {
                    continue;
                };
                paths.iter().map(|path| head(path, found)).collect()
            } else {
                paths
                    .iter()
                    .zip(searches.by_ref())
                    .map(|(path, found)| head(path, found))
                    .collect()
            };
            cache.keep(paths[0].index, paths[0].value, heads);
        }
    }

    /// Groups the keys of the result by their path, or with [`Search::PerTag`] by their tag.
    fn keys_by_search(&self, row: &Row) -> Vec<Vec<FoundKey>> {
        let mut searches = vec![Vec::new(); self.paths.len()];
        let numbers = row
            .get::<_, Option<Vec<i64>>>(column::SEARCH_NUMBERS)
            .unwrap_or_default();
        let mut kinds = row
            .get::<_, Option<Vec<i32>>>(column::KINDS)
            .unwrap_or_default()
            .into_iter();
        for (key, number) in read_keys(row, column::KEYS).zip(numbers) {
            let kind = kinds.next();
            searches[usize::try_from(number - 1).unwrap_or_default()].push(FoundKey { key, kind });
        }
        searches
    }

    /// The end of all heads of [`Search::AllLists`]. If that search was cut off at `depth`, it is the oldest key that
    /// was found for any path.
    fn end_of_lists(&self, row: &Row) -> SortKey {
        let all: BTreeSet<Key> = read_keys(row, column::KEYS).collect();
        all.first()
            .filter(|_| all.len() >= self.depth)
            .map_or(self.end, |key| sort_key(*key).max(self.end))
    }
}
