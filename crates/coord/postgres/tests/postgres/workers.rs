//! Workers in plain SQL (CJ-22), and the rows that steps leave.

use esker_coord_runtime::{
    Attempt, Channel, Clock, JobError, JobState, Name, QueueOptions, SettingsChange, channels,
};
use tokio_postgres::{Client, error::SqlState};

use crate::{
    contract::options,
    support::{Database, engine},
};

async fn ask(client: &Client, select: &str) -> Result<Option<String>, SqlState> {
    let row = client.query_one(&format!("SELECT ({select})::text"), &[]).await;
    row.map(|row| row.get(0))
        .map_err(|error| error.code().unwrap().clone())
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn cj_22_a_worker_in_sql_obeys_the_rules_of_those_in_rust() {
    let database = Database::with_tables();
    let (store, client) = (
        database.open_with(options(&Clock::manual(1000))).await,
        database.client().await,
    );
    let jobs = store.queue("q", QueueOptions::default()).unwrap();
    jobs.configure(SettingsChange::new().concurrency(1))
        .await
        .unwrap();
    let is = async |select: &str, expected: &str| {
        assert_eq!(
            ask(&client, select).await,
            Ok(Some(expected.to_owned())),
            "{select}"
        );
    };
    is(
        r#"esker.enqueue_job('q', '{"a":1}'::jsonb, given_now => 1000)"#,
        "1",
    )
    .await;
    is(
        "esker.enqueue_job('q', json_build_array(2), given_now => 1000)",
        "2",
    )
    .await;
    let claim = async |now: i64| {
        ask(
            &client,
            &format!("SELECT id || ', ' || token FROM esker.claim_jobs('q', 'py', 9, {now})"),
        )
        .await
        .unwrap()
        .unwrap()
    };

    let first = claim(1000).await;
    assert!(first.strip_prefix("1, ").unwrap().parse::<i64>().unwrap() < 1 << 53);
    is("esker.next_job_at('q', 1000)", "1301").await;
    is(
        &format!("esker.heartbeat_job({first}, given_now => 1010)"),
        "1310",
    )
    .await;
    is(&format!("esker.save_step({first}, 'charge', '[7]', 1010)"), "").await;
    let lost = Err(SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE);
    assert_eq!(
        ask(&client, &format!("esker.save_step({first}, 'charge', '8', 1010)")).await,
        lost
    );
    is(
        &format!("esker.retry_job({first}, 'busy', given_now => 1010)"),
        "true",
    )
    .await;
    assert!((1013..=1015).contains(&jobs.get_job(1).await.unwrap().unwrap().run_at));
    for call in [
        "heartbeat_job(@)",
        "retry_job(@)",
        "fail_job(@)",
        "snooze_job(@, 1)",
        "release_job(@)",
        "save_step(@, 'a', '1')",
    ] {
        assert_eq!(
            ask(&client, &format!("esker.{}", call.replace('@', &first))).await,
            lost,
            "{call}"
        );
    }
    ask(
        &client,
        &format!("esker.snooze_job({}, 500, 1010)", claim(1010).await),
    )
    .await
    .unwrap();
    is("esker.signal_job(2, 'go', to_json(true), 1010) AND NOT esker.signal_job(2, 'go', to_jsonb(true), 1010) AND NOT esker.signal_job(9, 'go', '1')", "true").await;
    ask(
        &client,
        &format!("esker.fail_job({}, 'bad', 1020)", claim(1020).await),
    )
    .await
    .unwrap();
    is("esker.saved_step(1, 'charge')", "[7]").await;
    let [dead, snoozed] = [
        jobs.get_job(1).await.unwrap().unwrap(),
        jobs.get_job(2).await.unwrap().unwrap(),
    ];
    assert_eq!(
        (dead.state, dead.attempts, dead.payload.as_bytes()),
        (JobState::Dead, 2, &br#"{"a": 1}"#[..])
    );
    assert_eq!((snoozed.run_at, snoozed.attempts), (1510, 0));
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn cj_22_a_worker_in_sql_finds_its_channel_and_needs_read_committed() {
    let database = Database::with_tables();
    let (store, client) = (database.open().await, database.client().await);
    let name = engine(&store)
        .database()
        .notifications(&channels::queue(&Name::new("q").unwrap()), b"")
        .unwrap();
    assert_eq!(
        ask(&client, "esker.queue_channel('q')").await,
        Ok(Some(name[0][0].clone()))
    );
    client
        .batch_execute("SET default_transaction_isolation = serializable")
        .await
        .unwrap();
    assert_eq!(
        ask(&client, "SELECT id FROM esker.claim_jobs('q', 'py')").await,
        Err(SqlState::INVALID_TRANSACTION_STATE)
    );
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn cw_05_the_handle_wakes_listeners_after_the_commit_of_a_transaction_that_it_watches() {
    let database = Database::with_tables();
    let (store, other) = (database.open().await, database.open().await);
    let (slow, fast) = (database.client().await, database.client().await);
    let mut wakes = Vec::new();
    for (client, channel) in [(&slow, "slow"), (&fast, "fast")] {
        wakes.push([
            store.listen(channel).await.unwrap(),
            other.listen(channel).await.unwrap(),
        ]);
        client.batch_execute("BEGIN").await.unwrap();
        let id = ask(client, "pg_current_xact_id()").await.unwrap().unwrap();
        engine(&store)
            .database()
            .wake_after(id.parse().unwrap(), Channel::new(channel));
    }
    fast.batch_execute("COMMIT").await.unwrap();
    assert!(wakes[1][1].recv().await.is_some());
    assert!(futures_util::FutureExt::now_or_never(wakes[0][0].recv()).is_none());
    slow.batch_execute("COMMIT").await.unwrap();
    assert!(wakes[0][1].recv().await.is_some());
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn cp_06_jobs_that_are_gone_leave_no_steps_on_postgres() {
    let database = Database::with_tables();
    let store = database.open().await;
    let [jobs, parts] = ["q", "parts"].map(|name| store.queue(name, QueueOptions::default()).unwrap());
    let ids = jobs
        .enqueue_batch(["\"done\"", "\"dead\"", "\"joins\"", "\"signalled\""])
        .await
        .unwrap();
    assert!(jobs.signal(ids[3], "early", &1).await.unwrap() && jobs.cancel(ids[3]).await.unwrap());

    let handler = async |job: &Attempt| {
        job.spawn("parts", &parts, ["a"]).await?;
        match &*job.payload_as::<String>()? {
            "dead" => Err(JobError::fail("bad")),
            "joins" => job.join("parts").await.map(drop),
            _ => Ok(()),
        }
    };

    jobs.work_ready(handler).await.unwrap();
    assert_eq!(parts.work_ready(async |_| Ok(())).await.unwrap().acked, 3);
    assert_eq!(
        (
            jobs.work_ready(handler).await.unwrap().acked,
            jobs.purge_dead().await.unwrap()
        ),
        (1, 1)
    );

    // Finished workflows are kept for a day.
    let age = "UPDATE esker.done_jobs SET done_at = done_at - 86400";
    database.client().await.batch_execute(age).await.unwrap();
    let (engine, queue) = esker_coord_runtime::engine_of(&jobs);
    engine.prune(queue.clone()).await.unwrap();

    let rows = "SELECT count(*) FROM (SELECT FROM esker.job_steps UNION ALL SELECT FROM esker.job_children UNION ALL SELECT FROM esker.unsettled_keys) r";
    assert_eq!(
        ask(&database.client().await, rows).await,
        Ok(Some("0".to_owned()))
    );
}
