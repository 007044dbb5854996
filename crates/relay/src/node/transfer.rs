//! Helpers that copy a relay's state, other than its events, into another store (RELAY-103). Each feature that has
//! stored state calls them through a `Transfer`.
//!
//! The event store has named blobs. The coordination store has secrets, and *objects*: queues, streams and schedules.
//!
//! A copy can be repeated, and must not overwrite what the destination has changed meanwhile. So the destination keeps
//! a [`Baseline`] for each object. A copy replaces an object only if the source has changed it, and the destination
//! either has not or has no data in it.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
};

use esker_coord_runtime::{Cell, ObjectKind, Row, Table, Tables, engine};
use esker_events_api::{Change, LogPage, LogPosition, PageLimits, Pager, Query};
use esker_nostr::{EventFields as _, Filter, hex};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::Node;
use crate::identity::{RELAY_KEY, replace_secret};

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// The two stores of a copy.
pub(crate) struct Transfer {
    pub(crate) source: Arc<Node>,
    pub(crate) target: Arc<Node>,
    /// The end of the destination's change log before the first copy. The events up to that offset were not copied.
    pub(crate) first_offset: i64,
    /// Identifies the source among all that were copied into this destination.
    pub(crate) origin: u64,
    /// One message for each item that could not be copied, with the reason.
    pub(crate) omissions: Mutex<BTreeSet<String>>,
}

/// The hashes of an object in both stores after it was last copied.
#[derive(Serialize, Deserialize)]
struct Baseline {
    /// See [`Transfer::origin`]. Release 0.1.1 did not record it.
    origin: Option<u64>,
    /// The object's hash in the source, or `None` while the object is being copied.
    source: Option<String>,
    /// The object's hash in the destination, or `None` while the object is being copied.
    target: Option<String>,
}

fn baseline_name(prefix: &str, kind: ObjectKind, name: &str) -> String {
    format!("{prefix}{}.{name}", kind.name())
}

/// The hash of an object's rows.
#[derive(PartialEq)]
struct Fingerprint {
    hash: String,
    /// True if the object has any row.
    exists: bool,
    /// True if the object has a job, an event, a consumer or a schedule, which replacing it would lose.
    has_data: bool,
}

/// Returns raw access to the rows of a node's coordination store.
fn tables(node: &Node) -> Result<&dyn Tables> {
    Ok(engine(&node.coordination)
        .tables()
        .ok_or("this store cannot be copied")?)
}

struct TablePager<'n> {
    node: &'n Node,
    table: Table,
    /// The object whose rows are read. It is empty for a table of the whole store, such as the secrets.
    name: &'n str,
    /// The position after which the next page begins. `None` at the end.
    after: Option<[Cell; 2]>,
}

impl<'n> TablePager<'n> {
    fn new(node: &'n Node, table: Table, name: &'n str) -> Self {
        let after = Some(table.cursor(None));
        Self {
            node,
            table,
            name,
            after,
        }
    }

    async fn next(&mut self) -> Result<Option<Vec<Row>>> {
        let Some(after) = self.after.take() else {
            return Ok(None);
        };
        let rows = tables(self.node)?
            .read(self.table, self.name.to_owned(), after)
            .await?;
        self.after = rows
            .last()
            .filter(|_| !self.table.has_one_row())
            .map(|last| self.table.cursor(Some(last)));
        Ok(Some(rows).filter(|rows| !rows.is_empty()))
    }
}

/// Hashes all rows of an object.
async fn fingerprint(node: &Node, kind: ObjectKind, name: &str) -> Result<Fingerprint> {
    let mut hash = Sha256::new();
    let mut exists = false;
    let mut has_data = false;
    for &table in kind.tables() {
        let mut pages = TablePager::new(node, table, name);
        while let Some(rows) = pages.next().await? {
            exists = true;

            // A queue's settings are not data, and neither is a stream's counter that is still 0.
            has_data |= table != Table::Queue && rows[0] != [Cell::Integer(0)];
            for cell in rows.iter().flatten() {
                // The table, a null flag and the integer or length come first, so that different cells cannot yield the
                // same bytes.
                let length = cell.bytes().len() as u64;
                hash.update([table as u8, u8::from(*cell == Cell::Null)]);
                hash.update(cell.integer().unwrap_or(length.cast_signed()).to_le_bytes());
                hash.update(cell.bytes());
            }
        }
    }
    let hash = hex::encode(&hash.finalize()[..16]);
    Ok(Fingerprint {
        hash,
        exists,
        has_data,
    })
}

/// Reads all secrets of a store. Each row has a name and a value.
async fn secrets(node: &Node) -> Result<Vec<Row>> {
    let mut pages = TablePager::new(node, Table::Secrets, "");
    let mut all = Vec::new();
    while let Some(rows) = pages.next().await? {
        all.extend(rows);
    }
    Ok(all)
}

