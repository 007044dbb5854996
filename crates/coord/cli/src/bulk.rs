//! Runs a bulk operation for a command: shows its progress, and stops between two slices (CI-18).
//!
//! Committed slices stay committed, so the user can run an interrupted command again.

use std::{
    io::{IsTerminal as _, stderr},
    time::{Duration, Instant},
};

use anyhow::Context as _;
use esker_coord::BulkOperation;

use crate::{context::Context, exit::Exit, table::number};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// What an operation has done until it finished or was interrupted.
pub(crate) struct BulkOutcome {
    /// The number of jobs or events that were changed.
    pub(crate) changed: u64,
    /// The number of dead jobs that a redrive has left dead, because other jobs have their unique keys.
    pub(crate) blocked: u64,
    pub(crate) exit: Exit,
}

/// Runs the operation that `prepare` returns. `verb` names its change, as in "deleted".
///
/// Do not call this within [`Context::interruptible`], which would lose the count.
pub(crate) async fn run(
    context: &Context,
    verb: &str,
    prepare: impl Future<Output = esker_coord::Result<BulkOperation>>,
) -> anyhow::Result<BulkOutcome> {
    let Some(mut operation) = context.interrupt.race(prepare).await.transpose()? else {
        eprintln!("interrupted before anything was {verb}; run the command again");
        return Ok(BulkOutcome {
            changed: 0,
            blocked: 0,
            exit: Exit::Interrupted,
        });
    };

    tracing::debug!(remaining = operation.remaining(), "a bulk command begins");
    let shows_progress = !context.json && stderr().is_terminal();
    let mut shown_at = Instant::now();

    let exit = loop {
        if context.interrupt.is_set() {
            eprintln!(
                "interrupted ({}); run the command again for the rest",
                progress(verb, &operation)
            );
            break Exit::Interrupted;
        }

        let had_slice = operation.next_slice().await;
        if !had_slice.with_context(|| format!("stopped early ({})", progress(verb, &operation)))? {
            break Exit::Done;
        }

        if shows_progress && shown_at.elapsed() >= PROGRESS_INTERVAL {
            eprintln!("{}", progress(verb, &operation));
            shown_at = Instant::now();
        }
    };

    Ok(BulkOutcome {
        changed: operation.changed(),
        blocked: operation.blocked(),
        exit,
    })
}

fn progress(verb: &str, operation: &BulkOperation) -> String {
    let changed = number(operation.changed());
    match operation.remaining() {
        Some(remaining) => format!("{changed} {verb} so far, {} left", number(remaining)),
        None => format!("{changed} {verb} so far"),
    }
}
