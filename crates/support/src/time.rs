//! Points in time on a command line (CI-10).

use std::ops::Range;

use jiff::{Timestamp, ZonedDateTime, civil::DateTime, tz::Offset};

/// The years 2001 to 2100 in Unix seconds. Such a time in milliseconds, if read as seconds, is over 30,000
/// years away, so the units cannot be confused.
const PLAUSIBLE_SECONDS: Range<i64> = 978_307_200..4_133_980_800;

/// The units in which other systems count time, each with its number per second.
const SMALLER_UNITS: [(&str, i64); 3] = [
    ("milliseconds", 1_000),
    ("microseconds", 1_000_000),
    ("nanoseconds", 1_000_000_000),
];

/// The reason why a text is not accepted as a time.
#[derive(Debug, PartialEq, thiserror::Error)]
pub enum TimeError {
    #[error("this looks like {unit}, but times are in Unix seconds; use {seconds} for {} UTC", crate::format::time(*.seconds))]
    WrongUnit { unit: &'static str, seconds: i64 },
    #[error("expected Unix seconds, or a date such as 2027-03-01 or 2027-03-01T09:00+01:00")]
    Malformed,
}

/// Returns Unix seconds as they are, unless they are almost certainly in a smaller unit.
pub fn ensure_seconds(time: i64) -> Result<i64, TimeError> {
    for (unit, per_second) in SMALLER_UNITS {
        let seconds = time / per_second;
        if PLAUSIBLE_SECONDS.contains(&seconds) {
            return Err(TimeError::WrongUnit { unit, seconds });
        }
    }
    Ok(time)
}

/// Parses Unix seconds, or an ISO 8601 date with an optional time of day. Without an offset or a zone, the date
/// is in UTC.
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
    fn ci_10_smaller_units_of_the_years_2001_to_2100_are_refused() {
        for (unit, digits) in [("milliseconds", 3), ("microseconds", 6), ("nanoseconds", 9)] {
            let per_second = 10_i64.pow(digits);
            let start = parse_time("2001-01-01").unwrap() * per_second;
            let end = parse_time("2101-01-01").unwrap() * per_second;
            for time in [start, end - 1] {
                let seconds = time / per_second;
                assert_eq!(
                    parse_time(&time.to_string()),
                    Err(TimeError::WrongUnit { unit, seconds })
                );
            }
            for time in [-1, 0, 1_600_000_000, start - 1, end, i64::MAX] {
                assert_eq!(parse_time(&time.to_string()), Ok(time));
            }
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