/// Returns a row's first cell as text. For a secret, that is its name.
fn name_of(row: &Row) -> &str {
    str::from_utf8(row[0].bytes()).unwrap_or_default()
}

/// Returns whether the secrets of two stores have the same signing key of the relay, or `None` if the destination has
/// no such key.
fn same_relay_key(source: &[Row], target: &[Row]) -> Option<bool> {
    let key = target.iter().find(|row| name_of(row) == RELAY_KEY)?;
    Some(source.contains(key))
}

impl Transfer {
    /// The prefix of the blobs in which a destination remembers what was copied.
    pub(crate) const BLOBS: &str = "copy.";

    /// The prefix of the secrets in which a destination keeps its baselines. They are secrets because a job database has no blobs.
    pub(crate) const SECRETS: &str = "relay.copy.";

    /// Notes that something was not copied.
    pub(crate) fn omit(&self, text: impl Into<String>) {
        self.omissions.lock().insert(text.into());
    }

    /// True if the destination has the source's relay key. `None` if it has none.
    pub(crate) async fn has_same_key(&self) -> Result<Option<bool>> {
        let own = secrets(&self.source).await?;
        Ok(same_relay_key(&own, &secrets(&self.target).await?))
    }

    /// Copies the secrets whose names pass a test. The destination keeps those that it has.
    pub(crate) async fn copy_secrets(&self, is_wanted: impl Fn(&str) -> bool) -> Result {
        let present = secrets(&self.target).await?;
        let mut wanted = secrets(&self.source).await?;
        wanted.retain(|row| is_wanted(name_of(row)) && !present.contains(row));

        for conflicting in wanted.extract_if(.., |row| present.iter().any(|other| other[0] == row[0])) {
            self.omit(format!(
                "the secret `{}` was not copied because the destination store has another; to keep it, copy to a new store",
                name_of(&conflicting)
            ));
        }

        if !wanted.is_empty() {
            tables(&self.target)?
                .write(Table::Secrets, String::new(), wanted)
                .await?;
        }
        Ok(())
    }

    pub(crate) async fn copy_blob(&self, name: &str) -> Result {
        let blob = self.source.store.log().state_of(name.to_owned()).await?;
        Ok(self.target.store.log().save_state(name.to_owned(), blob).await?)
    }

    /// Translates an offset of the source's change log into the destination's, so that a reader that continues there
    /// gets the same later events. The result is the offset just before the first later event that was copied, or the
    /// end of the destination's log if there is none.
    pub(crate) async fn translate(&self, offset: i64) -> Result<i64> {
        let log = self.source.store.log();
        let end = log.end().await?;
        let mut position = LogPosition::new(end.epoch(), offset).without_removals(end);

        // Find the first later event that the copy has brought to the destination.
        while position.offset() < end.offset() {
            let LogPage::Changes {
                changes,
                next,
                is_end,
            } = log.changes(Some(position), PageLimits::default()).await?
            else {
                return Err(
                    "the source's change log no longer has a position that the relay has saved".into(),
                );
            };

            let ids = changes.iter().filter_map(|change| match change {
                Change::Accepted(accepted) => Some(accepted.event.id()),
                Change::Removed(_) => None,
            });
            let mut pager = Pager::new(Query::new([Filter::default().ids(ids)]));
            let mut offsets = Vec::new();
            while let Some(page) = pager.page(&*self.target.store).await? {
                offsets.extend(page.offsets);
            }
            offsets.retain(|offset| *offset > self.first_offset);
            if let Some(first) = offsets.into_iter().min() {
                return Ok(first - 1);
            }
            position = if is_end { end } else { next };
        }
        Ok(self.target.store.log().end().await?.offset())
    }

    /// The names of the source's objects of a kind.
    pub(crate) async fn objects(&self, kind: ObjectKind) -> Result<Vec<String>> {
        Ok(tables(&self.source)?.names(kind).await?)
    }

    /// Copies each object whose name passes a test (CX-15). The destination's names are included, so that an object
    /// which was copied before and has since been deleted in the source is deleted in the destination too.
    pub(crate) async fn copy_objects(&self, kind: ObjectKind, is_wanted: impl Fn(&str) -> bool) -> Result {
        let present = tables(&self.target)?.names(kind).await?;
        let mut names: BTreeSet<_> = self.objects(kind).await?.into_iter().chain(present).collect();
        names.retain(|name| is_wanted(name));
        if kind == ObjectKind::Queue && !names.is_empty() {
            // Raise the destination's counter of job ids first, so that its new jobs do not take the ids of copied
            // ones.
            self.copy_rows(Table::JobIds, "", |_| true).await?;
        }

        let rows = secrets(&self.target).await?;
        let baselines: HashMap<&str, &[u8]> = rows.iter().map(|row| (name_of(row), row[1].bytes())).collect();
        // The destination has the relay key of its first source.
        let is_first_source = same_relay_key(&secrets(&self.source).await?, &rows) == Some(true);

        for name in names {
            let baseline: Option<Baseline> =
                match baselines.get(baseline_name(Self::SECRETS, kind, &name).as_str()) {
                    Some(json) => serde_json::from_slice(json).ok(),
                    // Release 0.1.1 saved it in a blob.
                    None => self.target.blob(&baseline_name(Self::BLOBS, kind, &name)).await?,
                };
            // Ignore the baseline of another source, so that its object counts as the destination's own. A baseline
            // without an origin belongs to the first source.
            let baseline = baseline.filter(|known| {
                known
                    .origin
                    .map_or(is_first_source, |origin| origin == self.origin)
            });
            if let Some(reason) = self.copy_object(kind, &name, baseline).await? {
                self.omit(format!(
                    "the {} `{name}` was not copied because {reason}",
                    kind.name()
                ));
            }
        }
        Ok(())
    }

