//! Deprecated public items. Only the program `esker` needs them, but they keep working for other programs that
//! already use them (REL-01).

use esker_coord_api::Store;
use esker_events_api::Clock;

/// The name of the stream that stores the relay's settings.
#[doc(hidden)]
#[deprecated(note = "internal to the program `esker`")]
pub const SETTINGS_STREAM: &str = crate::node::SETTINGS_STREAM;

#[doc(hidden)]
#[deprecated(note = "set `Config::retention`, or run `esker prune`")]
pub type Pruning = crate::services::retention::Pruning;

/// Returns the path of a link that signs an operator in to the web console. It retries every second until the
/// relay's key can be read.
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
