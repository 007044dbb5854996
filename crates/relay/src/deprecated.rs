//! Items that only the program `esker` needs. They keep working for programs that use them (REL-01).

use esker_coord_api::Store;
use esker_events_api::Clock;

#[doc(hidden)]
#[deprecated(note = "internal to the program `esker`")]
pub const SETTINGS_STREAM: &str = crate::administration::STREAM;

#[doc(hidden)]
#[deprecated(note = "set `Config::retention`, or run `esker prune`")]
pub type Pruning = crate::retention::Pruning;

#[doc(hidden)]
#[deprecated(note = "run `esker admin`")]
pub async fn sign_in_path(store: &Store, clock: Clock) -> String {
    crate::http::sign_in_path(store, clock).await
}
