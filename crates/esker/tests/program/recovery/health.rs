//! One report for the console, `doctor` and the metrics (RELAY-107).

use std::collections::BTreeSet;

use serde_json::Value;

use super::{folder, health, notes, offer, sql};
use crate::support::{Client, Relay, until};

#[tokio::test]
async fn relay_107_the_console_the_doctor_and_the_metrics_show_the_same_troubles() {
    let unused = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let folder = folder(&format!(
        "search.enabled = false\nlog.level = 'error'\nsqlite.max_bytes = '1MB'\n[[hook]]\nname = 'h'\nexec = 'false'\nattempts = 1\n\
         filter = {{ until = 1700000000 }}\n[[mirror]]\nurl = 'ws://{}'",
        unused.local_addr().unwrap()
    ));
    std::thread::spawn(move || unused.incoming().for_each(drop));
    let relay = Relay::start(&folder, &[]);
    let cookie = relay.sign_in(&folder, &[]);
    let overview = || relay.request(&format!("GET /admin HTTP/1.1\r\nCookie: {cookie}"), "");
    until(async || health(&relay, "leader")["status"] == "ok").await;
    for check in ["writes", "clock", "damage", "hooks", "services"] {
        assert!(
            relay.has_metric(&format!("esker_health{{check=\"{check}\"}} 0"))
                && !overview().contains(&format!("<b>{check}: ")),
            "{check}"
        );
    }
    assert_eq!(health(&relay, "backup")["status"], "skipped");

    offer(&relay, &notes("hooked", 1)).await;
    until(async || relay.has_metric("esker_hook_dead_jobs 1")).await;
    let mut client = Client::connect(&relay).await;
    for event in &notes(&"x".repeat(4000), 400)[1..] {
        let _ = client.offer(event).await;
    }
    sql(
        &folder.path("esker.db"),
        r#"REPLACE INTO esker_event_reader_states VALUES ('relay.timeline', CAST('{"now":4000000000,"skips":[]}' AS BLOB))"#,
    );
    for (check, status, level) in [
        ("writes", "problem", 2),
        ("hooks", "warning", 1),
        ("mirrors", "warning", 1),
        ("clock", "warning", 1),
    ] {
        until(async || {
            let doctor: Value = serde_json::from_str(
                &folder
                    .run(&[
                        "doctor",
                        "--json",
                        "--set",
                        &format!("listen={}", relay.address()),
                    ])
                    .stdout,
            )
            .unwrap();
            doctor["checks"]
                .as_array()
                .unwrap()
                .iter()
                .any(|found| found["check"] == check && found["status"] == status)
                && relay.has_metric(&format!("esker_health{{check=\"{check}\"}} {level}"))
                && overview().contains(&format!("<b>{check}: "))
        })
        .await;
    }
    let outside = |path: &str| {
        relay.request(
            &format!("GET {path} HTTP/1.1\r\nX-Forwarded-For: 203.0.113.7"),
            "",
        )
    };
    assert!(outside("/admin/health").contains(" 403 "));
    assert!(outside("/metrics").contains(" 403 "));
}

#[tokio::test]
async fn relay_107_each_metric_has_its_help_and_the_alerts_name_only_metrics_that_exist() {
    let folder = folder("backup.enabled = true\n[[hook]]\nname = 'h'\nqueue = 'q'");
    let relay = Relay::start(&folder, &[]);
    let answer = relay.request("GET /metrics HTTP/1.1", "");
    let metrics = answer.split_once("\r\n\r\n").unwrap().1;
    let named = |prefix: &str| -> BTreeSet<&str> {
        metrics
            .lines()
            .filter_map(|line| line.strip_prefix(prefix)?.split(' ').next())
            .collect()
    };
    assert_eq!(named("# HELP "), named("# TYPE "));
    let samples = metrics
        .lines()
        .filter(|line| !line.starts_with('#'))
        .filter_map(|line| line.split([' ', '{']).next());
    // The dashboard's tests check the group for jobs.
    let (alerts, _) = include_str!("../../../../../packaging/alerts.yml")
        .split_once("name: esker-jobs")
        .unwrap();
    let alerts = alerts.split(|letter: char| !letter.is_alphanumeric() && letter != '_');
    for name in samples.chain(alerts.filter(|word| word.starts_with("esker_"))) {
        assert!(named("# HELP ").contains(name), "{name}");
    }
}
