//! The keys of `[log]`.

use serde::Deserialize;

use super::{checks, choice, section, text};

section! {
    /// `[log]`
    struct Log(prefix = "log.") {
        /// The format of the logs on standard error.
        format: LogFormat = choice("text", &["text", "json"]);

        /// The log level: `error`, `warn`, `info`, `debug` or `trace`, or per-module levels such as
        /// `warn,esker_relay=debug`. Commands other than `serve` default to `warn`.
        level: String = text("info", checks::log_level);
    }
}

/// The form of a line in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum LogFormat {
    Text,
    Json,
}
