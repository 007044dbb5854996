//! Cron expressions with a time zone (CJ-13). A boundary is a time that matches the expression.

use std::{fmt, iter::successors, ops::Range};

use croner::parser::{CronParser, FixedTimeRule, Seconds, Year};
use jiff::{Timestamp, ZonedDateTime, tz::TimeZone};

/// A cron expression in a time zone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Cron {
    pattern: croner::Cron,
    zone: TimeZone,
}

const FIELD_ERRORS: [&str; 5] = [
    "its first field must be a minute, from 0 to 59",
    "its second field must be an hour, from 0 to 23",
    "its third field must be a day of the month, from 1 to 31",
    "its fourth field must be a month, from 1 to 12 or from JAN to DEC",
    "its fifth field must be a day of the week, from 0 to 7 or from SUN to SAT",
];
/// The error for a text in which no single field is at fault.
const GRAMMAR_ERROR: &str =
    "it must be an interval such as \"@every 5m\", or a cron expression such as \"0 3 * * * Europe/Berlin\"";

/// The years 1 to 4999.
const SEARCHED_TIMES: Range<i64> = -62_135_596_800..95_586_825_600;

impl Cron {
    /// Parses five fields, or a name such as `@daily`, and then perhaps a time zone. An error is the rule that the text breaks.
    pub(crate) fn parse(text: &str) -> Result<Self, &'static str> {
        let words: Vec<&str> = text.split_whitespace().collect();
        let fields = match words.first() {
            Some(name) if name.starts_with('@') => 1,
            _ => FIELD_ERRORS.len(),
        };
        if words.get(FIELD_ERRORS.len()).is_some_and(|sixth| is_field(sixth)) {
            return Err(
                "a cron expression has five fields, without seconds or years; for seconds, use an interval such as \"@every 30s\"",
            );
        }

        let (pattern, zone) = match words.len().checked_sub(fields) {
            Some(0) => (&words[..], "UTC"),
            Some(1) => (&words[..fields], words[fields]),
            _ => return Err(GRAMMAR_ERROR),
        };
        let pattern = parse_fields(&pattern.join(" ")).ok_or_else(|| broken_rule(pattern))?;
        let zone = TimeZone::get(zone)
            .map_err(|_| "the last field must be a known time zone, such as Europe/Berlin")?;

        let cron = Self { pattern, zone };
        match cron.after(SEARCHED_TIMES.start) {
            i64::MAX => Err("no date matches it"),
            _ => Ok(cron),
        }
    }

    /// The first boundary after `time`, or `i64::MAX` if there is none.
    pub(crate) fn after(&self, time: i64) -> i64 {
        if time >= SEARCHED_TIMES.end {
            return i64::MAX;
        }
        let inclusive = false;
        let next = self.pattern.find_next_occurrence(&self.zoned(time), inclusive);
        next.map_or(i64::MAX, |next| next.timestamp().as_second())
    }

    /// The boundaries up to `time`, the newest first.
    pub(crate) fn back_from(&self, time: i64) -> impl Iterator<Item = i64> {
        let before =
            |time: &ZonedDateTime, inclusive| self.pattern.find_previous_occurrence(time, inclusive).ok();
        successors(before(&self.zoned(time), true), move |newer| before(newer, false))
            .map(|boundary| boundary.timestamp().as_second())
    }

    /// Converts a unix time to the expression's time zone, after clamping it to `SEARCHED_TIMES`.
    fn zoned(&self, time: i64) -> ZonedDateTime {
        let time = Timestamp::from_second(time.clamp(SEARCHED_TIMES.start, SEARCHED_TIMES.end));
        time.expect("the time is in range")
            .to_zoned_datetime(self.zone.clone())
    }
}

/// Parses an expression without its time zone.
///
/// `NoWildcard` treats an expression without `*` in the minute or hour as a fixed time of day. Such a time fires
/// exactly once on a day when the clocks change, even if its hour is skipped or doubled.
fn parse_fields(pattern: &str) -> Option<croner::Cron> {
    CronParser::builder()
        .seconds(Seconds::Disallowed)
        .year(Year::Disallowed)
        .fixed_time_rule(FixedTimeRule::NoWildcard)
        .build()
        .parse(pattern)
        .ok()
}

