//! Specifications of schedules: their grammar, and the boundaries that fire (CD-01, CD-03, CJ-13).
//!
//! The boundary `i64::MAX` means that the schedule is never due again.

use std::{fmt, str::FromStr};

use esker_db_api::parse_duration;

use super::cron::Cron;
use crate::{Error, Result, queues::options::clamp_limit};

/// The maximum number of missed boundaries that a schedule fires after downtime.
pub const MAX_REPLAYED: i64 = 64;

/// The specification of a schedule's boundaries (CD-01). Engines store it as text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Spec(Recurrence);

#[derive(Debug, Clone, PartialEq, Eq)]
enum Recurrence {
    /// Seconds from one boundary to the next.
    Every(i64),
    Cron(Box<Cron>),
}

/// The result of catching up with the boundaries that have passed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CatchUp {
    /// The boundaries to fire, oldest first. If more than 64 have passed, the newest 64.
    pub fire: Vec<i64>,
    /// The first boundary after now. An interval continues from the earlier boundaries, and not from now.
    pub next: i64,
}

impl Spec {
    /// A schedule that fires every `seconds` seconds. Returns [`Error::InvalidSpec`] unless that is positive.
    pub fn every(seconds: i64) -> Result<Self> {
        if seconds <= 0 {
            return Err(invalid(&format!("@every {seconds}s"), NOT_POSITIVE));
        }
        Ok(Self(Recurrence::Every(seconds)))
    }

    /// Returns the first boundary of a schedule added at `now`: one interval later, or the next time that matches
    /// the cron expression.
    pub fn first(&self, now: i64) -> i64 {
        match &self.0 {
            Recurrence::Every(seconds) => now.saturating_add(*seconds),
            Recurrence::Cron(cron) => cron.after(now),
        }
    }

    /// Returns the boundaries that fire at `now`, given that `next` is the first one that has not fired.
    pub fn catch_up(&self, next: i64, now: i64) -> CatchUp {
        if next > now || next == i64::MAX {
            return CatchUp {
                fire: Vec::new(),
                next,
            };
        }
        match &self.0 {
            Recurrence::Every(seconds) => on_grid(*seconds, next, now),
            Recurrence::Cron(cron) => {
                // `next` fires even if the rules of the time zone have changed since it was stored.
                let passed = cron.back_from(now).take_while(|boundary| *boundary > next);
                let newest = passed.chain([next]).take(clamp_limit(MAX_REPLAYED));
                let mut fire: Vec<i64> = newest.collect();
                fire.reverse();
                CatchUp {
                    fire,
                    next: cron.after(now),
                }
            }
        }
    }
}

/// The boundaries from `next` to `now`, and the one after, `every` seconds apart.
fn on_grid(every: i64, next: i64, now: i64) -> CatchUp {
    // An `i128` holds the difference of any two times.
    let every = i128::from(every);
    let first = i128::from(next);
    // Boundary `n` is at `first + n * every`. `oldest` and `newest` are such indexes, at most `MAX_REPLAYED` in all.
    let newest = (i128::from(now) - first) / every;
    let oldest = (newest + 1 - i128::from(MAX_REPLAYED)).max(0);
    let boundary = |n: i128| i64::try_from(first + n * every).unwrap_or(i64::MAX);
    CatchUp {
        fire: (oldest..=newest).map(boundary).collect(),
        next: boundary(newest + 1),
    }
}

const NOT_POSITIVE: &str = "the interval must be positive";

fn invalid(spec: &str, reason: &'static str) -> Error {
    Error::InvalidSpec {
        spec: spec.chars().take(100).collect(),
        reason,
    }
}

/// Parses `@every` with a positive duration of whole seconds, such as `@every 5m` or `@every 1h30m`, or a cron expression.
impl FromStr for Spec {
    type Err = Error;

    fn from_str(spec: &str) -> Result<Self> {
        let kind = match spec.strip_prefix("@every ") {
            Some(interval) => seconds(interval).map(Recurrence::Every),
            None => Cron::parse(spec).map(|cron| Recurrence::Cron(Box::new(cron))),
        };
        kind.map(Self).map_err(|reason| invalid(spec, reason))
    }
}

