//! Serves scans from the [head cache](crate::heads), and loads the heads that are missing or too short.
//!
//! Other processes write too, so every statement in this file also returns the [`StoreVersion`]. The cache follows the
//! change log to learn which heads are stale, and its result is used only once it has reached the server's version. The
//! version's generation comes from the unlogged table `event_era`, which a crash empties.

mod head_read;

use esker_db_postgres::Error;
use esker_events_api::keys::Key;
use tokio_postgres::Row;

use self::head_read::HeadRead;
use super::{
    VersionRequest,
    source::{GENERATION, Source, read_keys},
};
use crate::{
    heads::{HeadRequest, StoreVersion},
    log,
    parameters::Parameters,
    shared::SharedState,
};

/// Begins a generation with a random number, unless one exists.
const BEGIN_GENERATION: &str = "INSERT INTO {schema}.event_era DEFAULT VALUES ON CONFLICT DO NOTHING";

/// The most statements that [`serve`] runs. Three suffice to load all heads, and the fourth reloads the heads that
/// writes have invalidated meanwhile.
const MAX_STATEMENTS: usize = 4;

/// The most bytes of text that one statement for heads may fetch.
const MAX_TEXT_BYTES: usize = 2 << 20;
/// The most bytes of one text that is fetched with its head.
const LONGEST_TEXT: usize = 128 << 10;

/// The most changes that a query reads from the log itself. If the cache is further behind, the query
/// bypasses it.
const MAX_CHANGES: i64 = 64;

/// The columns of the statement in [`load_heads`], which returns one row for each [`HeadRead`]. From `KEYS` on, they
/// are arrays with one element for each key.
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

/// What the cache has found for the requests of one query.
pub(super) struct CachedKeys {
    /// The newest offset that the keys include.
    pub(super) newest_offset: i64,
    pub(super) keys_by_request: Vec<Vec<Key>>,
}

/// Serves the requests from the cache. Returns `None` if the server should run the scans instead.
///
/// Each attempt loads the heads that the cache lacks, lets the cache catch up with the server, and asks the cache
/// again. Even without a cache miss, one attempt is needed to learn the server's version.
pub(super) async fn serve(
    shared: &SharedState,
    source: &mut Source<'_>,
    requests: &[HeadRequest],
) -> Result<Option<CachedKeys>, Error> {
    let mut merged = shared.heads.merge(requests);
    for statement in 0..MAX_STATEMENTS {
        let is_first = statement == 0;
        let Some(reads) = HeadRead::plan(requests, &merged.results, is_first) else {
            break;
        };
        let Some(server_version) = load_heads(shared, source, &reads).await? else {
            // No generation exists, so begin one for later queries. The server refuses that for a read-only role, which
            // bypasses the cache until another role has begun one.
            let _refused = shared.database.write(BEGIN_GENERATION, &[]).await;
            break;
        };

        // The query must see every earlier commit, so the cache has to reach the server's version.
        let is_current = |version: &StoreVersion| version.includes(server_version);
        if !reads.is_empty() || !merged.version.as_ref().is_some_and(is_current) {
            catch_up(shared, server_version).await;

            // Keep the results if no later change concerns them. Otherwise merge the heads again.
            merged.version = merged
                .version
                .and_then(|then| shared.heads.confirm(requests, &merged.results, then));
            if merged.version.is_none() {
                merged = shared.heads.merge(requests);
            }
        }

        let Some(version) = merged.version.filter(is_current) else {
            break;
        };
        if merged.results.iter().all(Result::is_ok) {
            return Ok(Some(CachedKeys {
                newest_offset: version.offset,
                keys_by_request: merged.results.into_iter().flatten().collect(),
            }));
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

/// Runs the reads, if any, in one statement, and caches what they find. Returns the server's version, or `None` if no
/// generation has begun.
async fn load_heads(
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
    let with_texts = reads.iter().filter(|read| read.fetches_texts());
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
        read.cache_heads(&shared.heads, now, row);
        if read.fetches_texts() {
            cache_texts(shared, row);
        }
    }
    Ok(Some(now))
}

/// Puts the texts of a row into the event cache, where the query finds them next.
///
/// A text that fails its checksum is recorded in `damage` and skipped.
fn cache_texts(SharedState { recent, damage, .. }: &SharedState, row: &Row) {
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
