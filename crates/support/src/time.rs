//! Points in time on a command line (CI-10).

use std::ops::Range;

use jiff::{Timestamp, ZonedDateTime, civil::DateTime, tz::Offset};

/// The years 2001 to 2100 in Unix milliseconds. As seconds, these values are over 30,000 years away.
const MILLISECONDS: Range<i64> = 978_307_200_000..4_133_980_800_000;

#[derive(Debug, PartialEq, thiserror::Error)]
pub enum TimeError {
    #[error("this looks like milliseconds, but times are in Unix seconds; use {seconds} for {} UTC", crate::format::time(*.seconds))]
    Milliseconds { seconds: i64 },
    #[error("expected Unix seconds, or a date such as 2027-03-01 or 2027-03-01T09:00+01:00")]
    Malformed,
}

/// Returns Unix seconds as they are, unless they are almost certainly milliseconds.
pub fn ensure_seconds(time: i64) -> Result<i64, TimeError> {
    if MILLISECONDS.contains(&time) {
        return Err(TimeError::Milliseconds { seconds: time / 1000 });
    }
    Ok(time)
}

/// Parses Unix seconds, or an ISO 8601 date with an optional time of day. Without an offset or a zone, the date is in UTC.
pub fn parse_time(text: &str) -> Result<i64, TimeError> {
    if let Ok(number) = text.parse() {
        return ensure_seconds(number);
    }
    // The other two parsers would ignore a zone in brackets.
    let time = if text.contains('[') {
        text.parse().map(|time: ZonedDateTime| time.timestamp())
    } else {
        text.parse()
            .or_else(|_| Offset::UTC.to_timestamp(text.parse::<DateTime>()?))
    };
    time.map(Timestamp::as_second).map_err(|_| TimeError::Malformed)
}

#[cfg(test)]
mod tests {
    use super::{TimeError, parse_time};

    #[test]
    fn ci_10_milliseconds_of_the_years_2001_to_2100_are_refused() {
        let start = parse_time("2001-01-01").unwrap() * 1000;
        let end = parse_time("2101-01-01").unwrap() * 1000;
        for time in [start, end - 1] {
            assert_eq!(
                parse_time(&time.to_string()),
                Err(TimeError::Milliseconds { seconds: time / 1000 })
            );
        }
        for time in [-1, 0, 1_600_000_000, start - 1, end, i64::MAX] {
            assert_eq!(parse_time(&time.to_string()), Ok(time));
        }
    }

    #[test]
    fn ci_10_a_date_is_in_utc_unless_it_has_an_offset_or_a_zone() {
        for text in [
            "2027-03-01",
            "2027-03-01 00:00:00",
            "2027-03-01T00:00:00.250Z",
            "2027-03-01T01:00+01:00",
            "2027-03-01T01:00[Europe/Berlin]",
        ] {
            assert_eq!(parse_time(text), Ok(1_803_859_200), "{text}");
        }
        for text in [
            "",
            "tomorrow",
            "2027-02-30",
            "01/03/2027",
            "2027-03-01T01:00[Europe/Atlantis]",
        ] {
            assert_eq!(parse_time(text), Err(TimeError::Malformed), "{text}");
        }
    }
}
