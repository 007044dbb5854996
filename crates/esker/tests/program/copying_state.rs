//! `copy` with everything but events: bots, rooms, stores that have failed over, and apps (RELAY-103, CX-15).

use std::time::Duration;

use esker_coord::{
    Attempt, JobError, JobPage, NewJob, Phase, QueueOptions, Repeat, SettingsChange, Store,
    sqlite::rusqlite::Connection,
};
use esker_coord_runtime::{AppCode, Declarations, JobOptions};
use esker_nostr::{Event, EventFields as _, Keys};
use esker_testing::postgres::{Database, Server};
use serde_json::{Value, json};
use tokio::task::block_in_place;

use crate::support::{Client, Folder, Relay, lines, note, until};

fn key(seed: u64) -> String {
    Keys::from_seed(seed).public().to_string()
}

fn signed(seed: u64, kind: u16, tags: &[[&str; 2]]) -> Event {
    let tags: Vec<_> = tags.iter().map(|tag| tag.to_vec()).collect();
    Keys::from_seed(seed).sign(
        kind,
        esker_coord::Clock::system().now(),
        &tags,
        &fastrand::u64(..).to_string(),
    )
}

fn import(folder: &Folder, store: &str, events: &[Event]) {
    folder.write("in.jsonl", lines(events));
    folder.ok(&["import", "in.jsonl", "--store", store]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL; slow"]
async fn relay_103_a_bot_moves_with_its_key_its_position_and_its_jobs() {
    const BOT: &str = r#"
search.enabled = false
[[hook]]
name = "bot"
filter = { kinds = [1] }
exec = '''
IFS='"' read -r _ _ _ id _
echo "{\"kind\":7,\"content\":\"$$\",\"tags\":[[\"e\",\"$id\"]]}"
'''
"#;
    let (database, folder) = (Database::new(), Folder::new());
    folder.write("esker.toml", BOT);
    let url = database.url();
    let mut notes = (0..).map(|n| note(1, 1_700_000_000 + n, ""));
    // The bot starts after these, and their removals make the offsets of the two stores differ.
    import(&folder, "esker.db", &notes.by_ref().take(5).collect::<Vec<_>>());
    folder.ok(&["delete", r#"{"until":1700000002}"#]);
    let answers = |store: &str| {
        let found = folder.ok(&["query", r#"{"kinds":[7]}"#, "--store", store]);
        found
            .lines()
            .map(|line| Event::parse(line.as_bytes()).unwrap())
            .collect::<Vec<_>>()
    };
    let mut asked = Vec::new();
    let mut next = || {
        let note = notes.next().unwrap();
        asked.push(note.id().to_string());
        note
    };
    for (round, (from, to)) in (1..).zip([("esker.db", &*url), (&url, "back.db")]) {
        let relay = Relay::start(&folder, &["--store", from]);
        let mut client = Client::connect(&relay).await;
        client.offer(&next()).await.unwrap();
        until(async || answers(from).len() == 3 * round - 2).await;
        folder.ok(&["copy", to, "--store", from]);
        // One job waits, and one event has none yet.
        folder.ok(&["queue", "pause", "hook.bot", "--store", from]);
        client.offer(&next()).await.unwrap();
        let store = esker_coord::open(&from.replace("esker.db", folder.path("esker.db").to_str().unwrap()))
            .await
            .unwrap();
        until(async || store.inspect().await.unwrap().queues[0].ready == 1).await;
        store.close().await;
        drop(client);
        assert!(relay.stop().success());
        import(&folder, from, &[next()]);
        let copied = folder.run(&["copy", to, "--store", from]);
        assert_eq!((copied.code, &*copied.stderr), (Some(0), ""));
        folder.ok(&["queue", "resume", "hook.bot", "--store", to]);
    }
    let _relay = Relay::start(&folder, &["--store", "back.db"]);
    until(async || answers("back.db").len() >= 6).await;
    let answers = answers("back.db");
    let mut answered: Vec<_> = answers
        .iter()
        .map(|event| event.tags().next().unwrap().value().unwrap())
        .collect();
    answered.sort_unstable();
    asked.sort_unstable();
    assert_eq!(answered, asked);
    assert!(
        answers
            .iter()
            .all(|answer| answer.pubkey() == answers[0].pubkey())
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL; slow"]
async fn relay_103_a_store_that_has_failed_over_is_copied_again_and_again() {
    let (primary, folder) = (Server::start(), Folder::new());
    let standby = primary.standby();
    let url = Server::url_of_primary(&[&primary, &standby]);
    folder.write("esker.toml", format!("store = '{url}'\nsearch.enabled = false"));
    import(
        &folder,
        &url,
        &[1, 2, 3].map(|author| note(author, 1_700_000_000, "")),
    );
    folder.ok(&["ban", &key(1)]);
    standby.catch_up_with(&primary);
    standby.stop("fast");
    block_in_place(|| primary.fail_over_to(&standby));
    let number = folder.json(&["ban", &key(2)])["change"].to_string();
    assert!(number.len() > 12);
    folder.ok(&["stream", "publish", "orders", "1"]);
    let state = |store: &str| {
        [&["changes"][..], &["ban"], &["query", "{}"]]
            .map(|args| folder.ok(&[args, &["--store", store]].concat()))
    };
    for run in 0..3 {
        if run == 2 {
            folder.ok(&["ban", &key(3)]);
        }
        folder.ok(&["copy", "new.db"]);
        assert_eq!(state("new.db"), state(&url));
    }
    let all = folder.run(&["copy", "--all", "new.db"]);
    assert!(
        all.code == Some(3) && all.stderr.contains("too large for SQLite"),
        "{all:?}"
    );
    let undone = folder.json(&["undo", &number, "--store", "new.db"]);
    assert!(
        undone["events"] == 1 && undone["change"].as_i64() > number.parse().ok(),
        "{undone}"
    );
}

#[tokio::test]
async fn relay_103_a_destination_that_cannot_become_a_copy_is_refused() {
    let folder = Folder::new();
    folder.write("esker.toml", "rooms.enabled = true\nsearch.enabled = false");
    let send = async |store: &str, event: Event| {
        let relay = Relay::start(&folder, &["--store", store]);
        Client::connect(&relay).await.offer(&event).await.unwrap();
        assert!(relay.stop().success());
    };
    let refused = |from: &str, to: &str, words: &str| {
        let before = folder.ok(&["query", "{}", "--store", to]);
        let done = folder.run(&["copy", to, "--store", from]);
        assert!(done.code == Some(1) && done.stderr.contains(words), "{done:?}");
        assert_eq!(folder.ok(&["query", "{}", "--store", to]), before);
    };
    send("esker.db", signed(1, 9007, &[["h", "den"], ["private", ""]])).await;
    send("esker.db", signed(1, 9000, &[["h", "den"], ["p", &key(2)]])).await;
    for to in ["tried.db", "new.db"] {
        folder.ok(&["copy", to]);
    }
    send("tried.db", signed(1, 9007, &[["h", "trial"]])).await;
    send("new.db", signed(1, 1, &[])).await;
    send("esker.db", signed(1, 9001, &[["h", "den"], ["p", &key(2)]])).await;
    refused("esker.db", "tried.db", "has changed rooms in the destination");
    // A trial that changes no state does no harm.
    folder.ok(&["copy", "new.db"]);
    assert_eq!(
        folder.json(&["room", "list", "--store", "new.db"])[0]["members"],
        1
    );
    refused("new.db", "esker.db", "another state of this relay");
    send("other.db", signed(1, 1, &[])).await;
    refused("esker.db", "other.db", "another relay key");
}

/// Everything that a caller can read of the queues, streams and schedules.
async fn describe(store: &Store) -> String {
    let mut inspection = store.inspect().await.unwrap();
    (inspection.size_bytes, inspection.locks) = (None, Vec::new());
    inspection
        .queues
        .iter_mut()
        .for_each(|queue| queue.oldest_ready_s = None);
    let mut parts = vec![format!("{inspection:?} {:?}", store.controls().await.unwrap())];
    for queue in &inspection.queues {
        let queue = store.inspected_queue(&queue.name).unwrap();
        for phase in [None, Some(Phase::Dead)] {
            for job in queue.jobs(JobPage::default().phase(phase)).await.unwrap() {
                parts.push(format!(
                    "{job:?} {:?} {:?}",
                    job.payload.as_bytes(),
                    queue.steps(job.id).await.unwrap()
                ));
            }
        }
    }
    let tenants = store.inspected_queue("tenants").unwrap();
    let (engine, name) = esker_coord_runtime::engine_of(&tenants);
    parts.push(format!("{:?}", engine.owners().await.unwrap()));
    for id in 1..20 {
        if let Some(mut details) = engine.job_details(name.clone(), id).await.unwrap() {
            details.facts.now = 0;
            parts.push(format!("{details:?} {:?}", tenants.steps(id).await.unwrap()));
        }
    }
    parts.push(
        store
            .stream("deleted")
            .unwrap()
            .newest_offset()
            .await
            .unwrap()
            .to_string(),
    );
    for after in [0, 2490] {
        parts.push(format!(
            "{:?}",
            store
                .stream("orders")
                .unwrap()
                .read_since(after, 100)
                .await
                .unwrap()
        ));
    }
    parts.join("\n")
}

async fn fill(store: &Store) {
    let queue = |name| store.queue(name, QueueOptions::default()).unwrap();
    let (mails, flows) = (queue("mails"), queue("flows"));
    mails.keep_journal(true).await.unwrap();
    mails
        .configure(
            SettingsChange::new()
                .concurrency(5)
                .rate_per(1000, Duration::from_secs(1)),
        )
        .await
        .unwrap();
    mails.enqueue("dies").await.unwrap();
    mails
        .claim_one("w")
        .await
        .unwrap()
        .unwrap()
        .fail(Some("no\0pe"))
        .await
        .unwrap();
    mails.enqueue(NewJob::new("runs").serial("a", 1)).await.unwrap();
    mails.claim_one("a\0worker").await.unwrap().unwrap();
    mails.enqueue(NewJob::new("waits").serial("a", 1)).await.unwrap();
    mails
        .enqueue(
            NewJob::new(vec![0xff; 5000])
                .unique("once", Repeat::Skip)
                .priority(3),
        )
        .await
        .unwrap();
    flows.enqueue("sleeps").await.unwrap();
    assert_eq!(flows.work_ready(flow).await.unwrap().acked, 0);
    let tenants = queue("tenants");
    tenants
        .configure(
            SettingsChange::new()
                .keep_done(Duration::from_mins(150))
                .keep_dead(Duration::from_mins(150)),
        )
        .await
        .unwrap();
    let of_tenant = |payload| NewJob::new(payload).tenant("a", 1).attempts_per_step();
    let done = tenants.enqueue(of_tenant("is done")).await.unwrap();
    tenants.send(done, "go", &1).await.unwrap();
    assert_eq!(tenants.work_ready(flow).await.unwrap().acked, 1);
    tenants
        .enqueue_batch(["runs", "waits"].map(of_tenant))
        .await
        .unwrap();
    let running = tenants.claim_one("w").await.unwrap().unwrap();
    running.report("half\0way").await.unwrap();
    let mut code = AppCode::default();
    let options = JobOptions {
        priority: Some(4),
        ..JobOptions::default()
    };
    code.add_queue(
        tenants,
        SettingsChange::new().keep_dead(Duration::from_mins(150)),
        options,
    )
    .unwrap();
    Declarations::store(store, Some("shop"), code).await.unwrap();
    store.outbox("posts").unwrap().queue().enqueue("x").await.unwrap();
    let orders = store.stream("orders").unwrap();
    orders
        .publish_batch((0..2500).map(|n| n.to_string()))
        .await
        .unwrap();
    orders.publish_with_key(Some("a\0key"), "last").await.unwrap();
    orders.trim_to(7).await.unwrap();
    let deleted = store.stream("deleted").unwrap();
    deleted.publish("gone").await.unwrap();
    deleted.delete().await.unwrap();
    orders.save_offset(&"long".repeat(200), 9).await.unwrap();
    store
        .schedule("nightly", "0 3 * * *", "mails", "x")
        .await
        .unwrap();
    store
        .schedule("dropped", "@every 1h", "mails", "x")
        .await
        .unwrap();
    store.pause_schedule("nightly").await.unwrap();
    store.secret("token", "first").await.unwrap();
    store.try_lock("report", "old", 9000).await.unwrap().unwrap();
}

async fn flow(job: &Attempt) -> Result<(), JobError> {
    let first: u64 = job
        .step("first", async || Ok::<_, JobError>(fastrand::u64(..99)))
        .await?;
    let answer: Option<Value> = job.wait("go", Duration::from_mins(150)).await?;
    assert!(first < 99 && answer == Some(json!(1)));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cx_15_an_app_moves_to_postgres_and_back_with_all_that_it_can_observe() {
    let (database, folder) = (Database::new(), Folder::new());
    let url = database.url();
    let open = async |file: &str| {
        esker_coord::open(folder.path(file).to_str().unwrap())
            .await
            .unwrap()
    };
    let source = open("esker.db").await;
    fill(&source).await;
    let plain = folder.run(&["copy", &url]);
    assert!(
        plain.code == Some(0)
            && plain
                .stderr
                .contains("the schedules of apps were not copied: `dropped`, `nightly`; --all"),
        "{plain:?}"
    );
    let middle = esker_coord::open(&url).await.unwrap();
    assert_eq!(middle.inspect().await.unwrap().queues, []);
    for _ in 0..2 {
        let all = folder.run(&["copy", "--all", &url]);
        assert!(
            all.code == Some(0) && all.stderr.contains("apps were copied"),
            "{all:?}"
        );
        folder.ok(&["copy", "--all", "back.db", "--store", &url]);
        assert_eq!(describe(&middle).await, describe(&source).await);
        assert_eq!(describe(&open("back.db").await).await, describe(&source).await);
        source.unschedule("dropped").await.unwrap();
    }
    let journal = |file| {
        let count = "SELECT count(*) FROM esker_stream_events WHERE job_id IS NOT NULL";
        Connection::open(folder.path(file))
            .unwrap()
            .query_row(count, [], |row| row.get::<_, i64>(0))
            .unwrap()
    };
    assert_eq!([journal("esker.db"), journal("back.db")], [7, 7]);

    // All three go on alike.
    for store in [&source, &middle, &open("back.db").await] {
        let queue = |name| store.queue(name, QueueOptions::default()).unwrap();
        assert_eq!(
            queue("mails")
                .enqueue(NewJob::new("again").unique("once", Repeat::Skip))
                .await
                .unwrap(),
            4
        );
        let claimed = queue("mails").claim_batch("w", 9).await.unwrap();
        assert_eq!(
            claimed.iter().map(|handle| handle.job().id).collect::<Vec<_>>(),
            [4]
        );
        assert!(queue("mails").cancel(2).await.unwrap());
        assert_eq!(queue("mails").claim_one("w").await.unwrap().unwrap().job().id, 3);
        assert!(queue("flows").signal(5, "go", &1).await.unwrap());
        assert_eq!(queue("flows").work_ready(flow).await.unwrap().acked, 1);
        assert!(queue("flows").enqueue("new").await.unwrap() > 6);
        assert_eq!(
            store.stream("orders").unwrap().publish("next").await.unwrap(),
            2502
        );
        assert_eq!(store.secret("token", "second").await.unwrap(), b"first");
    }
    assert_eq!(
        middle
            .try_lock("report", "new", 9)
            .await
            .unwrap()
            .unwrap()
            .fence(),
        2
    );
    // What both have changed stays as it is.
    source
        .stream("orders")
        .unwrap()
        .publish("only here")
        .await
        .unwrap();
    let late = folder.run(&["copy", "--all", &url]);
    assert!(
        late.code == Some(3) && late.stderr.contains("the stream `orders` was not copied"),
        "{late:?}"
    );
    assert_eq!(
        middle
            .stream("orders")
            .unwrap()
            .read_since(2502, 9)
            .await
            .unwrap()
            .len(),
        0
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cj_35_idempotency_keys_survive_a_copy_to_postgres_and_back() {
    let database = Database::new();
    let folder = Folder::new();
    let url = database.url();
    let file = |name| folder.path(name).to_str().unwrap().to_owned();
    let mails = async |location: &str| {
        let store = esker_coord::open(location).await.unwrap();
        store.queue("mails", QueueOptions::default()).unwrap()
    };
    let request = |key: &str| NewJob::new("receipt").idempotency_key(key);

    let source = mails(&file("esker.db")).await;
    let done = source.enqueue(request("done")).await.unwrap();
    assert!(source.claim_one("w").await.unwrap().unwrap().ack().await.unwrap());
    let pending = source.enqueue(request("pending")).await.unwrap();

    folder.ok(&["copy", "--all", &url]);
    folder.ok(&["copy", "--all", "back.db", "--store", &url]);

    for location in [url, file("back.db")] {
        let copy = mails(&location).await;
        assert_eq!(copy.enqueue(request("done")).await.unwrap(), done);
        assert_eq!(copy.enqueue(request("pending")).await.unwrap(), pending);
        assert_eq!(copy.claim_batch("w", 9).await.unwrap().len(), 1);
        assert!(copy.enqueue(request("new")).await.unwrap() > pending);
    }
}
