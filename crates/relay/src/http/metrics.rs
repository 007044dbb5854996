//! `/metrics`: the counters in the text format of Prometheus (RELAY-24).

use std::{fmt::Display, sync::Arc};

use axum::{
    extract::{Extension, State},
    response::Response,
};
use esker_db_api::Counter;
use esker_support::prometheus::MetricFamily;
use hyper::StatusCode;

use super::{
    health,
    response::plain,
    site::{Peer, Site},
};
use crate::{
    counters::{Counters, Refusal},
    finding::{Finding, Level},
};

/// Serves the metrics, but only to the relay's own network: they show when private messages arrive.
pub(super) async fn page(State(site): State<Arc<Site>>, Extension(peer): Extension<Peer>) -> Response {
    if peer.is_encrypted {
        return plain(
            StatusCode::NOT_FOUND,
            "the metrics are served only on the relay's plain port\n",
        );
    }
    if !peer.is_inside {
        return plain(
            StatusCode::FORBIDDEN,
            "this relay serves its metrics only to its own network, and not through a proxy\n",
        );
    }

    let relay = &site.relay;
    let findings = health::report(&site).await;
    let mut text = String::new();
    let overflows = &relay.dispatcher.counters().overflows;
    write(
        &mut text,
        &site.node.counters,
        &relay.slow_queries.count,
        overflows,
    );

    let is_leader = u8::from(site.services.leadership.is_leading());
    MetricFamily::new(&mut text, "esker_leader", "1 if this node is the leader.").sample(&[], is_leader);
    levels(&mut text, &findings);

    for panel in &site.features.panels {
        panel.metrics(&mut text);
    }
    if let Some(interceptor) = &site.features.interceptor {
        interceptor.metrics(&mut text);
    }
    plain(StatusCode::OK, text)
}

/// Writes the counters. Those that the relay strfry has too use its names, so that existing dashboards keep working.
/// `overflows` counts the clients that were disconnected for reading too slowly.
fn write(text: &mut String, counters: &Counters, slow_queries: &Counter, overflows: &Counter) {
    let reasons = Refusal::ALL.map(|reason| (reason.name(), counters.refused(reason).get()));
    let received = MetricFamily::new(text, "nostr_client_messages_total", "Messages from clients.");
    by_label(received, "verb", &counters.received.get());
    let sent = MetricFamily::new(text, "nostr_relay_messages_total", "Messages to clients.");
    by_label(sent, "verb", &counters.sent.get());
    let accepted = MetricFamily::new(text, "nostr_events_total", "Accepted events.");
    by_label(accepted, "kind", &counters.by_kind.get());
    let refused = MetricFamily::new(text, "esker_events_refused_total", "Refused events.");
    by_label(refused, "reason", &reasons);
    singles(text, counters, slow_queries, overflows);
}

/// Writes the counters that have no label.
#[rustfmt::skip]
fn singles(text: &mut String, counters: &Counters, slow_queries: &Counter, overflows: &Counter) {
    for (name, counter, help) in [
        ("connections_open", &counters.connections_open, "Open connections, both HTTP and WebSocket."),
        ("sessions_open", &counters.sessions_open, "Open WebSocket connections."),
        ("subscriptions_open", &counters.subscriptions_open, "Open subscriptions."),
        ("connections_total", &counters.connections, "Accepted connections."),
        ("connections_refused_in_all_total", &counters.connections_over_total, "Connections refused at the limit for all clients."),
        ("connections_refused_per_ip_total", &counters.connections_over_ip, "Connections refused at the limit for one address."),
        ("events_duplicate_total", &counters.events_duplicate, "Events that were already stored."),
        ("events_replaced_total", &counters.events_replaced, "Events of which a newer version was stored."),
        ("events_failed_total", &counters.events_failed, "Events that the store failed to insert."),
        ("events_expired_total", &counters.expired, "Events removed because they had expired."),
        ("queries_failed_total", &counters.queries_failed, "Queries that failed in the store."),
        ("queries_slow_total", slow_queries, "Slow queries."),
        ("clients_disconnected_stalled_total", &counters.stalled, "Clients that stopped reading."),
        ("clients_disconnected_overflow_total", overflows, "Clients that read too slowly."),
        ("clients_disconnected_idle_total", &counters.idle, "Clients that were idle for too long."),
        ("clients_disconnected_violation_total", &counters.violations, "Clients that violated the protocol."),
        ("clients_disconnected_memory_total", &counters.over_memory, "Clients that held the most memory when the budget was exceeded."),
        ("clients_disconnected_store_total", &counters.cut_off, "Clients of a relay that could not reach its store."),
    ] {
        MetricFamily::new(text, &format!("esker_{name}"), help).sample(&[], counter.get());
    }
}

/// Writes the level of each health check. Some checks also have a gauge, such as the number of dead jobs.
fn levels(text: &mut String, findings: &[Finding]) {
    let help = "The result of a check: 0 is fine, 1 a warning, 2 a problem.";
    let mut health = MetricFamily::new(text, "esker_health", help);
    for Finding { check, status, .. } in findings {
        let level = match status {
            Level::Ok => 0,
            Level::Warning => 1,
            Level::Problem => 2,
            Level::Skipped => continue,
        };
        health.sample(&[("check", &check.replace(' ', "_"))], level);
    }

    let gauges = findings.iter().filter_map(|finding| finding.gauge);
    for (name, help, value) in gauges {
        MetricFamily::new(text, name, help).sample(&[], value);
    }
}

/// Writes counters of one meaning, told apart by a label.
fn by_label(mut family: MetricFamily<'_>, label: &str, counts: &[(impl Display, u64)]) {
    for (value, count) in counts {
        family.sample(&[(label, &value.to_string())], count);
    }
}

#[cfg(test)]
mod tests {
    use super::{Counter, Counters, write};

    #[test]
    fn relay_24_the_dashboard_shows_metrics_that_exist() {
        let mut text = String::new();
        write(
            &mut text,
            &Counters::default(),
            &Counter::default(),
            &Counter::default(),
        );
        let dashboard = include_str!("../../../../packaging/grafana.json");
        let words = dashboard.split(|character: char| !character.is_ascii_alphanumeric() && character != '_');
        let shown: Vec<_> = words
            .filter(|word| word.starts_with("esker_") || word.starts_with("nostr_"))
            .collect();
        assert!(shown.len() > 10);
        for name in shown {
            assert!(text.contains(&format!("# TYPE {name} ")), "{name}");
        }
    }
}
