//! Logs on standard error, as text or JSON.

use std::io::{self, IsTerminal as _};

use tracing_subscriber::{filter::Targets, fmt, layer::SubscriberExt as _, util::SubscriberInitExt as _};

use crate::{
    config::{Config, sections::LogFormat},
    secrets::Stderr,
};

/// Starts logging. Commands other than `serve` log warnings only, unless the user sets a level.
pub(crate) fn start(config: &Config, serving: bool) {
    let level = if serving || config.origins.log_level.is_chosen() {
        &config.log.level
    } else {
        "warn"
    };
    let levels: Targets = level.parse().expect("the configuration has checked it");
    let lines = fmt::layer()
        .with_writer(|| Stderr)
        .with_ansi(io::stderr().is_terminal());
    let logs = tracing_subscriber::registry().with(levels);
    match config.log.format {
        LogFormat::Json => logs.with(lines.json()).init(),
        LogFormat::Text => logs.with(lines).init(),
    }
}
