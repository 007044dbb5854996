//! The relay's log for its operator: a line for each minute in which something happened.

use std::{sync::Arc, time::Duration};

use tokio::time::sleep;

use super::{Service, ServiceError};
use crate::{
    counters::{Counters, Refusal},
    protocol::{
        Relay,
        slow_queries::{SlowQueries, SlowQuery},
    },
};

const MINUTE: Duration = Duration::from_mins(1);

pub(crate) fn service(relay: &Arc<Relay>) -> Service {
    let relay = Arc::clone(relay);
    Service::on_every_node("log summary", move |_| log_summaries(Arc::clone(&relay)))
}

/// Returns the counters that a summary compares, each with its name in the log.
///
/// `overflows` is the number of clients that were disconnected for reading too slowly.
fn figures(counters: &Counters, slow: &SlowQueries, overflows: u64) -> Vec<(String, u64)> {
    let figures = [
        ("connections", counters.connections.get()),
        (
            "turned away",
            counters.connections_over_total.get() + counters.connections_over_ip.get(),
        ),
        ("events stored", counters.events_stored.get()),
        ("ephemeral events", counters.events_ephemeral.get()),
        ("queries", counters.queries.get() + counters.counts.get()),
        ("slow queries", slow.count.get()),
        ("failed queries", counters.queries_failed.get()),
        ("failed events", counters.events_failed.get()),
        ("disconnected for not reading", counters.stalled.get()),
        ("disconnected for reading too slowly", overflows),
        ("disconnected for inactivity", counters.idle.get()),
        ("disconnected for malformed messages", counters.violations.get()),
        ("disconnected for lack of memory", counters.over_memory.get()),
    ];
    let refused = Refusal::ALL.map(|reason| {
        let name = format!("events refused ({})", reason.name());
        (name, counters.refused(reason).get())
    });

    let figures = figures.map(|(name, figure)| (name.to_owned(), figure));
    figures.into_iter().chain(refused).collect()
}

/// Describes the counters that have increased, such as `12 events stored`.
fn changes(before: &[(String, u64)], now: &[(String, u64)]) -> String {
    let pairs = before.iter().zip(now);
    let changed = pairs.filter_map(|((name, before), (_, now))| {
        let change = now - before;
        (change > 0).then(|| format!("{change} {name}"))
    });
    changed.collect::<Vec<_>>().join(", ")
}

/// Logs a summary each minute. It never returns.
async fn log_summaries(relay: Arc<Relay>) -> Result<(), ServiceError> {
    let overflows = &relay.dispatcher.counters().overflows;
    let figures = || figures(&relay.node.counters, &relay.slow_queries, overflows.get());
    let mut before = figures();
    loop {
        sleep(MINUTE).await;
        let now = figures();
        let text = changes(&before, &now);
        if !text.is_empty() {
            tracing::info!(
                open = relay.node.counters.sessions_open.get(),
                "last minute: {text}"
            );
        }

        if let Some(SlowQuery { worked, filters, .. }) = relay.slow_queries.take(relay.node.clock.now()) {
            tracing::warn!(
                milliseconds = worked.as_millis(),
                filters,
                "the slowest query of the last minute"
            );
        }

        before = now;
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use esker_nostr::Filter;

    use super::{SlowQueries, changes, figures};
    use crate::counters::{Counters, Refusal};

    #[test]
    fn relay_24_a_summary_names_what_has_changed() {
        let counters = Counters::default();
        let slow = SlowQueries::default();
        let before = figures(&counters, &slow, 0);
        assert_eq!(changes(&before, &figures(&counters, &slow, 0)), "");

        counters.events_stored.add(12);
        counters.refused(Refusal::Age).add(3);
        slow.note(Duration::from_millis(249), &[]);
        let filters = [1, 2].map(|kind| Filter::parse(format!("{{\"kinds\":[{kind}]}}").as_bytes()).unwrap());
        slow.note(Duration::from_secs(2), &filters[..1]);
        slow.note(Duration::from_secs(1), &filters[1..]);
        assert_eq!(
            changes(&before, &figures(&counters, &slow, 1)),
            "12 events stored, 2 slow queries, 1 disconnected for reading too slowly, 3 events refused (age)"
        );

        let slowest = slow.take(7).unwrap();
        assert_eq!(
            (slowest.worked, &*slowest.filters),
            (Duration::from_secs(2), r#"{"kinds":[1]}"#)
        );
        assert!(slow.take(8).is_none());
        assert_eq!(slow.past().iter().map(|query| query.at).collect::<Vec<_>>(), [7]);
    }
}
