//! Logs on standard error, as text or JSON.

use std::io::{self, IsTerminal as _};

use tracing_subscriber::{filter::Targets, fmt, layer::SubscriberExt as _, util::SubscriberInitExt as _};

use crate::{exit::Usage, secrets::Stderr};

/// The levels of a command unless the user sets them: warnings, and a stopping worker's messages about its grace
/// period, the time that its running jobs get to finish (CJ-36).
pub const DEFAULT_LEVELS: &str = "warn,esker_coord_runtime::worker::dispatcher=info";

/// Starts logging. `levels` is one level, or a list such as `warn,esker_relay=debug`.
pub fn start(levels: &str, as_json: bool) -> Result<(), Usage> {
    let invalid = |error| Usage(format!("`{levels}` is not a valid log level: {error}"));
    let levels: Targets = levels.parse().map_err(invalid)?;

    let lines = fmt::layer()
        .with_writer(|| Stderr)
        // Reporting that standard error is closed would panic, and a worker could not give its jobs back.
        .log_internal_errors(false)
        .with_ansi(io::stderr().is_terminal());

    let logs = tracing_subscriber::registry().with(levels);
    if as_json {
        logs.with(lines.json()).init();
    } else {
        logs.with(lines).init();
    }
    Ok(())
}