/// Finds the field that cannot be parsed by itself, and returns its error.
fn broken_rule(fields: &[&str]) -> &'static str {
    let is_broken = |(position, field): (usize, &&str)| {
        let mut alone = ["*"; FIELD_ERRORS.len()];
        alone[position] = field;
        parse_fields(&alone.join(" ")).is_none()
    };
    let broken = fields.iter().enumerate().position(is_broken);
    match broken {
        Some(position) if fields.len() == FIELD_ERRORS.len() => FIELD_ERRORS[position],
        _ => GRAMMAR_ERROR,
    }
}

/// Returns `true` if `word` looks like a cron field, and not like the name of a time zone.
fn is_field(word: &str) -> bool {
    word.starts_with(|first: char| first.is_ascii_digit() || "*?".contains(first))
        || parse_fields(&format!("* * * * {word}")).is_some()
}

/// The fields with numbers, and the time zone.
impl fmt::Display for Cron {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.pattern)?;
        match self.zone.iana_name() {
            Some("UTC") | None => Ok(()),
            Some(name) => write!(f, " {name}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::{CatchUp, Error, MAX_REPLAYED, Spec, clamp_limit};

    fn spec(text: &str) -> Spec {
        text.parse().unwrap()
    }

    fn at(time: &str) -> i64 {
        time.parse::<jiff::Timestamp>().unwrap().as_second()
    }

    /// The boundaries after `from` and up to `to`, found one by one.
    fn forward(spec: &Spec, from: i64, to: i64) -> Vec<i64> {
        let after = |time: &i64| Some(spec.first(*time)).filter(|next| *next <= to);
        std::iter::successors(after(&from), after).collect()
    }

    #[track_caller]
    fn fires(text: &str, from: &str, expected: &[&str]) {
        let spec = spec(text);
        let expected: Vec<i64> = expected.iter().map(|time| at(time)).collect();
        let last = *expected.last().unwrap();
        assert_eq!(forward(&spec, at(from), last), expected, "{text}");
        let CatchUp { fire, .. } = spec.catch_up(expected[0], last);
        assert_eq!(fire, expected, "{text}, after downtime");
    }

    #[test]
    fn cj_13_a_cron_expression_follows_its_time_zone() {
        let day = "2026-01-15T12:00:00Z";
        fires(
            "0 3 * * *",
            day,
            &["2026-01-16T03:00:00Z", "2026-01-17T03:00:00Z"],
        );
        fires(
            "0 3 * * * Europe/Berlin",
            "2026-03-27T12:00:00Z",
            &[
                "2026-03-28T02:00:00Z",
                "2026-03-29T01:00:00Z",
                "2026-03-30T01:00:00Z",
            ],
        );
        fires("@daily Asia/Tokyo", day, &["2026-01-15T15:00:00Z"]);
        fires(
            "30 9 * * MON-FRI",
            day,
            &["2026-01-16T09:30:00Z", "2026-01-19T09:30:00Z"],
        );
        fires(
            "0 0 L * *",
            day,
            &["2026-01-31T00:00:00Z", "2026-02-28T00:00:00Z"],
        );
        fires("0 0 29 FEB *", day, &["2028-02-29T00:00:00Z"]);
    }

    #[test]
    fn cj_13_a_skipped_hour_moves_times_of_day_and_drops_the_others() {
        // In Berlin the clock goes from 2:00 to 3:00, at 1:00 UTC.
        let night = "2026-03-28T23:00:00Z";
        fires(
            "30 2 * * * Europe/Berlin",
            night,
            &["2026-03-29T01:00:00Z", "2026-03-30T00:30:00Z"],
        );
        fires(
            "30 1-3 * * * Europe/Berlin",
            night,
            &[
                "2026-03-29T00:30:00Z",
                "2026-03-29T01:00:00Z",
                "2026-03-29T01:30:00Z",
            ],
        );
        fires(
            "*/30 * * * * Europe/Berlin",
            "2026-03-29T00:00:00Z",
            &[
                "2026-03-29T00:30:00Z",
                "2026-03-29T01:00:00Z",
                "2026-03-29T01:30:00Z",
            ],
        );
        fires(
            "*/30 2 * * * Europe/Berlin",
            night,
            &["2026-03-30T00:00:00Z", "2026-03-30T00:30:00Z"],
        );
    }

    #[test]
    fn cj_13_a_doubled_hour_has_times_of_day_once_and_the_others_twice() {
        // In Berlin the clock goes from 3:00 back to 2:00, at 1:00 UTC.
        let night = "2026-10-24T23:00:00Z";
        fires(
            "30 2 * * * Europe/Berlin",
            night,
            &["2026-10-25T00:30:00Z", "2026-10-26T01:30:00Z"],
        );
        fires(
            "0 * * * * Europe/Berlin",
            night,
            &[
                "2026-10-25T00:00:00Z",
                "2026-10-25T01:00:00Z",
                "2026-10-25T02:00:00Z",
            ],
        );
    }

    #[test]
    #[ignore = "slow"]
    fn cj_13_missed_boundaries_are_those_that_would_have_fired() {
        let (from, to) = (at("2026-01-01T00:00:00Z"), at("2027-01-01T00:00:00Z"));
        for pattern in [
            "30 2 * * *",
            "15,45 1-3 * * SUN",
            "*/20 * * 3,4,9,10 SUN",
            "0 0 * * *",
            "59 23 L * *",
        ] {
            for zone in [
                "UTC",
                "Europe/Berlin",
                "America/Santiago",
                "Australia/Lord_Howe",
                "Asia/Kathmandu",
            ] {
                let spec = spec(&format!("{pattern} {zone}"));
                let all = forward(&spec, from, to);
                // The downtime ends at each boundary in turn.
                for (index, now) in all.iter().enumerate() {
                    let newest = &all[(index + 1).saturating_sub(clamp_limit(MAX_REPLAYED))..=index];
                    let caught_up = spec.catch_up(all[0], *now);
                    assert_eq!(caught_up.fire, newest, "{spec} at {now}");
                    assert_eq!(
                        Some(&caught_up.next),
                        all.get(index + 1).or(Some(&spec.first(*now)))
                    );
                }
            }
        }
    }

    #[test]
    fn cj_13_a_stored_boundary_fires_though_the_zone_has_other_rules_now() {
        let spec = spec("0 3 * * * Europe/Berlin");
        let (stored, now) = (at("2026-01-15T01:00:00Z"), at("2026-01-16T12:00:00Z"));
        let fire = [stored, at("2026-01-15T02:00:00Z"), at("2026-01-16T02:00:00Z")];
        assert_eq!(spec.catch_up(stored, now).fire, fire);
    }

    #[test]
    fn cj_13_spellings_of_one_expression_have_one_text() {
        for (text, stored) in [
            ("@daily", "0 0 * * *"),
            ("0  0 * * * utc", "0 0 * * *"),
            ("@hourly europe/berlin", "0 * * * * Europe/Berlin"),
            ("0 9 * JAN mon-fri", "0 9 * 1 1-5"),
        ] {
            assert_eq!(spec(text).to_string(), stored);
            assert_eq!(spec(stored), spec(text));
        }
    }

    #[test]
    fn cj_13_an_invalid_expression_names_its_mistake() {
        for (text, mistake) in [
            ("60 * * * *", "a minute, from 0 to 59"),
            ("0 25 * * *", "an hour, from 0 to 23"),
            ("0 3 0 * *", "a day of the month"),
            ("0 3 * FOO *", "a month, from 1 to 12"),
            ("0 3 * * 8", "a day of the week"),
            ("0 0 3 * * *", "without seconds"),
            ("*/30 * * * * ? UTC", "without seconds"),
            ("0 0 3 * * MON-FRI", "without seconds"),
            ("0 3 * * * Europe/Atlantis", "a known time zone"),
            ("@daily 3", "a known time zone"),
            ("0 3 30 2 *", "no date matches it"),
            ("0 3 * *", "a cron expression such as"),
            ("@reboot", "a cron expression such as"),
            ("0 0 3 * * * *", "without seconds or years"),
            ("", "a cron expression such as"),
        ] {
            match text.parse::<Spec>() {
                Err(Error::InvalidSpec { reason, .. }) => {
                    assert!(reason.contains(mistake), "{text}: {reason}");
                }
                other => panic!("{text}: {other:?}"),
            }
        }
    }

    #[test]
    fn cj_13_no_time_is_too_far() {
        let spec = spec("0 3 * * * Europe/Berlin");
        assert_eq!(spec.first(i64::MAX), i64::MAX);
        assert!(spec.first(i64::MIN) < at("0001-01-03T00:00:00Z"));
        let wide = spec.catch_up(i64::MIN, i64::MAX);
        assert_eq!((wide.fire.len(), wide.next), (64, i64::MAX));
        assert_eq!(spec.catch_up(i64::MIN, i64::MIN).fire, [i64::MIN]);
    }
}
