//! The worker that delivers the jobs of a program or a web hook.

use std::{sync::Arc, time::Duration};

use esker_coord_runtime::{Attempt, CancellationToken, JobError, WorkOptions};
use esker_nostr::Event;

use super::{Hook, HookTarget, Hooks, privacy::may_see, program};
use crate::{handlers::Handlers, services::ServiceError};

/// The longest wait between two checks for a hook's first job. The queue signals a new job, but that signal may be
/// lost.
const FIRST_JOB_PAUSE: Duration = Duration::from_mins(1);

/// Delivers a hook's jobs, without end.
pub(super) async fn work(
    hook: Arc<Hook>,
    all_hooks: Hooks,
    handlers: Arc<Handlers>,
) -> Result<(), ServiceError> {
    tracing::info!("the hook `{}` {}", hook.name, hook.describe());
    let queue = hook.open_queue(&handlers.node)?;

    // A worker polls every few seconds, which adds up over many hooks that never have a job. So it starts with the first job.
    let mut wakes = queue.listen().await?;
    while queue.next_ready_at().await?.is_none() {
        wakes.recv_timeout(FIRST_JOB_PAUSE).await?;
    }
    drop(wakes);

    let options = WorkOptions {
        concurrency: hook.concurrency,
        ..WorkOptions::default()
    };
    let deliver = async move |job: &Attempt| deliver(&hook, &all_hooks, &handlers, job).await;
    queue.work(options, deliver, CancellationToken::new()).await?;
    Ok(())
}

/// Delivers one job, unless its event was hidden after the job was enqueued.
async fn deliver(
    hook: &Hook,
    all_hooks: &[Arc<Hook>],
    handlers: &Handlers,
    job: &Attempt,
) -> Result<(), JobError> {
    let node = &handlers.node;
    if let Ok(event) = Event::parse(job.payload.as_bytes()) {
        if node.settings().ban_hiding(&event).is_some() {
            return Err(JobError::fail(
                "the event or its author was banned before the delivery",
            ));
        }
        if !may_see(hook, node, &event).await? {
            return Err(JobError::fail(
                "before the delivery, a moderator deleted the event, or its room was closed to the hook",
            ));
        }
    }

    match &hook.target {
        HookTarget::Program(command) => program::deliver(hook, all_hooks, command, handlers, job).await,
        HookTarget::Web(Ok(endpoint)) => endpoint.deliver(hook, node, job).await,
        HookTarget::Web(Err(_)) | HookTarget::Queue(_) => unreachable!("such a hook has no worker"),
    }
}