    /// Adds the rows of a table whose first cell passes a test.
    pub(crate) async fn copy_rows(
        &self,
        table: Table,
        name: &str,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Result {
        let mut pages = TablePager::new(&self.source, table, name);
        while let Some(mut rows) = pages.next().await? {
            rows.retain(|row| is_wanted(name_of(row)));
            tables(&self.target)?.write(table, name.to_owned(), rows).await?;
        }
        Ok(())
    }

    /// Replaces an object, unless the destination has changed it since the last copy. Returns the reason if it could
    /// not be copied.
    async fn copy_object(
        &self,
        kind: ObjectKind,
        name: &str,
        baseline: Option<Baseline>,
    ) -> Result<Option<String>> {
        let source = fingerprint(&self.source, kind, name).await?;

        // There is nothing to do if the source is unchanged since the last copy, or has never had the object.
        let is_source_unchanged = baseline.as_ref().map_or(!source.exists, |known| {
            known.source.as_ref() == Some(&source.hash)
        });
        if is_source_unchanged {
            return Ok(None);
        }

        let mut target = fingerprint(&self.target, kind, name).await?;
        if target != source {
            // The destination's object may be replaced if it is as the last copy left it, or if that copy was
            // interrupted.
            let is_untouched =
                baseline.is_some_and(|known| known.target.is_none_or(|hash| hash == target.hash));
            if target.has_data && !is_untouched {
                return Ok(Some(
                    "the destination has changed its own; copy to a new store".into(),
                ));
            }
            if let Some(obstacle) = self.obstacle(kind, name).await? {
                return Ok(Some(obstacle));
            }

            // If this copy is interrupted, this baseline tells the next one that it may replace the object.
            let unfinished = Baseline {
                origin: Some(self.origin),
                source: None,
                target: None,
            };
            self.save_baseline(kind, name, &unfinished).await?;
            tables(&self.target)?.clear(kind, name.to_owned()).await?;
            for &table in kind.tables() {
                self.copy_rows(table, name, |_| true).await?;
            }
            if kind == ObjectKind::Queue {
                // A copied job may still be marked as waiting for something that has already happened, because the
                // source had not updated it yet. `settle` makes such jobs ready to run.
                tables(&self.target)?.settle(name.to_owned()).await?;
            }
            target = fingerprint(&self.target, kind, name).await?;
        }

        let baseline = Baseline {
            origin: Some(self.origin),
            source: Some(source.hash),
            target: Some(target.hash),
        };
        self.save_baseline(kind, name, &baseline).await?;
        Ok(None)
    }

    async fn save_baseline(&self, kind: ObjectKind, name: &str, baseline: &Baseline) -> Result {
        let secret = baseline_name(Self::SECRETS, kind, name);
        let json = serde_json::to_vec(baseline)?;
        Ok(replace_secret(&self.target.coordination, &secret, json).await?)
    }

    /// Returns the reason why the destination cannot hold an object, or `None` if it can.
    async fn obstacle(&self, kind: ObjectKind, name: &str) -> Result<Option<String>> {
        let target = tables(&self.target)?;

        // The first cell of these tables is a job id, which must be free in the destination, or a stream's newest
        // offset, which must fit there.
        let numbered = [Table::Jobs, Table::DeadJobs, Table::DoneJobs, Table::Stream];
        for &table in kind.tables().iter().filter(|table| numbered.contains(table)) {
            let mut pages = TablePager::new(&self.source, table, name);
            while let Some(rows) = pages.next().await? {
                let numbers: Vec<i64> = rows.iter().filter_map(|row| row[0].integer()).collect();
                if table == Table::Stream {
                    let is_too_large = numbers.iter().any(|offset| *offset > target.max_offset());
                    return Ok(is_too_large.then(|| {
                        "a fail-over or a restore has made its offsets too large for SQLite".into()
                    }));
                }
                if let Some(id) = target.taken_id(name.to_owned(), numbers).await? {
                    return Ok(Some(format!(
                        "another job has the id {id} in the destination; copy to a new store"
                    )));
                }
            }
        }
        Ok(None)
    }
}
