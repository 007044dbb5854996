//! Reports of an old snapshot (CI-20). Autovacuum is off, so that only the tests begin transactions.

use esker_coord::{
    Clock, Store,
    postgres::{Options, PostgresEngine},
};
use esker_coord_runtime::{HeldSnapshot, old_snapshot};
use esker_dashboard::internal::{Metrics, show};
use esker_testing::{poll_while, postgres::connect};

use super::{Site, quoted};

const SETTINGS: &str = "-c fsync=off -c autovacuum=off -c max_prepared_transactions=1";
const HOLD: &str = "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1";
const METRIC: &str = "esker_old_snapshot_transactions";

fn commit_transactions(site: &Site, count: u32) {
    site.server.ask(&format!(
        "DO $$ BEGIN FOR i IN 1..{count} LOOP PERFORM pg_current_xact_id(); COMMIT; END LOOP; END $$"
    ));
}

async fn open(url: &str, clock: Option<Clock>) -> Store {
    let options = Options {
        clock,
        ..Options::default()
    };
    Store::new(PostgresEngine::open(url, options).await.unwrap())
}

async fn found(store: &Store) -> Option<HeldSnapshot> {
    old_snapshot(store).await.unwrap()
}

async fn overview(store: &Store) -> String {
    let Ok(view) = show(store, "").await else {
        panic!("the overview has failed");
    };
    view.body.into_string()
}

async fn metrics(store: &Store) -> String {
    let response = Metrics::new(store.clone()).respond().await;
    assert!(response.status().is_success());
    let body = axum::body::to_bytes(response.into_body(), usize::MAX).await;
    String::from_utf8(body.unwrap().into()).unwrap()
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn ci_20_doctor_the_dashboard_and_a_metric_name_the_session_of_another_role() {
    let site = Site::with_store(SETTINGS);
    let app = site.url("app");
    let store = open(&app, None).await;
    // `doctor` commits transactions of its own, so it runs before the test counts them.
    let unsure = site.finding(&app, "snapshots").to_string();
    assert!(unsure.contains("pg_read_all_stats"), "{unsure}");

    let elsewhere = connect(&format!("{app}?dbname=template1")).await.unwrap();
    elsewhere.batch_execute(HOLD).await.unwrap();
    commit_transactions(&site, 1);
    let report = connect(&(site.server.admin() + "?application_name=%3Creport%3E"))
        .await
        .unwrap();
    let pid: i32 = report
        .query_one("SELECT pg_backend_pid()", &[])
        .await
        .unwrap()
        .get(0);
    report.batch_execute(HOLD).await.unwrap();

    commit_transactions(&site, 9_999);
    assert!(found(&store).await.is_none());
    commit_transactions(&site, 1);
    let sample = format!("{METRIC}{{kind=\"session\",holder=\"{pid}\"}} 10000\n");
    assert!(metrics(&store).await.contains(&sample));
    let session = format!("session {pid} (role postgres, database postgres, application");
    assert!(
        overview(&store)
            .await
            .contains(&format!("{session} &lt;report&gt;)"))
    );
    let finding = site.finding(&app, "snapshots");
    assert_eq!(finding["status"], "warning");
    assert!(
        finding["found"].as_str().unwrap().starts_with(&session),
        "{finding}"
    );

    site.server
        .ask(quoted(finding["remedy"].as_str().unwrap(), "SELECT"));
    poll_while!(!site.is_ok(&app, "snapshots"));
    assert!(!metrics(&store).await.contains(METRIC));

    site.server.ask("REVOKE ALL ON pg_stat_activity FROM PUBLIC");
    assert_eq!(site.finding(&app, "snapshots")["status"], "skipped");
    assert!(!metrics(&store).await.contains(METRIC));
    assert!(!overview(&store).await.contains("snapshot"));
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn ci_20_a_prepared_transaction_is_old_after_a_minute_and_a_thousand_transactions() {
    let site = Site::with_store(SETTINGS);
    let clock = Clock::manual(0);
    let store = open(&site.url("app"), Some(clock.clone())).await;
    // This reader begins earlier, but its snapshot is old only because of the prepared transaction.
    let reader = connect(&site.url("app")).await.unwrap();
    reader
        .batch_execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
        .await
        .unwrap();
    site.server.ask("BEGIN; PREPARE TRANSACTION 'Ada''s order'");
    reader.batch_execute("SELECT 1").await.unwrap();
    let began = site
        .server
        .ask("SELECT floor(extract(epoch FROM prepared)) FROM pg_prepared_xacts");
    let began: i64 = began.parse().unwrap();

    clock.set(began + 60);
    commit_transactions(&site, 998);
    assert!(found(&store).await.is_none());
    commit_transactions(&site, 1);
    clock.set(began + 59);
    assert!(found(&store).await.is_none());
    clock.set(began + 60);
    let snapshot = found(&store).await.unwrap();
    assert_eq!([&snapshot.kind, &snapshot.holder], ["prepared", "Ada's order"]);

    site.server.ask(quoted(&snapshot.remedy, "ROLLBACK"));
    let next = found(&store).await.unwrap();
    assert!(next.kind == "session" && next.seconds >= Some(60), "{next:?}");
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn ci_20_a_writer_in_another_database_counts() {
    let site = Site::with_store(SETTINGS);
    let app = site.url("app");
    let store = open(&app, Some(Clock::manual(i32::MAX.into()))).await;
    let elsewhere = connect(&format!("{app}?dbname=template1")).await.unwrap();
    elsewhere
        .batch_execute("BEGIN; SELECT pg_current_xact_id()")
        .await
        .unwrap();

    commit_transactions(&site, 1_000);
    let snapshot = found(&store).await.unwrap();
    assert!(
        snapshot.description.contains("database template1"),
        "{snapshot:?}"
    );
}

#[tokio::test]
#[ignore = "needs PostgreSQL; slow"]
async fn ci_20_a_standby_and_its_slot_are_named() {
    let site = Site::with_store("-c fsync=off -c autovacuum=off");
    let store = open(&site.url("app"), None).await;
    let standby = site.server.standby();
    let configure = |setting: &str| {
        standby.ask(&format!("ALTER SYSTEM SET {setting}"));
        standby.ask("SELECT pg_reload_conf()");
    };
    let report = connect(&standby.admin()).await.unwrap();
    report.batch_execute(HOLD).await.unwrap();
    configure("hot_standby_feedback = on");
    commit_transactions(&site, 10_000);
    poll_while!(
        found(&store)
            .await
            .is_none_or(|snapshot| snapshot.kind != "standby")
    );

    site.server
        .ask("SELECT pg_create_physical_replication_slot('reports')");
    configure("primary_slot_name = reports");
    poll_while!(
        found(&store)
            .await
            .is_none_or(|snapshot| snapshot.holder != "reports")
    );
    assert!(!found(&store).await.unwrap().remedy.contains("drop"));

    standby.stop("immediate");
    poll_while!(site.server.ask("SELECT active FROM pg_replication_slots") == "t");
    site.server
        .ask(quoted(&site.remedy(&site.url("app"), "snapshots"), "SELECT"));
    assert!(found(&store).await.is_none());
}
