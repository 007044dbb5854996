//! Services of tower as handlers (CJ-16).

use std::future::poll_fn;

use tower_service::Service;

use crate::{Attempt, Job, JobError};

/// Passes a job to a [tower](https://docs.rs/tower) service, which may have layers, and returns its response.
///
/// The service's future is dropped when the job is cancelled. An error retries the job, unless it is a [`JobError`] that says
/// otherwise.
///
/// ```
/// # use esker_coord_runtime::{Attempt, CancellationToken, Job, JobError, Queue, Result, WorkOptions, serve};
/// # async fn work<S>(queue: Queue, service: S, stop: CancellationToken) -> Result<()>
/// # where S: tower_service::Service<Job, Response = (), Error = JobError> + Clone {
/// let handler = async move |job: &Attempt| serve(&service, job).await;
/// queue.work(WorkOptions::default(), handler, stop).await?;
/// # Ok(())
/// # }
/// ```
pub async fn serve<S>(service: &S, job: &Attempt) -> Result<(), JobError>
where
    S: Service<Job, Response = (), Error: Into<JobError>> + Clone,
{
    let mut service = service.clone();
    poll_fn(|cx| service.poll_ready(cx)).await.map_err(Into::into)?;
    service.call(Job::clone(job)).await.map_err(Into::into)
}
