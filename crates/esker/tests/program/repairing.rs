//! An operator finds out why an order is stuck, and repairs it: in the terminal, and in the dashboard.

use std::{
    io::{BufRead as _, BufReader},
    process::Stdio,
    time::Duration,
};

use esker_coord::{
    Attempt, CancellationToken, JobError, NewJob, Queue, QueueOptions, SettingsChange, Store, WorkOptions,
};
use esker_testing::postgres::Database;
use serde_json::json;
use tokio::task::block_in_place;

use crate::support::{Folder, RunningProgram, words};

async fn open(folder: &Folder, url: &str) -> (Store, Queue, Queue) {
    folder.write("esker.toml", format!("store = '{url}'"));
    let store = esker_coord::open(url).await.unwrap();
    let [orders, parcels] =
        ["orders", "parcels"].map(|name| store.queue(name, QueueOptions::default()).unwrap());
    (store, orders, parcels)
}

async fn order(job: &Attempt, parcels: &Queue) -> Result<(), JobError> {
    job.step("charge", async || {
        Ok(json!({ "receipt": format!("r-{}", job.id) }))
    })
    .await?;
    job.wait::<bool>("approval", Duration::from_hours(24)).await?;
    job.spawn("parcels", parcels, ["teapot", "cups"]).await?;
    job.join("parcels").await?;
    job.sleep("cool-off", Duration::from_hours(1)).await
}

/// The cups fail once.
async fn parcel(job: &Attempt) -> Result<(), JobError> {
    if job.payload.as_bytes() == b"cups" && job.last_error.is_none() {
        return Err(JobError::fail("the label printer is offline"));
    }
    job.report(&format!("label-{}", job.id)).await?;
    Ok(())
}

async fn repair_in_the_terminal(folder: &Folder, url: &str) {
    let (_store, orders, parcels) = open(folder, url).await;
    let (ok, code) = (
        |line: &str| folder.ok(&words(line)),
        |line: &str| folder.run(&words(line)).code,
    );
    let show = |id: i64| folder.json(&words(&format!("queue show orders {id}")));
    let work = async || {
        orders
            .work_ready(async |job| order(job, &parcels).await)
            .await
            .unwrap()
    };
    ok("queue configure orders --keep-done 1h");
    ok("queue enqueue orders tea --serial ada --tenant shop --tenant-limit 2 --attempts-per-step");
    ok("queue enqueue orders more --serial ada");
    work().await;
    assert_eq!(show(1)["waits_for"][0]["step"], "approval");
    assert_eq!(show(2)["waits_for"][0]["jobs"], json!([1]));
    let text = ok("queue show orders 1");
    for part in [
        "Waits for the signal \"approval\"",
        "shop, 2 at a time",
        "for each step",
    ] {
        assert!(text.contains(part), "{text}");
    }
    ok("queue cancel orders 2");

    ok("queue signal orders 1 approval \"yes\"");
    assert_eq!(work().await.failed, 1);
    ok("queue signal orders 1 approval true");
    assert_eq!(code("queue signal orders 1 approval false"), Some(1));
    ok("queue send orders 1 note 7");
    assert_eq!(code("queue redrive orders 1 --from nothing"), Some(2));
    ok("queue redrive orders 1");
    work().await;
    assert_eq!(show(1)["waits_for"][0]["kind"], "children");
    parcels.work_ready(parcel).await.unwrap();
    assert_eq!(work().await.failed, 1);
    assert!(ok("queue show orders 1").contains("job 4 in parcels: dead"));
    assert!(ok("queue show parcels 4").contains("job 1 in orders, step parcels"));
    ok("queue redrive parcels 4");
    parcels.work_ready(parcel).await.unwrap();
    ok("queue redrive orders 1 --from parcels");
    work().await;
    ok("queue run-now orders 1");
    assert_eq!(work().await.acked, 1);
    assert_eq!(code("queue run-now orders 1"), Some(1));
    assert_eq!(folder.json(&words("queue jobs orders --state done"))[0]["id"], 1);
    assert_eq!(show(1)["steps"].as_array().unwrap().len(), 5);

    ok("queue enqueue orders coffee");
    ok("queue send orders 5 approval true");
    work().await;
    ok("queue cancel orders 5");
    assert_eq!(folder.json(&words("queue jobs parcels")), json!([]));
}

#[tokio::test(flavor = "multi_thread")]
async fn cp_10_an_operator_repairs_an_order_in_the_terminal_on_sqlite() {
    let folder = Folder::new();
    repair_in_the_terminal(&folder, folder.path("app.db").to_str().unwrap()).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cp_10_an_operator_repairs_an_order_in_the_terminal_on_postgres() {
    repair_in_the_terminal(&Folder::new(), &Database::new().url()).await;
}

/// `ESKER_TEST_PICTURES` names a folder for screenshots.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Node, Chromium; slow"]
async fn ci_04_an_operator_finds_and_repairs_a_stuck_order_in_a_browser() {
    let folder = Folder::new();
    let (_store, orders, parcels) = open(&folder, folder.path("app.db").to_str().unwrap()).await;
    for queue in [&orders, &parcels] {
        queue
            .configure(SettingsChange::new().keep_done(Duration::from_hours(1)))
            .await
            .unwrap();
    }
    for number in [1001, 1002] {
        let payload = json!({ "order": number, "note": "<b>fragile</b>" }).to_string();
        orders
            .enqueue(NewJob::new(payload).serial("ada", 1))
            .await
            .unwrap();
    }
    let mut command = folder.esker(words("dashboard --listen 127.0.0.1:0"));
    let mut dashboard = RunningProgram(command.stdout(Stdio::piped()).spawn().unwrap());
    let link = BufReader::new(dashboard.0.stdout.take().unwrap())
        .lines()
        .next()
        .unwrap()
        .unwrap();
    let stop = CancellationToken::new();
    let (of_child, until) = (parcels.clone(), stop.clone());
    let workers = tokio::spawn(async move {
        let orders = orders.work(
            WorkOptions::default(),
            async move |job| order(job, &of_child).await,
            until.clone(),
        );
        tokio::try_join!(
            orders,
            parcels.work(WorkOptions::default(), parcel, until.clone())
        )
        .unwrap()
    });
    block_in_place(|| crate::nostr_tools::run("dashboard.mjs", &[&link]));
    stop.cancel();
    let (orders, parcels) = workers.await.unwrap();
    assert_eq!((orders.acked, orders.failed, parcels.acked), (1, 2, 2));
}
