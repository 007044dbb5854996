//! Serves scans from the [head cache](crate::heads), and loads the heads that are missing or too short.
//!
//! A [`HeadRequest`] for 100 authors and 2 kinds has 200 paths. A head's *depth* is the number of keys that are read
//! for it.
//!
//! Other processes write too, so every statement in this file also returns the [`StoreVersion`]. The cache follows the
//! change log to learn which heads are stale, and its result is used only once it has reached the server's version. The
//! version's generation comes from the unlogged table `event_era`, which a crash empties.

use std::{collections::BTreeSet, sync::Arc};

use esker_db_postgres::Error;
use esker_events_api::keys::Key;
use tokio_postgres::Row;

use super::{
    VersionRequest, head_statements,
    source::{GENERATION, Source, read_keys},
};
use crate::{
    heads::{
        CacheMiss, EXHAUSTED, Head, HeadCache, HeadIndex, HeadRequest, Path, SortKey, StoreVersion, sort_key,
    },
    log,
    parameters::Parameters,
    shared::SharedState,
};

/// Begins a generation with a random number, unless one exists.
const BEGIN_GENERATION: &str = "INSERT INTO {schema}.event_era DEFAULT VALUES ON CONFLICT DO NOTHING";

/// The most statements that `keys` runs. Three suffice to load all heads, and the fourth reloads the heads that writes
/// have invalidated meanwhile.
const MAX_STATEMENTS: usize = 4;

/// Most tags have few rows, such as the reactions to a note. With at least this many unknown paths, the
/// loader first tries one search per tag, for all kinds together.
const MANY_PATHS: usize = 32;
/// The most rows that such a search reads. A tag with fewer rows is *rare*. Any other needs a search for each kind.
const RARE_TAG_ROWS: usize = 32;

/// The most rows that one statement may read for heads.
const MAX_ROWS: usize = 100_000;

/// The most keys of a head.
const MAX_DEPTH: usize = 1_100;

/// The most bytes of text that one statement for heads may fetch.
const MAX_TEXT_BYTES: usize = 2 << 20;
/// The most bytes of one text that is fetched with its head.
const LONGEST_TEXT: usize = 128 << 10;

/// The most changes that a query reads from the log itself. If the cache is further behind, the query
/// bypasses it.
const MAX_CHANGES: i64 = 64;

/// The columns of the statement in [`read`], which returns one row for each [`HeadRead`]. From `KEYS` on, they are
/// arrays with one element for each key.
mod column {
    pub(super) const GENERATION: usize = 1;
    pub(super) const OFFSET: usize = 2;
    /// The first of three.
    pub(super) const KEYS: usize = 4;
    /// The number, from 1, of the search that found the key.
    pub(super) const SEARCH_NUMBERS: usize = 7;
    pub(super) const KINDS: usize = 8;
    pub(super) const TEXTS: usize = 9;
    pub(super) const EXPIRATIONS: usize = 10;
    pub(super) const CHECKSUMS: usize = 11;
}

/// Returns the newest offset that the result includes, and the keys for each request. Returns `None` if the
/// server should run the scans instead.
///
/// Each round loads the heads that the cache lacks, lets the cache catch up with the server, and asks the cache again.
/// Even without a cache miss, one round is needed to learn the server's version.
pub(super) async fn keys(
    shared: &SharedState,
    source: &mut Source<'_>,
    requests: &[HeadRequest],
) -> Result<Option<(i64, Vec<Vec<Key>>)>, Error> {
    // `found` has the keys or the cache miss of each request, as of the cache's version `followed`.
    let (mut followed, mut found) = shared.heads.merge(requests);
    for statement in 0..MAX_STATEMENTS {
        let Some(reads) = HeadRead::plan(requests, &found, statement == 0) else {
            break;
        };
        let Some(server_version) = read(shared, source, &reads).await? else {
            // No generation exists, so begin one for later queries. The server refuses that for a read-only role, which
            // bypasses the cache until another role has begun one.
            let _refused = shared.database.write(BEGIN_GENERATION, &[]).await;
            break;
        };

        // The query must see every earlier commit, so the cache has to reach the server's version.
        let is_current = |followed: &StoreVersion| followed.includes(server_version);
        if !reads.is_empty() || !followed.as_ref().is_some_and(is_current) {
            catch_up(shared, server_version).await;

            // Keep `found` if no change since `then` concerns it. Otherwise merge the heads again.
            followed = followed.and_then(|then| shared.heads.confirm(requests, &found, then));
            if followed.is_none() {
                (followed, found) = shared.heads.merge(requests);
            }
        }

        let Some(followed) = followed.filter(is_current) else {
            break;
        };
        if found.iter().all(Result::is_ok) {
            return Ok(Some((followed.offset, found.into_iter().flatten().collect())));
        }
    }
    Ok(None)
}

