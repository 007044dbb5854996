//! Helpers that copy a relay's state, other than its events, into another store (RELAY-103). Each feature that has
//! stored state calls them through a `Transfer`.
//!
//! The event store has named blobs. The coordination store has secrets, and *objects*: queues, streams and schedules.
//! Those are copied as the raw rows of their tables, and `objects.rs` decides whether an object may be replaced.

mod objects;

use std::{collections::BTreeSet, sync::Arc};

use esker_coord_runtime::{Cell, ObjectKind, Row, Table, Tables, engine};
use esker_events_api::{Change, LogPage, LogPosition, PageLimits, Pager, Query};
use esker_nostr::{EventFields as _, Filter};
use parking_lot::Mutex;

use super::Node;
use crate::identity::RELAY_KEY;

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
    pub(crate) async fn translate_offset(&self, offset: i64) -> Result<i64> {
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
}
