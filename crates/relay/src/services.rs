//! Services: named tasks that run beside the connections, and start again when they fail (RELAY-43).

pub(crate) mod activity;
pub(crate) mod arrivals;
pub(crate) mod groups;
pub(crate) mod leader;
pub(crate) mod membership_expiry;
pub(crate) mod moderation;
pub(crate) mod network;
pub(crate) mod restart;
pub(crate) mod retention;
pub(crate) mod status;
pub(crate) mod summary;

use std::{fmt, future::pending, panic::AssertUnwindSafe, sync::Arc, time::Duration};

use esker_db_api::{Backoff, BoxFuture};
use futures_util::FutureExt as _;
use parking_lot::Mutex;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};
use tracing::Instrument as _;

use self::{
    leader::Leadership,
    status::{Health, Status},
};
use crate::node::Node;

const SHORTEST_PAUSE: Duration = Duration::from_millis(500);
const LONGEST_PAUSE: Duration = Duration::from_secs(15);

/// The time for which the status of a service names its last failure.
const FAILURE_SHOWN: Duration = Duration::from_mins(5);

/// Any error of a service.
pub type ServiceError = Box<dyn std::error::Error + Send + Sync>;

type ServiceWork = dyn Fn(Arc<Node>) -> BoxFuture<'static, Result<(), ServiceError>> + Send + Sync;

/// A named background task of a relay, which the console lists with its status.
///
/// It starts once the relay has loaded its settings. If it returns an error or panics, it starts again after
/// a growing pause, and other services are not affected. If it returns `Ok`, it is finished. Its future is
/// dropped when the relay stops, or when its node is no longer the leader.
pub struct Service {
    pub(crate) name: String,
    is_for_leader: bool,
    is_restartable: bool,
    work: Box<ServiceWork>,
    /// Work that each node finishes before it serves clients.
    preparation: Option<Box<ServiceWork>>,
    /// Returns the health and the text of the running service.
    detail: Option<Box<dyn Fn() -> (Health, String) + Send + Sync>>,
    state: Mutex<ServiceState>,
    /// The time and the message of the last failure.
    failure: Mutex<Option<(Instant, String)>>,
}

#[derive(Debug, Clone, Copy)]
enum ServiceState {
    /// The service has not started, or was stopped, for example because this node is not the leader.
    Waiting,
    Running,
    /// The service has failed, and pauses before it starts again.
    Failed,
    Finished,
}