/// The seconds of an interval, or the rule that it breaks.
fn seconds(interval: &str) -> Result<i64, &'static str> {
    let interval = parse_duration(interval, "s")?;
    if interval.subsec_nanos() > 0 {
        return Err("the interval must be a whole number of seconds");
    }
    let seconds = i64::try_from(interval.as_secs()).map_err(|_| "the interval is too long")?;
    if seconds == 0 {
        return Err(NOT_POSITIVE);
    }
    Ok(seconds)
}

/// Different spellings of the same specification give the same text: an interval has the largest unit that divides it, and a
/// cron expression has numbers. [`FromStr`] parses the result.
impl fmt::Display for Spec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let every = match &self.0 {
            Recurrence::Every(seconds) => seconds,
            Recurrence::Cron(cron) => return cron.fmt(f),
        };
        let units = [(86_400, 'd'), (3600, 'h'), (60, 'm'), (1, 's')];
        let (unit, letter) = units
            .into_iter()
            .find(|(unit, _)| every % unit == 0)
            .expect("every number is a multiple of one");
        write!(f, "@every {}{letter}", every / unit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cd_01_an_interval_is_a_positive_duration_of_whole_seconds() {
        for (spec, seconds) in [
            ("@every 1s", 1),
            ("@every 90s", 90),
            ("@every 5m", 300),
            ("@every 36h", 129_600),
            ("@every 007d", 604_800),
            ("@every 5min", 300),
            ("@every 1h30m", 5400),
            ("@every 1w", 604_800),
            ("@every 1", 1),
            ("@every 2000ms", 2),
        ] {
            assert_eq!(
                spec.parse::<Spec>().unwrap(),
                Spec::every(seconds).unwrap(),
                "{spec}"
            );
        }
        for spec in [
            "",
            "@every",
            "@every ",
            "@every s",
            "@every 0s",
            "@every 00h",
            "@every -1s",
            "@every +1s",
            "@every 1S",
            " @every 1s",
            "@every5s",
            "every 1s",
            "@every 1ms",
            "@every 1.5s",
            "@every ١s",
            "@every 9223372036854775807d",
            "@every 99999999999999999999s",
            "@every 1é",
        ] {
            assert!(
                matches!(spec.parse::<Spec>(), Err(Error::InvalidSpec { .. })),
                "{spec:?}"
            );
        }
    }

    #[test]
    fn cd_01_a_formatted_specification_can_be_parsed() {
        for (seconds, text) in [
            (1, "@every 1s"),
            (90, "@every 90s"),
            (120, "@every 2m"),
            (7200, "@every 2h"),
            (172_800, "@every 2d"),
        ] {
            let spec = Spec::every(seconds).unwrap();
            assert_eq!(spec.to_string(), text);
            assert_eq!(text.parse::<Spec>().unwrap(), spec);
        }
        assert!(Spec::every(0).is_err());
    }

    #[test]
    fn cd_03_missed_boundaries_fire_oldest_first_and_the_grid_stays() {
        let spec = Spec::every(10).unwrap();
        assert_eq!(spec.first(100), 110);
        for (next, now, fire, then) in [
            (110, 109, vec![], 110),
            (110, 110, vec![110], 120),
            (110, 135, vec![110, 120, 130], 140),
        ] {
            assert_eq!(
                spec.catch_up(next, now),
                CatchUp { fire, next: then },
                "{next} at {now}"
            );
        }
    }

    #[test]
    fn cd_03_the_newest_64_are_replayed_after_downtime() {
        let spec = Spec::every(10).unwrap();
        let all = spec.catch_up(110, 110 + 63 * 10);
        assert_eq!((all.fire.len(), all.fire[0], all.next), (64, 110, 110 + 640));
        let long = spec.catch_up(110, 110 + 1000 * 10 + 3);
        assert_eq!(long.fire.len(), 64);
        assert_eq!(
            (long.fire[0], long.fire[63], long.next),
            (110 + 937 * 10, 110 + 10_000, 110 + 10_010)
        );
    }

    #[test]
    fn cd_03_no_time_is_too_far() {
        let spec = Spec::every(i64::MAX).unwrap();
        assert_eq!(spec.first(100), i64::MAX);
        assert!(spec.catch_up(i64::MAX, i64::MAX).fire.is_empty());
        let spec = Spec::every(1).unwrap();
        let wide = spec.catch_up(i64::MIN, i64::MAX);
        assert_eq!((wide.fire.len(), wide.next), (64, i64::MAX));
    }
}