/// Advances the cache to `now`, unless it is far behind. Errors are ignored here, because the task that
/// follows the log reports them.
async fn catch_up(shared: &SharedState, now: StoreVersion) {
    let _guard = shared.catching_up.lock().await;
    match shared
        .heads
        .followed()
        .filter(|followed| followed.generation == now.generation)
    {
        // The cache has not followed this generation, so it starts afresh at `now`. The handle first learns whether the
        // store has audiences, which decides the index ranges that queries scan.
        None if shared.knows_audiences() || shared.read_audiences().await.is_ok() => {
            shared.heads.begin_at(now);
        }
        Some(followed) if (1..=MAX_CHANGES).contains(&(now.offset - followed.offset)) => {
            if let Ok(next) = log::changes_for_observers(shared, followed.offset, now.offset).await {
                shared.update_caches(next.after, next.up_to, &next.changes);
            }
        }
        _ => {}
    }
}

/// One part of a statement, which loads the missing heads of one request.
struct HeadRead<'p> {
    /// The paths whose heads are read. They belong to one index, and those of one value are adjacent.
    paths: &'p [Path],
    /// The most keys to read for each path. In `HeadIndex::Lists`, this limits all paths together.
    depth: usize,
    /// Keys below this bound are not needed.
    end: SortKey,
    /// True if one search reads all kinds of a tag.
    is_by_tag: bool,
    /// True if the statement also reads the events' texts, which saves the query a second search for each.
    has_texts: bool,
}

impl<'p> HeadRead<'p> {
    /// Plans the reads that fill the cache misses. Returns `None` if they would be too large, or if the cache does not
    /// suit a request.
    ///
    /// `found` has the cache's result for each request. `is_first` is true for the first statement of `keys`.
    fn plan(
        requests: &[HeadRequest],
        found: &'p [Result<Vec<Key>, CacheMiss>],
        is_first: bool,
    ) -> Option<Vec<Self>> {
        let mut reads = Vec::new();
        for (request, found) in requests.iter().zip(found) {
            // True for a request for tags with more than two kinds or with any kind, which one search per tag may serve
            // more cheaply.
            let has_kinds_of_tags =
                request.index == HeadIndex::Tags && (request.kinds.len() > 2 || request.kinds == [None]);
            reads.push(match found {
                Ok(_) => continue,
                Err(CacheMiss::Unsuited) => return None,
                // `Unknown` paths have no valid head. Those of lists share one search, which needs the whole limit.
                Err(CacheMiss::Unknown(paths)) if request.index == HeadIndex::Lists => Self {
                    paths,
                    depth: request.limit,
                    end: EXHAUSTED,
                    is_by_tag: false,
                    has_texts: false,
                },
                Err(CacheMiss::Unknown(paths)) => {
                    // The number of paths that share the request's limit. After the first statement has loaded the rare
                    // tags, only the remaining paths do.
                    let sharing = if has_kinds_of_tags && !is_first {
                        paths.len()
                    } else {
                        request.values.len() * request.kinds.len()
                    };
                    Self {
                        paths,
                        // Most paths contribute less than four times their even share. For example, 200 paths and a
                        // limit of 500 give a depth of 10. A head that proves too short is read again in a later round.
                        depth: (4 * request.limit / sharing.max(1)).max(2).min(request.limit),
                        end: EXHAUSTED,
                        is_by_tag: has_kinds_of_tags && is_first && paths.len() >= MANY_PATHS,
                        has_texts: request.wants_every_event,
                    }
                }
                // `Short` heads are valid, but may lack keys of the result. They need at most `depth` keys each.
                Err(CacheMiss::Short { depth, .. }) if *depth > MAX_DEPTH => return None,
                Err(CacheMiss::Short { paths, depth, end }) => Self {
                    paths,
                    // Each head gets an even share of `MAX_ROWS`, but at least `RARE_TAG_ROWS` keys. The next statement
                    // reads the few heads that need their whole depth.
                    depth: (MAX_ROWS / requests.len() / paths.len())
                        .max(RARE_TAG_ROWS)
                        .min(*depth),
                    end: *end,
                    is_by_tag: false,
                    has_texts: false,
                },
            });
        }

        let rows: usize = reads.iter().map(|read| read.paths.len() * read.depth).sum();
        (rows <= MAX_ROWS && reads.iter().all(|read| read.depth <= MAX_DEPTH)).then_some(reads)
    }

