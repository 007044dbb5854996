//! `/metrics`: the counters in the text format of Prometheus (RELAY-24).

use std::{
    fmt::{self, Display, Write},
    sync::Arc,
};

use axum::{
    extract::{Extension, State},
    response::Response,
};
use esker_db_api::Counter;
use hyper::StatusCode;

use super::{
    response::plain,
    site::{Peer, Site},
};
use crate::counters::{Counters, Refusal};

pub(super) async fn page(State(site): State<Arc<Site>>, Extension(peer): Extension<Peer>) -> Response {
    if site.node.settings().limits_readers() && !peer.is_inside {
        return plain(
            StatusCode::FORBIDDEN,
            "this relay serves its metrics only to its own network\n",
        );
    }
    let relay = &site.relay;
    let mut text = String::new();
    let overflows = &relay.dispatcher.counters().overflows;
    write(
        &mut text,
        &site.node.counters,
        &relay.slow_queries.count,
        overflows,
    )
    .and_then(|()| {
        site.surface
            .panels
            .iter()
            .try_for_each(|panel| panel.metrics(&mut text, peer.is_inside))
    })
    .expect("a string takes any text");
    plain(StatusCode::OK, text)
}

/// Metrics that strfry has too have its names, so that dashboards go on working.
fn write(text: &mut String, counters: &Counters, slow_queries: &Counter, overflows: &Counter) -> fmt::Result {
    let (received, sent) = (counters.received.get(), counters.sent.get());
    let reasons = Refusal::ALL.map(|reason| (reason.name(), counters.refused(reason).get()));
    family(
        text,
        "nostr_client_messages_total",
        "Messages from clients.",
        "verb",
        &received,
    )?;
    family(
        text,
        "nostr_relay_messages_total",
        "Messages to clients.",
        "verb",
        &sent,
    )?;
    family(
        text,
        "nostr_events_total",
        "Accepted events.",
        "kind",
        &counters.by_kind.get(),
    )?;
    family(
        text,
        "esker_events_refused_total",
        "Refused events.",
        "reason",
        &reasons,
    )?;
    for (name, counter) in [
        ("connections_open", &counters.connections_open),
        ("sessions_open", &counters.sessions_open),
        ("subscriptions_open", &counters.subscriptions_open),
    ] {
        single(text, name, "gauge", counter)?;
    }
    for (name, counter) in [
        ("connections_total", &counters.connections),
        (
            "connections_refused_in_all_total",
            &counters.connections_over_total,
        ),
        ("connections_refused_per_ip_total", &counters.connections_over_ip),
        ("events_duplicate_total", &counters.events_duplicate),
        ("events_replaced_total", &counters.events_replaced),
        ("events_failed_total", &counters.events_failed),
        ("events_expired_total", &counters.expired),
        ("queries_failed_total", &counters.queries_failed),
        ("queries_slow_total", slow_queries),
        ("clients_disconnected_stalled_total", &counters.stalled),
        ("clients_disconnected_overflow_total", overflows),
        ("clients_disconnected_idle_total", &counters.idle),
        ("clients_disconnected_violation_total", &counters.violations),
        ("clients_disconnected_memory_total", &counters.over_memory),
    ] {
        single(text, name, "counter", counter)?;
    }
    Ok(())
}

fn single(text: &mut String, name: &str, kind: &str, counter: &Counter) -> fmt::Result {
    writeln!(text, "# TYPE esker_{name} {kind}\nesker_{name} {}", counter.get())
}

/// Counters of one meaning, told apart by a label.
fn family(
    text: &mut String,
    name: &str,
    help: &str,
    label: &str,
    counts: &[(impl Display, u64)],
) -> fmt::Result {
    writeln!(text, "# HELP {name} {help}\n# TYPE {name} counter")?;
    for (value, count) in counts {
        writeln!(text, "{name}{{{label}=\"{value}\"}} {count}")?;
    }
    Ok(())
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
        )
        .unwrap();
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
