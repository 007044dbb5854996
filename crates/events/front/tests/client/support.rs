//! Stores and events for the tests.

use std::{
    path::PathBuf,
    pin::pin,
    task::{Context, Poll, Waker},
};

use esker_events::{Event, Events, Keys, NO_TAGS, Preset};
use tempfile::TempDir;

/// The location of a store that must poll for the commits of other handles, as on macOS and Windows.
pub(crate) struct TempStore {
    pub(crate) path: PathBuf,
    pub(crate) url: String,
    _folder: TempDir,
}

impl TempStore {
    pub(crate) fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("app.db");
        Self {
            url: format!("sqlite:{}?inotify=false&read_budget_ms=60000", path.display()),
            path,
            _folder: folder,
        }
    }
}

pub(crate) fn without_search() -> Preset {
    Preset::client().search(false)
}

pub(crate) async fn open(url: &str) -> Events {
    without_search().open(url).await.unwrap()
}

pub(crate) fn note(time: i64) -> Event {
    Keys::from_seed(1).sign(1, time, NO_TAGS, "glacier")
}

/// Polls a future once, and cancels it if it has to wait.
pub(crate) fn now<T>(future: impl Future<Output = T>) -> Option<T> {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(value) => Some(value),
        Poll::Pending => None,
    }
}