impl Service {
    /// Creates a service that runs on every node.
    pub fn on_every_node<F>(
        name: impl Into<String>,
        work: impl Fn(Arc<Node>) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<(), ServiceError>> + Send + 'static,
    {
        Self {
            name: name.into(),
            is_for_leader: false,
            is_restartable: false,
            work: Box::new(move |node| Box::pin(work(node))),
            preparation: None,
            detail: None,
            state: Mutex::new(ServiceState::Waiting),
            failure: Mutex::default(),
        }
    }

    /// Creates a service that runs only on the leader of the nodes that share a store. A node that has lost
    /// the leadership may take a moment to notice, so work that must never overlap needs a fenced lock of its
    /// own.
    pub fn on_leader<F>(
        name: impl Into<String>,
        work: impl Fn(Arc<Node>) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<(), ServiceError>> + Send + 'static,
    {
        Self {
            is_for_leader: true,
            ..Self::on_every_node(name, work)
        }
    }

    /// Sets the text that the console shows while the service runs.
    #[must_use]
    pub fn status(self, status: impl Fn() -> String + Send + Sync + 'static) -> Self {
        self.health(move || (Health::Working, status()))
    }

    /// Like [`status`](Self::status), for a service that also reports its own health.
    pub(crate) fn health(mut self, health: impl Fn() -> (Health, String) + Send + Sync + 'static) -> Self {
        self.detail = Some(Box::new(health));
        self
    }

    /// Lets operators restart the service.
    pub(crate) fn restartable(self) -> Self {
        Self {
            is_restartable: true,
            ..self
        }
    }

    /// Sets work that each node finishes before it serves clients.
    pub(crate) fn prepared<F>(mut self, work: impl Fn(Arc<Node>) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<(), ServiceError>> + Send + 'static,
    {
        self.preparation = Some(Box::new(move |node| Box::pin(work(node))));
        self
    }

    /// Returns the service's status on this node.
    fn report(&self) -> Status {
        let state = *self.state.lock();
        let failure = self.failure.lock().clone();
        let failure = failure
            .filter(|(at, _)| at.elapsed() < FAILURE_SHOWN)
            .map(|(_, error)| error);

        let (health, text) = match (state, failure) {
            (ServiceState::Waiting, _) => (Health::Elsewhere, String::new()),
            (ServiceState::Finished, _) => (Health::Finished, String::new()),
            (ServiceState::Failed, error) => (
                Health::Failing,
                format!("failed, and starts again: {}", error.unwrap_or_default()),
            ),
            (ServiceState::Running, error) => match (self.detail.as_ref().map(|detail| detail()), error) {
                (Some((Health::Working, text)), Some(error)) => (
                    Health::Unsteady,
                    format!("{text}; restarted after a failure: {error}"),
                ),
                (Some(detail), _) => detail,
                (None, Some(error)) => (Health::Unsteady, format!("restarted after a failure: {error}")),
                (None, None) => (Health::Working, String::new()),
            },
        };

        Status {
            name: self.name.clone(),
            health,
            text,
        }
    }

    /// Runs the service, and restarts it after each failure. It never returns.
    async fn supervise(self: Arc<Self>, node: Arc<Node>) {
        let _stopped = StopGuard(&self);
        let mut backoff = Backoff::new(SHORTEST_PAUSE, LONGEST_PAUSE);
        loop {
            *self.state.lock() = ServiceState::Running;
            let began = Instant::now();
            let work = AssertUnwindSafe(async { (self.work)(Arc::clone(&node)).await });
            let ended = tokio::select! {
                () = Box::pin(restart::requested(&node, &self.name)), if self.is_restartable => continue,
                ended = work.catch_unwind() => ended,
            };
            let error = match ended {
                Ok(Ok(())) => break,
                Ok(Err(error)) => esker_coord_runtime::with_sources(&*error),
                Err(_) => "it panicked".into(),
            };

            tracing::warn!(service = self.name, error, "a service failed; starting it again");
            *self.failure.lock() = Some((Instant::now(), error));
            *self.state.lock() = ServiceState::Failed;
            // A service that has run for a while starts again with a short pause.
            if began.elapsed() > LONGEST_PAUSE {
                backoff.reset();
            }
            sleep(backoff.pause()).await;
        }

        *self.state.lock() = ServiceState::Finished;
        pending::<()>().await;
    }
}

impl fmt::Debug for Service {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Service")
            .field("name", &self.name)
            .finish_non_exhaustive()
    }
}

/// Notes on drop that a service no longer runs here.
struct StopGuard<'s>(&'s Service);

impl Drop for StopGuard<'_> {
    fn drop(&mut self) {
        *self.0.state.lock() = ServiceState::Waiting;
    }
}

/// The services of one node.
pub(crate) struct Services {
    pub(crate) list: Vec<Arc<Service>>,
    pub(crate) leadership: Leadership,
}

impl Services {
    pub(crate) fn can_restart(&self, name: &str) -> bool {
        self.list
            .iter()
            .any(|service| service.is_restartable && service.name == name)
    }

    /// Runs the preparation of each service in order, and stops at the first error.
    pub(crate) async fn prepare(&self, node: &Arc<Node>) -> Result<(), ServiceError> {
        for service in &self.list {
            if let Some(preparation) = &service.preparation {
                preparation(Arc::clone(node)).await?;
            }
        }
        Ok(())
    }

    /// Runs all services, and never returns. Each is a task, which ends when this future is dropped.
    pub(crate) async fn supervise_all(&self, node: &Arc<Node>) {
        let spawn_services = |is_for_leader| {
            let mut tasks = JoinSet::new();
            for service in self
                .list
                .iter()
                .filter(|service| service.is_for_leader == is_for_leader)
            {
                tasks.spawn(Arc::clone(service).supervise(Arc::clone(node)).in_current_span());
            }
            tasks
        };

        // Dropping a set of tasks aborts them.
        let _on_every_node = spawn_services(false);
        let lead = async || {
            let _on_leader = spawn_services(true);
            self.share_statuses(node).await;
        };
        self.leadership.lead(|| Box::pin(lead())).await;
    }
}

/// The service that applies the changes that operators make on other nodes.
pub(crate) fn settings() -> Service {
    Service::on_every_node("settings", async |node| match node.follow_changes().await? {})
}
