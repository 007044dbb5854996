//! Items that only the program `esker` needs. They keep working for programs that use them (REL-01).

use esker_coord_api::Store;
use esker_events_api::Clock;

#[doc(hidden)]
#[deprecated(note = "internal to the program `esker`")]
pub const SETTINGS_STREAM: &str = crate::node::SETTINGS_STREAM;

#[doc(hidden)]
#[deprecated(note = "set `Config::retention`, or run `esker prune`")]
pub type Pruning = crate::services::retention::Pruning;

#[doc(hidden)]
#[deprecated(note = "run `esker admin`")]
pub async fn sign_in_path(store: &Store, clock: Clock) -> String {
    loop {
        match crate::http::sign_in_path(store, clock.clone()).await {
            Ok(path) => return path,
            Err(error) => tracing::warn!(error = error.report(), "cannot read the relay's key; retrying"),
        }
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    }
}
