//! Reports the state of the process to systemd, and a slow start to the log too (RELAY-79).

use std::{
    io,
    path::{Path, PathBuf},
    sync::mpsc::{self, RecvTimeoutError},
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use esker_db_sqlite::store_files;
use parking_lot::Mutex;

use crate::{
    interrupt::Interrupt,
    system::{ServiceState, notify_systemd},
    table,
};

const REPORT_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Clone)]
struct StartStep {
    text: String,
    /// The write-ahead log whose growth shows the step's progress.
    log: Option<PathBuf>,
}

static STEP: Mutex<StartStep> = Mutex::new(StartStep {
    text: String::new(),
    log: None,
});

/// Names the step that a start has reached.
pub(crate) fn step(text: &str) {
    *STEP.lock() = StartStep {
        text: text.to_owned(),
        log: None,
    };
}

/// The step of opening a SQLite file. A migration is one transaction, so the write-ahead log grows with it.
pub(crate) fn opening(file: &Path) {
    let [_, log, _] = store_files(file);
    *STEP.lock() = StartStep {
        text: format!("opening or migrating {}", file.display()),
        log: Some(log),
    };
}

/// Reports the steps of a start until it is finished or dropped. It has its own thread, as steps may block.
pub(crate) struct StartReporter {
    /// Dropping this ends the thread.
    alive: mpsc::Sender<()>,
    thread: JoinHandle<()>,
}

impl StartReporter {
    /// Begins to report. After an interrupt, it stops asking systemd for more time, which would delay the stop.
    pub(crate) fn begin(interrupt: Interrupt) -> io::Result<Self> {
        step("reading the configuration");
        let (alive, ended) = mpsc::channel();
        let began = Instant::now();
        let thread = thread::Builder::new().name("esker-start".into()).spawn(move || {
            let mut was_slow = false;
            while ended.recv_timeout(REPORT_INTERVAL) == Err(RecvTimeoutError::Timeout) && !interrupt.is_set()
            {
                report(began.elapsed());
                was_slow = true;
            }
            // `Started` only clears the status text that the reports have set. `finish` sends `Ready`.
            if was_slow {
                notify_systemd(ServiceState::Started);
            }
        })?;
        Ok(Self { alive, thread })
    }

    /// Ends the reports, and says that the relay is ready.
    pub(crate) fn finish(self) {
        drop(self.alive);
        let _ = self.thread.join();
        notify_systemd(ServiceState::Ready);
    }
}

/// Logs the current step, and asks systemd for more time.
fn report(elapsed: Duration) {
    let StartStep { text: step, log } = STEP.lock().clone();
    let bytes = log.and_then(|log| log.metadata().ok()).map_or(0, |log| log.len());
    let written = (bytes > 0).then(|| format!(", with {} in its write-ahead log", table::bytes(bytes)));
    let status = format!(
        "still starting after {} s: {step}{}",
        elapsed.as_secs(),
        written.unwrap_or_default()
    );
    tracing::info!("{status}");
    notify_systemd(ServiceState::Starting(&status));
}

/// Repeats the opening of a store for as long as its database is unavailable, and reports the wait (RELAY-48).
pub(crate) async fn when_available<T>(open: impl AsyncFnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
    esker_jobs::store::when_available(open, report_wait).await
}

/// Reports the reason to wait for the database, or with `None` the end of the wait.
pub(crate) fn report_wait(reason: Option<&str>) {
    let Some(reason) = reason else {
        return notify_systemd(ServiceState::Started);
    };
    let status = format!("waiting for the database: {reason}");
    step(&status);
    notify_systemd(ServiceState::Starting(&status));
}