    /// Groups the paths by their tag, author or id.
    fn by_value(&self) -> impl Iterator<Item = &'p [Path]> {
        self.paths.chunk_by(|a, b| a.value == b.value)
    }

    fn is_of_lists(&self) -> bool {
        self.paths
            .first()
            .is_some_and(|path| path.index == HeadIndex::Lists)
    }

    /// Returns the SQL of this read, and adds its parameters. It leaves out texts of more than `longest_text` bytes.
    fn statement(&self, longest_text: usize, parameters: &mut Parameters<'_>) -> String {
        if self.is_by_tag {
            head_statements::of_tags(
                self.by_value().map(|paths| paths[0].value).collect(),
                RARE_TAG_ROWS,
                parameters,
            )
        } else if self.is_of_lists() {
            head_statements::of_lists(self.paths, self.depth, self.end, parameters)
        } else {
            let longest_text = self.has_texts.then_some(longest_text);
            head_statements::of_paths(self.paths, self.depth, self.end, longest_text, parameters)
        }
    }

    /// Caches the heads that this read has found. There is one search per path, or per tag with `is_by_tag`.
    fn keep(&self, heads: &HeadCache, read_at: StoreVersion, row: &Row) {
        // The keys of each search, with their kinds if it has several.
        let mut found = vec![Vec::new(); self.paths.len()];
        let numbers = row
            .get::<_, Option<Vec<i64>>>(column::SEARCH_NUMBERS)
            .unwrap_or_default();
        let mut kinds = row
            .get::<_, Option<Vec<i32>>>(column::KINDS)
            .unwrap_or_default()
            .into_iter();
        for (key, number) in read_keys(row, column::KEYS).zip(numbers) {
            found[usize::try_from(number - 1).unwrap_or_default()].push((key, kinds.next()));
        }

        // In the index of lists, one search serves all paths, so their heads have the same end. If that search was cut
        // off at `depth`, the end is the oldest key that it has found for any path.
        let shared_end = self.is_of_lists().then(|| {
            let all: BTreeSet<Key> = read_keys(row, column::KEYS).collect();
            all.first()
                .filter(|_| all.len() >= self.depth)
                .map_or(self.end, |key| sort_key(*key).max(self.end))
        });

        // Builds a path's head from the keys of its search. If the search was cut off at `depth`, the head ends at its
        // oldest key. Otherwise the head is complete down to `self.end`.
        let head = |path: &Path, found: &[(Key, Option<i32>)]| {
            // A search by tag finds all kinds, so keep only the path's kind, if it has one.
            let own = found.iter().filter(|(_, kind)| {
                kind.zip(path.kind)
                    .is_none_or(|(kind, own)| kind == i32::from(own))
            });
            let mut keys: Vec<Key> = own.map(|(key, _)| *key).collect();
            keys.sort_unstable_by(|a, b| b.cmp(a));
            let last = keys.get(self.depth - 1).filter(|_| !self.is_by_tag);
            let end = shared_end.or(last.copied().map(sort_key)).unwrap_or(self.end);
            let keys = if keys.is_empty() {
                Arc::default()
            } else {
                keys.into()
            };
            (path.kind, Head { read_at, keys, end })
        };

        // The searches are in the order of the paths. The cache stores all heads of one value together.
        let mut found = found.iter();
        for paths in self.by_value() {
            let own = if self.is_by_tag {
                // A search by tag is not ordered by time, so it is usable only if it found all rows of the tag.
                let Some(found) = found.next().filter(|found| found.len() < RARE_TAG_ROWS) else {
                    continue;
                };
                paths.iter().map(|path| head(path, found)).collect()
            } else {
                paths
                    .iter()
                    .zip(found.by_ref())
                    .map(|(path, found)| head(path, found))
                    .collect()
            };
            heads.keep(paths[0].index, paths[0].value, own);
        }
    }
}

