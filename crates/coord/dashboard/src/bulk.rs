//! "Retry all" and "Delete all". They run in a task of their own, because a browser or a proxy may not wait
//! for their end (CI-18).
//!
//! The request waits for the first few slices. If more follow, it redirects to a page that shows the progress.
//! Only this process knows that progress.
//!
//! These buttons change all dead jobs of a queue. They do so in *slices*, each of which is one transaction.

use std::{
    collections::VecDeque,
    hash::{BuildHasher as _, RandomState},
    sync::{Mutex, PoisonError},
};

use axum::http::StatusCode;
use esker_coord_runtime::BulkOperation;
use maud::{Markup, html};
use tokio::{runtime::Handle, sync::watch};

use crate::page::{Problem, link, number};

/// A request waits for an operation with at most this many slices.
const AWAITED_SLICES: usize = 8;

/// The number of long operations whose progress a process remembers.
const MAX_REMEMBERED: usize = 100;

/// The latest long operations, each with the random id in the link to its progress.
static LONG_OPERATIONS: Mutex<VecDeque<(String, watch::Receiver<BulkProgress>)>> =
    Mutex::new(VecDeque::new());

/// The state of an operation when its request is answered.
pub(crate) enum BulkState {
    Finished { changed: u64 },
    Running { progress_link: String },
}

#[derive(Clone, Default)]
struct BulkProgress {
    /// The number of slices that are committed.
    slices: usize,
    changed: u64,
    /// The counts, as a sentence.
    summary: String,
    /// The result, once the operation has ended.
    result: Option<Result<(), String>>,
}

/// Starts an operation, and waits for it if it is short. `verb` names its change, as in "deleted".
pub(crate) async fn start(
    queue: &str,
    verb: &'static str,
    operation: BulkOperation,
) -> Result<BulkState, Problem> {
    let (sender, mut receiver) = watch::channel(BulkProgress::default());
    let work = run(verb, operation, sender);

    // Without a tokio runtime nothing can be spawned, so the request does all the work.
    match Handle::try_current() {
        Ok(runtime) => drop(runtime.spawn(work)),
        Err(_) => work.await,
    }

    let unavailable = |reason| Problem(StatusCode::SERVICE_UNAVAILABLE, reason);
    let progress = receiver
        .wait_for(|progress| progress.result.is_some() || progress.slices > AWAITED_SLICES)
        .await
        .map_err(|_| unavailable("The operation has stopped early.".to_owned()))?
        .clone();

    if let Some(Err(reason)) = progress.result {
        return Err(unavailable(reason));
    }
    if progress.slices <= AWAITED_SLICES {
        return Ok(BulkState::Finished {
            changed: progress.changed,
        });
    }

    let id = remember(receiver);
    Ok(BulkState::Running {
        progress_link: link(queue, &[("progress", &id)]),
    })
}

/// Commits all slices, and sends the progress after each, whether or not anybody still listens.
async fn run(verb: &str, mut operation: BulkOperation, sender: watch::Sender<BulkProgress>) {
    let mut progress = BulkProgress::default();
    while progress.result.is_none() {
        let committed = operation.next_slice().await;
        progress.changed = operation.changed();
        progress.summary = summary(verb, &operation);

        match committed {
            Ok(true) => progress.slices += 1,
            Ok(false) => progress.result = Some(Ok(())),
            Err(error) => {
                let reason = format!("Stopped early: {} Cause: {}", progress.summary, error.report());
                progress.result = Some(Err(reason));
            }
        }
        sender.send_replace(progress.clone());
    }
}

fn summary(verb: &str, operation: &BulkOperation) -> String {
    let mut parts = vec![format!("{} {verb}", number(operation.changed()))];
    if let Some(remaining @ 1..) = operation.remaining() {
        parts.push(format!("{} left", number(remaining)));
    }
    if let blocked @ 1.. = operation.blocked() {
        parts.push(format!(
            "{} still dead because other jobs have their unique keys",
            number(blocked)
        ));
    }
    parts.join(", ") + "."
}

/// Keeps the progress of a long operation, and returns the id for its link.
fn remember(progress: watch::Receiver<BulkProgress>) -> String {
    // Each `RandomState` has random keys, so its hash of a constant is a random number.
    let id = format!("{:016x}", RandomState::new().hash_one(0));
    let mut operations = LONG_OPERATIONS.lock().unwrap_or_else(PoisonError::into_inner);
    operations.push_front((id.clone(), progress));
    operations.truncate(MAX_REMEMBERED);
    id
}

/// The notice about the operation with this id.
pub(crate) fn notice(id: &str) -> Markup {
    let operations = LONG_OPERATIONS.lock().unwrap_or_else(PoisonError::into_inner);
    let Some((_, receiver)) = operations.iter().find(|(known, _)| known == id) else {
        return html! {
            p.notice.warning {
                "The progress is unknown: the server has restarted, or another one runs the operation. "
                "If dead jobs remain, start it again."
            }
        };
    };

    let progress = receiver.borrow().clone();
    html! {
        @match progress.result {
            None => p.notice { "In progress: " (progress.summary) " You can leave this page." },
            Some(Ok(())) => p.notice { "Finished: " (progress.summary) },
            Some(Err(reason)) => p.notice.problem { (reason) },
        }
    }
}
