//! Numbers, sizes and times as people read them, in terminals and on pages.

/// A number with separators for thousands.
pub fn number(count: u64) -> String {
    match count {
        ..1000 => count.to_string(),
        _ => format!("{},{:03}", number(count / 1000), count % 1000),
    }
}

/// A number with its noun, such as `1 event` or `1,200 events`.
pub fn counted(count: u64, noun: &str) -> String {
    let ending = match count {
        1 => "",
        _ if noun.ends_with('s') => "es",
        _ => "s",
    };
    format!("{} {noun}{ending}", number(count))
}

/// A size in bytes, in a fitting unit.
#[expect(clippy::cast_precision_loss, reason = "three digits are shown")]
pub fn bytes(value: u64) -> String {
    const UNITS: [&str; 5] = ["B", "KiB", "MiB", "GiB", "TiB"];
    let mut scaled = value as f64;
    let mut unit = 0;
    while scaled >= 1024.0 && unit + 1 < UNITS.len() {
        scaled /= 1024.0;
        unit += 1;
    }
    if unit == 0 {
        format!("{value} B")
    } else {
        format!("{scaled:.1} {}", UNITS[unit])
    }
}

/// A number of seconds for people to read, such as `7 h 39 min`. It is rounded down to two adjacent units.
pub fn duration(seconds: i64) -> String {
    let (large, large_unit, small, small_unit) = match seconds {
        ..60 => return format!("{seconds} s"),
        60..3600 => (seconds / 60, "min", seconds % 60, "s"),
        3600..86_400 => (seconds / 3600, "h", seconds % 3600 / 60, "min"),
        _ => (seconds / 86_400, "d", seconds % 86_400 / 3600, "h"),
    };
    if small == 0 {
        format!("{large} {large_unit}")
    } else {
        format!("{large} {large_unit} {small} {small_unit}")
    }
}

/// Unix seconds as a date and time in UTC. Times outside the years 1 to 9999 stay numbers.
#[cfg(feature = "dates")]
pub fn time(seconds: i64) -> String {
    let epoch = jiff::civil::date(1970, 1, 1).at(0, 0, 0, 0);
    match epoch.checked_add(jiff::SignedDuration::from_secs(seconds)) {
        Ok(time) if time.year() >= 1 => time.strftime("%Y-%m-%d %H:%M:%S").to_string(),
        _ if seconds == i64::MAX => "never".to_owned(),
        _ => seconds.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::{bytes, duration, number};

    #[test]
    fn numbers_and_sizes_are_readable() {
        assert_eq!(
            [number(0), number(999), number(1_000), number(12_345_678)],
            ["0", "999", "1,000", "12,345,678"]
        );
        assert_eq!(
            [bytes(1_023), bytes(1_536), bytes(5 << 30)],
            ["1023 B", "1.5 KiB", "5.0 GiB"]
        );
    }

    #[test]
    #[cfg(feature = "dates")]
    fn unix_seconds_become_dates() {
        use super::time;

        assert_eq!(time(0), "1970-01-01 00:00:00");
        assert_eq!(time(951_782_399), "2000-02-28 23:59:59");
        assert_eq!(time(951_782_400), "2000-02-29 00:00:00");
        assert_eq!(time(1_690_301_795), "2023-07-25 16:16:35");
        assert_eq!(time(-1), "1969-12-31 23:59:59");
        assert_eq!(time(-62_135_596_800), "0001-01-01 00:00:00");
        assert_eq!(time(-62_135_596_801), "-62135596801");
        assert_eq!(time(253_402_300_799), "9999-12-31 23:59:59");
        assert_eq!(time(253_402_300_800), "253402300800");
        assert_eq!(time(i64::MIN), "-9223372036854775808");
        assert_eq!(time(i64::MAX), "never");
        assert_eq!(time(i64::MAX - 1), "9223372036854775806");
    }

    #[test]
    fn a_duration_has_at_most_two_units() {
        assert_eq!(
            [0, 59, 60, 61, 27_547, 86_400, 90_061].map(duration),
            [
                "0 s",
                "59 s",
                "1 min",
                "1 min 1 s",
                "7 h 39 min",
                "1 d",
                "1 d 1 h"
            ]
        );
    }
}
