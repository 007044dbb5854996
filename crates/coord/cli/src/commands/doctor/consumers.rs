//! The check of the streams' consumers in `esker doctor` (CI-23).

use esker_coord::inspection::LockInspection;
use esker_coord_runtime::{ConsumerStatus, FIRST_CONSUMER_VERSION, MAX_LISTED_CONSUMERS};

use super::{Check, Finding, LONG_WAIT_S};
use crate::{
    format::{counted, duration},
    output::printable,
};

const CONSUMERS: Check = Check("consumers");

/// The most consumers that get a warning of their own.
const MAX_WARNINGS: usize = 10;

/// The most characters of a handler's error in a warning.
const MAX_ERROR_CHARS: usize = 200;

/// Warns of the consumers that fail or are far behind. A store without consumers has no finding.
///
/// `slowest` has up to `MAX_LISTED_CONSUMERS` consumers, beginning with those that need attention most. `locks` are the
/// locks that are held in the store.
pub(super) fn check(slowest: &[ConsumerStatus], locks: &[LockInspection]) -> Vec<Finding> {
    let mut findings: Vec<_> = slowest
        .iter()
        .filter_map(|consumer| warning(consumer, locks))
        .collect();
    if findings.len() > MAX_WARNINGS {
        findings.truncate(MAX_WARNINGS);
        let more = CONSUMERS.warning("more consumers are failing or behind");
        findings.push(more.remedy("`esker stream list` shows the largest lag of each stream"));
    }

    if findings.is_empty() && !slowest.is_empty() {
        let mut consumers = counted(slowest.len() as u64, "consumer");
        if slowest.len() == MAX_LISTED_CONSUMERS as usize {
            consumers.insert_str(0, "at least ");
        }
        findings.push(CONSUMERS.ok(format!("{consumers}, without failures or overdue events")));
    }
    findings
}

/// Returns a warning if the consumer is paused or failing, or is at least `LONG_WAIT_S` seconds behind.
fn warning(consumer: &ConsumerStatus, locks: &[LockInspection]) -> Option<Finding> {
    let lag = format!(
        "`{}` of `{}` is {} and {} behind",
        printable(&consumer.name),
        printable(&consumer.stream),
        counted(consumer.unread.unsigned_abs(), "event"),
        duration(consumer.lag_s)
    );
    let names = format!(
        "{} {}",
        shell_argument(&consumer.stream, "STREAM"),
        shell_argument(&consumer.name, "CONSUMER")
    );

    if consumer.is_paused {
        let remedy = format!("run `esker stream resume {names}`");
        return Some(CONSUMERS.warning(format!("{lag}, and is paused")).remedy(remedy));
    }

    if let Some(failure) = &consumer.failure {
        // A stack trace may follow the first line.
        let headline = failure.error.lines().next().unwrap_or_default();
        let error: String = headline.chars().take(MAX_ERROR_CHARS).collect();

        let first = failure.first_offset;
        let last = failure.last_offset;
        let (events, remedy) = if consumer.missed > 0 && first == consumer.offset + consumer.missed {
            let remedy = format!("to go on without them, run `esker stream skip {names} {first}`");
            ("deleted events".to_owned(), remedy)
        } else if first == last {
            let remedy = format!("fix its handler, or run `esker stream skip {names} {first}`");
            (format!("event {first}"), remedy)
        } else {
            let remedy = "its worker retries them one at a time, which shows the event that fails";
            (format!("events {first} to {last}"), remedy.to_owned())
        };
        return Some(
            CONSUMERS
                .warning(format!("{lag}, and fails at {events}: {}", printable(&error)))
                .remedy(remedy),
        );
    }

    // A worker holds the consumer's lock while it runs the consumer.
    let lock = consumer.lock_name();
    let remedy = if locks.iter().any(|held| held.name == lock.as_str()) {
        "a worker runs it; unless it is being rebuilt, its handler is too slow".to_owned()
    } else if consumer.version > FIRST_CONSUMER_VERSION {
        format!(
            "no worker of version {} runs it; start one, or run `esker stream set-version {names} VERSION`",
            consumer.version
        )
    } else {
        format!("no worker runs it; start it, or remove it with `esker stream delete-consumer {names}`")
    };
    (consumer.lag_s >= LONG_WAIT_S).then(|| CONSUMERS.warning(lag).remedy(remedy))
}

