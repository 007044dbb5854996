//! The one grammar of durations, for flags, configuration keys, URLs and schedules (RELAY-92).

use std::{str::FromStr, time::Duration};

const GRAMMAR: &str = "expected a duration such as 90s, 5m, 1h30m or 7d";
const TOO_LONG: &str = "the duration is too long";

/// Parses a duration such as `5m`, `1.5h` or `1h 30min`. A whole number without a unit gets `default_unit`.
pub fn parse_duration(text: &str, default_unit: &str) -> Result<Duration, &'static str> {
    let text = text.trim();
    let Ok(number) = text.parse::<u64>() else {
        return humantime::parse_duration(text).map_err(|_| GRAMMAR);
    };
    // Each option has its own range, so a huge number is left to that check.
    let unit = humantime::parse_duration(&format!("1{default_unit}")).map_err(|_| GRAMMAR)?;
    let nanos = unit.as_nanos().saturating_mul(number.into());
    Ok(Duration::from_nanos_u128(nanos.min(Duration::MAX.as_nanos())))
}

/// Parses a duration as seconds, rounded up. A plain number may be any value of `T`, such as a negative one.
pub fn parse_seconds<T: FromStr + TryFrom<u128>>(text: &str) -> Result<T, &'static str> {
    text.parse().or_else(|_| {
        let seconds = parse_duration(text, "s")?.as_nanos().div_ceil(1_000_000_000);
        seconds.try_into().map_err(|_| TOO_LONG)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn relay_92_a_duration_has_units_or_counts_seconds() {
        for (text, seconds) in [
            ("60", 60),
            ("-5", -5),
            ("5m", 300),
            ("5min", 300),
            (" 5 minutes ", 300),
            ("1h30m", 5400),
            ("1.5h", 5400),
            ("1w", 604_800),
            ("1000ms", 1),
            ("1001ms", 2),
        ] {
            assert_eq!(parse_seconds::<i64>(text), Ok(seconds), "{text}");
        }
        for text in [
            "",
            "m",
            "-5m",
            "1,5h",
            "1.000",
            "1h30",
            "soon",
            "99999999999999999999s",
        ] {
            assert_eq!(parse_seconds::<i64>(text), Err(GRAMMAR), "{text}");
        }
        assert_eq!(parse_seconds::<u8>("255s"), Ok(255));
        assert_eq!(parse_seconds::<u8>("256"), Err(TOO_LONG));
        assert_eq!(parse_duration("250", "ms"), Ok(Duration::from_millis(250)));
        let largest = u64::MAX.to_string();
        assert_eq!(
            parse_duration(&largest, "ms"),
            Ok(Duration::from_millis(u64::MAX))
        );
        assert_eq!(parse_duration(&largest, "d"), Ok(Duration::MAX));
    }
}
