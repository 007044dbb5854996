//! The handle on a real server.
#![allow(
    missing_docs,
    clippy::unwrap_used,
    reason = "tests are described by their names, and fail by panicking"
)]

mod faults;
mod grants;
mod held;
mod hosted;
mod listening;
mod lock_tries;
mod schemas;
mod sessions;
mod settings;
mod silence;
mod support;
mod tls;
mod vacuums;
