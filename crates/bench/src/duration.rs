//! The durations in flags, which may be fractions.

use esker_db_api::parse_duration;

/// Parses a number of seconds, such as `0.5`, or a duration with a unit. Returns seconds.
pub(crate) fn seconds(text: &str) -> Result<f64, &'static str> {
    text.parse()
        .or_else(|_| Ok(parse_duration(text, "s")?.as_secs_f64()))
}

/// Parses a number of minutes, such as `0.5`, or a duration with a unit. Returns minutes.
pub(crate) fn minutes(text: &str) -> Result<f64, &'static str> {
    text.parse().or_else(|_| Ok(seconds(text)? / 60.0))
}
