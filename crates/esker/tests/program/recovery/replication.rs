//! Standbys that commits wait for, and replicas that are promoted (DB-27, STORE-K11).

use std::process::Command;

use esker_testing::postgres::Server;
use serde_json::{Value, json};

use super::{ask, folder, health, notes, offer};
use crate::support::{Client, Relay, RunningProgram, lines, until, wait_for_line};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn db_27_a_repetition_is_not_acknowledged_before_the_standby_has_the_first() {
    let primary = Server::start();
    let standby = primary.standby();
    let folder = folder(&format!("store = '{}'\nsearch.enabled = false", primary.admin()));
    let (relay, events) = (Relay::start(&folder, &[]), notes("waiting", 2));
    let enqueue = ["queue", "enqueue", "mail", "{}", "--unique", "k"];
    folder.ok(&["queue", "enqueue", "mail", "{}"]);
    offer(&relay, &events[..1]).await;
    standby.stop("fast");
    primary.ask("ALTER SYSTEM SET synchronous_standby_names = '*'");
    primary.ask("SELECT pg_reload_conf()");
    until(async || primary.ask("SHOW synchronous_standby_names") == "*").await;
    // The checkpointer tells the other processes whether commits wait.
    primary.ask("CHECKPOINT");

    // Cancelling the wait has the effect of a time-out, and takes no 40 seconds.
    let end_waits = "DO $$ BEGIN LOOP PERFORM pg_stat_clear_snapshot(), pg_sleep(0.05); \
        PERFORM pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'; END LOOP; END $$";
    let _ending = RunningProgram(
        Command::new("psql")
            .args(["-Xc", end_waits, &primary.admin()])
            .spawn()
            .unwrap(),
    );

    let mut client = Client::connect(&relay).await;
    assert!(client.offer(&events[1]).await.is_err());
    until(async || primary.ask("SELECT count(*) FROM esker.events") == "2").await;
    assert!(client.offer(&events[1]).await.is_err());
    assert_eq!(health(&relay, "writes")["status"], "problem");
    assert_eq!(folder.pipe(&["import", "-"], &lines(&events[1..])).code, Some(1));
    assert_eq!(
        [folder.run(&enqueue).code, folder.run(&enqueue).code],
        [Some(1); 2]
    );

    standby.start_again();
    primary.ask("SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE query LIKE 'DO %'");
    let mut client = Client::connect(&relay).await;
    until(async || client.offer(&events[1]).await.is_ok()).await;
    folder.ok(&enqueue);
    standby.catch_up_with(&primary);
    assert_eq!(standby.ask("SELECT count(*) FROM esker.events"), "2");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL; slow"]
async fn store_k11_a_replica_that_is_promoted_beside_its_primary_is_left_out() {
    let primary = Server::start();
    let folder = folder(&format!("store = '{}'\nsearch.enabled = false", primary.admin()));
    assert!(Relay::start(&folder, &[]).stop().success());
    let replica = primary.standby();
    let mut relay = Relay::start(
        &folder,
        &["--set", &format!("postgres.read_urls={}", replica.admin())],
    );
    wait_for_line(&mut relay.stderr, "a read replica is in use");
    replica.promote();
    assert_eq!(
        folder
            .pipe(
                &["import", "-", "--store", &replica.admin()],
                &lines(&notes("elsewhere", 1))
            )
            .code,
        Some(0)
    );
    offer(&relay, &notes("new", 10)).await;
    let found = ask(
        &mut Client::connect(&relay).await,
        json!({ "until": 1_800_000_000 }),
    )
    .await;
    assert!(
        found.len() == 10 && found.iter().all(|event| event["content"] == "new"),
        "{found:?}"
    );
    wait_for_line(&mut relay.stderr, "not a physical standby");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn relay_210_health_checks_and_doctor_fail_while_commits_wait_for_a_standby() {
    let primary = Server::start();
    let standby = primary.standby();
    let store = format!("{}?silence_timeout=1s", primary.admin());
    let folder = folder(&format!("store = '{store}'\nsearch.enabled = false"));
    let mut relay = Relay::start(&folder, &[]);
    let answers = |relay: &Relay, status: &str| {
        let has_status = |path| {
            relay
                .request(&format!("GET {path} HTTP/1.1\r\nConnection: close"), "")
                .starts_with(status)
        };
        has_status("/healthz") && has_status("/readyz")
    };
    let fail_over = || {
        let report: Value = serde_json::from_str(&folder.run(&["doctor", "--json"]).stdout).unwrap();
        let mut checks = report["checks"].as_array().unwrap().iter();
        checks.find(|check| check["check"] == "fail-over").unwrap()["status"].clone()
    };

    offer(&relay, &notes("first", 1)).await;
    primary.ask("ALTER SYSTEM SET synchronous_standby_names = '*'");
    primary.ask("SELECT pg_reload_conf()");
    until(async || primary.ask("SELECT sync_state FROM pg_stat_replication") == "sync").await;
    assert_eq!(fail_over(), "ok");

    standby.stop("fast");
    until(async || answers(&relay, "HTTP/1.1 503")).await;
    relay.wait_for_log("no synchronous standby has confirmed a commit within 1s");
    assert_eq!(fail_over(), "problem");

    standby.start_again();
    until(async || answers(&relay, "HTTP/1.1 200")).await;
}
