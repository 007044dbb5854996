//! Copies the queues, streams and schedules of a coordination store, which are its *objects* (CX-15).
//!
//! A copy can be repeated, and must not overwrite what the destination has changed meanwhile. So the destination keeps
//! a [`Baseline`] for each object. A copy replaces an object only if the source has changed it, and the destination
//! either has not or has no data in it.

use std::collections::{BTreeSet, HashMap};

use esker_coord_runtime::{Cell, ObjectKind, Table};
use esker_nostr::hex;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::{Result, TablePager, Transfer, name_of, same_relay_key, secrets, tables};
use crate::{identity::replace_secret, node::Node};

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

impl Transfer {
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

            self.replace_object(kind, name).await?;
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

    /// Replaces the destination's rows of an object with the source's.
    async fn replace_object(&self, kind: ObjectKind, name: &str) -> Result {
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
        Ok(())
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
