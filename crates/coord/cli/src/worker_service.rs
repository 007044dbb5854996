//! What `esker worker` and `esker queue work` share: they open the store, and serve metrics and health probes (CI-13).
//!
//! `/healthz` succeeds while the process lives. `/readyz` succeeds only while the worker can take a job.

use std::{
    future::pending,
    net::SocketAddr,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use axum::{
    Router,
    extract::State,
    http::StatusCode,
    response::{IntoResponse as _, Response},
    routing::get,
};
use esker_coord::{CancellationToken, Store};
use esker_coord_runtime::engine;
use esker_dashboard::internal::Metrics;
use tokio::time::timeout;

use crate::{
    commands::dashboard::serve_metrics,
    context::Context,
    exit::Exit,
    store::{self, Access},
};

/// The time in which the database must answer a readiness probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

const NOT_OPEN: &str = "waiting for the database\n";

/// The state of a worker, as its probes see it.
pub(crate) struct WorkerService {
    stop: CancellationToken,
    /// Set once the database is available.
    opened: OnceLock<(Store, Metrics)>,
    is_working: AtomicBool,
}

impl WorkerService {
    pub(crate) fn new(stop: CancellationToken) -> Arc<Self> {
        Arc::new(Self {
            stop,
            opened: OnceLock::new(),
            is_working: AtomicBool::new(false),
        })
    }

    /// Waits for the store, and runs `work` on it. The probes answer from before the wait until the end.
    pub(crate) async fn run(
        self: &Arc<Self>,
        context: &Context,
        address: Option<SocketAddr>,
        work: impl AsyncFnOnce(&Store, &Metrics) -> anyhow::Result<Exit>,
    ) -> anyhow::Result<Exit> {
        #[cfg(target_os = "linux")]
        crate::orphans::start_reaping()?;

        let routes = Router::new()
            .route("/metrics", get(metrics_page))
            .route("/healthz", get(|| async { "ok\n" }))
            .route("/readyz", get(readiness))
            .with_state(Arc::clone(self));
        let _serving = serve_metrics(address, routes).await?;

        let working = Box::pin(store::run_when_available(
            context,
            Access::Announce,
            async |store| {
                let (_, metrics) = self
                    .opened
                    .get_or_init(|| (store.clone(), Metrics::new(store.clone())));
                work(store, metrics).await
            },
        ));

        // The wait for the database ends only at Ctrl-C or SIGTERM, but `stop` has other causes too, such as SIGHUP.
        // Once the store is open, `work` handles the stop, so this future then never resolves.
        let stopped_while_waiting = async {
            self.stop.cancelled().await;
            if self.opened.get().is_some() {
                pending::<()>().await;
            }
        };
        tokio::select! {
            worked = working => worked.map(|_| Exit::Done),
            () = stopped_while_waiting => Ok(Exit::Done),
        }
    }

    /// Notes that the worker has begun to claim jobs.
    pub(crate) fn set_working(&self) {
        self.is_working.store(true, Relaxed);
    }

    /// Returns the reason if the worker cannot take a job now.
    async fn check_ready(&self) -> Result<(), &'static str> {
        if self.stop.is_cancelled() {
            return Err("stopping\n");
        }
        let (store, _) = self.opened.get().ok_or(NOT_OPEN)?;
        if !self.is_working.load(Relaxed) {
            return Err("starting\n");
        }

        // Any small read shows that the database answers, so the list of workers is discarded.
        match timeout(PROBE_TIMEOUT, engine(store).registered_workers()).await {
            Ok(Ok(_)) => Ok(()),
            _ => Err("the database does not answer\n"),
        }
    }
}

async fn readiness(State(service): State<Arc<WorkerService>>) -> (StatusCode, &'static str) {
    match service.check_ready().await {
        Ok(()) => (StatusCode::OK, "ok\n"),
        Err(reason) => (StatusCode::SERVICE_UNAVAILABLE, reason),
    }
}

async fn metrics_page(State(service): State<Arc<WorkerService>>) -> Response {
    match service.opened.get() {
        Some((_, metrics)) => metrics.respond().await,
        None => (StatusCode::SERVICE_UNAVAILABLE, NOT_OPEN).into_response(),
    }
}
