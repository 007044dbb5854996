//! Logs on standard error, as text or JSON.

use std::io::{self, IsTerminal as _};

use tracing_subscriber::{
    filter::{LevelFilter, Targets},
    fmt,
    layer::SubscriberExt as _,
    util::SubscriberInitExt as _,
};

use crate::{
    config::{Config, sections::LogFormat},
    secrets::Stderr,
};

/// Starts logging. Commands other than `serve` log warnings only, unless the user sets a level.
pub(crate) fn start(config: &Config, serving: bool, restoring: bool) {
    let level = if serving || config.origins.log_level.is_chosen() {
        &config.log.level
    } else {
        "warn"
    };
    let mut levels: Targets = level.parse().expect("the configuration has checked it");
    if restoring {
        // The command's own report says what is lost.
        levels = levels.with_target("esker_db_sqlite::history", LevelFilter::OFF);
    }
    let lines = fmt::layer()
        .with_writer(|| Stderr)
        .with_ansi(io::stderr().is_terminal());
    let logs = tracing_subscriber::registry().with(levels);
    match config.log.format {
        LogFormat::Json => logs.with(lines.json()).init(),
        LogFormat::Text => logs.with(lines).init(),
    }
}