/// Returns the name if it can be pasted into any shell, and otherwise the placeholder.
fn shell_argument<'a>(name: &'a str, placeholder: &'a str) -> &'a str {
    let is_plain = name
        .chars()
        .all(|letter| letter.is_ascii_alphanumeric() || "-_.:/".contains(letter));
    if is_plain && !name.starts_with('-') {
        name
    } else {
        placeholder
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn behind(lag_s: i64) -> ConsumerStatus {
        ConsumerStatus {
            stream: "orders".into(),
            name: "billing".into(),
            offset: 3,
            unread: 2,
            missed: 0,
            lag_s,
            version: 1,
            is_paused: false,
            failure: None,
        }
    }

    #[test]
    fn ci_23_a_pause_or_a_version_is_named_as_the_cause() {
        for (is_paused, lag_s, remedy) in [
            (true, 0, "stream resume orders billing"),
            (false, 300, "no worker of version 2"),
        ] {
            let consumer = ConsumerStatus {
                is_paused,
                version: 2,
                ..behind(lag_s)
            };
            assert!(warning(&consumer, &[]).unwrap().remedy.unwrap().contains(remedy));
        }
    }

    #[test]
    fn ci_23_a_lag_of_five_minutes_is_reported_with_its_likely_cause() {
        let remedy = |lag_s, locks: &[LockInspection]| {
            warning(&behind(lag_s), locks).map(|found| found.remedy.unwrap())
        };
        let lock = LockInspection {
            name: behind(0).lock_name().to_string(),
            ..LockInspection::default()
        };

        assert_eq!(remedy(299, &[]), None);
        assert!(remedy(300, &[]).unwrap().starts_with("no worker runs it"));
        assert!(remedy(300, &[lock]).unwrap().starts_with("a worker runs it"));
    }

    #[test]
    fn ci_23_a_failing_consumer_is_reported_however_small_its_lag_is() {
        for (last_offset, missed, remedy) in [
            (
                4,
                0,
                "fix its handler, or run `esker stream skip orders billing 4`",
            ),
            (4, 1, "without them, run `esker stream skip orders billing 4`"),
            (5, 0, "one at a time"),
        ] {
            let json = format!(
                r#"{{"stream":"","consumer":"","first_offset":4,"last_offset":{last_offset},"attempt":1,"error":"down"}}"#
            );
            let failing = ConsumerStatus {
                failure: esker_coord::ConsumerFailure::from_json(&json),
                missed,
                ..behind(0)
            };

            let finding = warning(&failing, &[]).unwrap();
            assert!(
                finding.found.contains("is 2 events and 0 s behind"),
                "{finding:?}"
            );
            assert!(finding.remedy.unwrap().contains(remedy));
        }
    }

    #[test]
    fn ci_23_a_remedy_has_only_names_that_are_safe_in_a_shell() {
        for (name, shown) in [
            ("user-7.orders", "user-7.orders"),
            ("a b", "X"),
            ("$(id)", "X"),
            ("-f", "X"),
        ] {
            assert_eq!(shell_argument(name, "X"), shown);
        }
    }

    #[test]
    fn ci_23_doctor_names_at_most_ten_consumers() {
        for (consumers, findings) in [(0, 0), (10, 10), (11, 11), (100, 11)] {
            assert_eq!(check(&vec![behind(300); consumers], &[]).len(), findings);
        }
        assert!(!check(&[behind(299)], &[])[0].needs_attention());
    }
}
