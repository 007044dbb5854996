//! The durations in flags, which may be fractions.

use esker_db_api::internal::parse_duration;

pub(crate) fn seconds(text: &str) -> Result<f64, &'static str> {
    text.parse()
        .or_else(|_| Ok(parse_duration(text, "s")?.as_secs_f64()))
}

pub(crate) fn minutes(text: &str) -> Result<f64, &'static str> {
    text.parse().or_else(|_| Ok(seconds(text)? / 60.0))
}
