//! Counts and reports the jobs that a command has changed.

use esker_coord::Store;
use serde_json::json;

use super::ensure_queue_exists;
use crate::output::{self, printable};

/// Prints the number of jobs that a command changed. `verb` names the change, as in "deleted".
pub(super) async fn report(
    store: &Store,
    queue: &str,
    verb: &str,
    count: u64,
    json: bool,
) -> anyhow::Result<()> {
    if count == 0 {
        ensure_queue_exists(store, queue).await?;
    }
    output::result(json, json!({ verb: count }), format!("{verb} {count}"))?;
    Ok(())
}

/// The result of a change to several jobs by their ids.
#[derive(Default)]
pub(super) struct ChangedJobs {
    pub(super) count: u64,
    /// The ids that were not changed, because no such job was in the required state.
    pub(super) missing: Vec<i64>,
}

impl ChangedJobs {
    /// Applies `change` to each job. `change` returns how many jobs it has changed, which is 0 if the job is missing.
    pub(super) async fn each<T: Into<u64>>(
        ids: &[i64],
        change: impl AsyncFn(i64) -> esker_coord::Result<T>,
    ) -> esker_coord::Result<Self> {
        let mut changed = Self::default();
        for &id in ids {
            match change(id).await?.into() {
                0 => changed.missing.push(id),
                count => changed.count += count,
            }
        }
        Ok(changed)
    }

    pub(super) fn missing_ids(&self) -> String {
        let ids: Vec<String> = self.missing.iter().map(i64::to_string).collect();
        ids.join(", ")
    }

    /// Prints the number of changed jobs, and fails if some were missing. The error names `required_state`, the state
    /// in which a job must be for this change.
    pub(super) async fn report(
        self,
        store: &Store,
        queue: &str,
        verb: &str,
        required_state: &str,
        json: bool,
    ) -> anyhow::Result<()> {
        report(store, queue, verb, self.count, json).await?;
        anyhow::ensure!(
            self.missing.is_empty(),
            "no {required_state} job {} in `{}`",
            self.missing_ids(),
            printable(queue)
        );
        Ok(())
    }
}