/// Reads heads, or only the version, with one statement. `None` if no generation has begun.
async fn read(
    shared: &SharedState,
    source: &mut Source<'_>,
    reads: &[HeadRead<'_>],
) -> Result<Option<StoreVersion>, Error> {
    let mut parameters = Parameters::default();

    // Choose the SQL expression for the generation. `primary` returns `None` if the primary will run the statement. If
    // a replica will, it returns the primary's generation and offset, because a replica cannot read an unlogged table.
    let generation = match source.primary().await? {
        // Only the version is needed, and concurrent queries share one statement for it.
        None if reads.is_empty() => return shared.version_requests.submit(VersionRequest).await,
        None => GENERATION.to_owned(),
        Some((Some(generation), _)) if !reads.is_empty() => parameters.bigint(generation),
        // There is no head to read, or no generation, so the primary's version is the whole result.
        Some((generation, offset)) => {
            return Ok(generation.map(|generation| StoreVersion { generation, offset }));
        }
    };

    // Each path of these reads has at most one event, so the paths share `MAX_TEXT_BYTES` evenly.
    let with_texts = reads.iter().filter(|read| read.has_texts);
    let texts: usize = with_texts.map(|read| read.paths.len()).sum();
    let longest_text = LONGEST_TEXT.min(MAX_TEXT_BYTES / texts.max(1));

    let parts = reads.iter().enumerate().map(|(number, read)| {
        let keys = read.statement(longest_text, &mut parameters);
        format!("SELECT {number} AS part, k.* FROM ({keys}) k")
    });
    let parts = parts.collect::<Vec<_>>().join(" UNION ALL ");

    let sql = format!(
        "{generation}, l.last_offset, h.* FROM {{schema}}.event_log l CROSS JOIN ({parts}) h ORDER BY h.part"
    );
    let rows = source.select(&sql, &parameters).await?;

    let first = log::only_row(&rows)?;
    let Some(generation) = first.get(column::GENERATION) else {
        return Ok(None);
    };
    let now = StoreVersion {
        generation,
        offset: first.get(column::OFFSET),
    };

    for (read, row) in reads.iter().zip(&rows) {
        read.keep(&shared.heads, now, row);
        if read.has_texts {
            keep_texts(shared, row);
        }
    }
    Ok(Some(now))
}

/// Puts the texts of a row into the event cache, where the query finds them next.
///
/// A text that fails its checksum is recorded in `damage` and skipped.
fn keep_texts(SharedState { recent, damage, .. }: &SharedState, row: &Row) {
    let texts: Vec<Option<&[u8]>> = row.get::<_, Option<_>>(column::TEXTS).unwrap_or_default();
    let expirations: Vec<Option<i64>> = row.get::<_, Option<_>>(column::EXPIRATIONS).unwrap_or_default();
    let checksums: Vec<Option<i32>> = row.get::<_, Option<_>>(column::CHECKSUMS).unwrap_or_default();

    for (((key, json), expires), checksum) in read_keys(row, column::KEYS)
        .zip(texts)
        .zip(expirations)
        .zip(checksums)
    {
        if let Some(json) = json.filter(|json| damage.passes(key.seq, json, checksum.map(i64::from))) {
            recent.keep_copy(key, json, expires);
        }
    }
}
