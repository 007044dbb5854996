//! What apps declare, and stop declaring: settings, schedules and the options of jobs (CD-06, CD-07, CD-09, CQ-27).

use esker_coord_runtime::{
    AppCode, CancellationToken, Declarations, Error, Job, JobOptions, NewJob, QueueOptions, QueueSettings,
    SettingsChange, Task, Worker, fire_due_schedules, schedule_task,
};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use crate::{
    World, job_options,
    world::{NOW, claim, job, secs},
};

/// The code of an app whose queues each have a schedule and all settings.
fn code(world: &World, queues: &[&str]) -> AppCode {
    let settings = SettingsChange::new()
        .concurrency(2)
        .rate_per(5, secs(1))
        .fair(true)
        .keep_done(secs(60))
        .keep_dead(secs(60));
    let mut code = AppCode::default();
    for name in queues {
        let queue = world.queue(name);
        code.add_schedule(&queue, name, "@daily", NewJob::new("x"))
            .unwrap();
        code.add_queue(queue, settings, JobOptions::default()).unwrap();
    }
    code
}

async fn declare(world: &World, app: Option<&str>, code: AppCode) -> Declarations {
    Declarations::store(world.store(), app, code).await.unwrap()
}

/// Returns the number of entries that were removed.
async fn remove(world: &World, app: &str, code: AppCode) -> usize {
    code.remove_undeclared(world.store(), Some(app))
        .await
        .unwrap()
        .len()
}

async fn schedules(world: &World) -> Vec<String> {
    let found = world.store().inspect().await.unwrap().schedules;
    found.into_iter().map(|schedule| schedule.name).collect()
}

pub async fn cd_06_a_dropped_schedule_ends_by_itself_and_a_setting_on_request(world: World) {
    let jobs = world.queue("changed");
    declare(&world, Some("shop"), code(&world, &["changed", "kept"])).await;
    // A claim under a rate and a pause both rewrite the settings.
    jobs.enqueue("x").await.unwrap();
    claim(&jobs, "w").await;
    jobs.pause().await.unwrap();

    let newer = || {
        let mut code = code(&world, &["kept"]);
        code.add_queue(
            jobs.clone(),
            SettingsChange::new().concurrency(3),
            JobOptions::default(),
        )
        .unwrap();
        code
    };
    assert_eq!(declare(&world, Some("shop"), newer()).await.undeclared.len(), 4);
    assert!(jobs.settings().await.unwrap().fair);
    assert_eq!(schedules(&world).await, ["kept"]);

    assert_eq!(remove(&world, "shop", newer()).await, 4);
    assert_eq!(jobs.settings().await.unwrap().to_string(), "paused, 3 at a time");
    assert_eq!(remove(&world, "shop", newer()).await, 0);
}

pub async fn cd_06_a_schedule_stays_while_a_live_worker_declares_it(world: World) {
    let old = declare(&world, None, code(&world, &["dropped", "kept"])).await;
    let stop = CancellationToken::new();
    let deploy = async {
        while world.inner().registered_workers().await.unwrap().is_empty() {
            tokio::task::yield_now().await;
        }
        declare(&world, None, code(&world, &["kept"])).await;
        stop.cancel();
    };
    tokio::join!(old.run_schedules(&stop), deploy).0.unwrap();
    assert_eq!(schedules(&world).await, ["dropped", "kept"]);

    declare(&world, None, code(&world, &["kept"])).await;
    assert_eq!(schedules(&world).await, ["kept"]);
}

pub async fn cd_06_the_entries_of_operators_and_other_apps_stay(world: World) {
    declare(&world, None, code(&world, &["unnamed"])).await;
    // Apps without a name are not the same unless they share a queue.
    assert_eq!(
        declare(&world, None, AppCode::default()).await.undeclared.len(),
        5
    );
    assert!(matches!(
        AppCode::default().remove_undeclared(world.store(), None).await,
        Err(Error::InvalidOption { .. })
    ));

    // An operator takes two entries over.
    declare(&world, Some("shop"), code(&world, &["q"])).await;
    let jobs = world.queue("q");
    jobs.configure(SettingsChange::new().concurrency(2))
        .await
        .unwrap();
    jobs.schedule("q", "@daily", "x").await.unwrap();
    declare(&world, Some("shop"), AppCode::default()).await;
    assert_eq!(remove(&world, "shop", AppCode::default()).await, 4);
    assert_eq!(jobs.settings().await.unwrap().to_string(), "2 at a time");
    assert_eq!(schedules(&world).await, ["q", "unnamed"]);
}

pub async fn cd_06_a_shared_entry_goes_with_its_last_app(world: World) {
    for app in [None, Some("shop"), Some("billing")] {
        declare(&world, app, code(&world, &["q"])).await;
    }
    for (app, removed) in [("stranger", 0), ("billing", 0), ("shop", 6)] {
        assert_eq!(schedules(&world).await, ["q"]);
        assert_eq!(remove(&world, app, AppCode::default()).await, removed, "{app}");
    }
    assert!(schedules(&world).await.is_empty());
    assert_eq!(
        world.queue("q").settings().await.unwrap(),
        QueueSettings::default()
    );
}

pub async fn work_32_an_operators_limit_lasts_until_the_code_declares_another(world: World) {
    let jobs = world.queue("q");
    let limit_after_start = async |declared: i64| {
        let mut code = AppCode::default();
        code.add_queue(
            jobs.clone(),
            SettingsChange::new().concurrency(declared),
            JobOptions::default(),
        )
        .unwrap();
        declare(&world, None, code).await;
        jobs.settings().await.unwrap().concurrency
    };
    assert_eq!(limit_after_start(8).await, Some(8));
    jobs.configure(SettingsChange::new().concurrency(1))
        .await
        .unwrap();
    assert_eq!(limit_after_start(8).await, Some(1));
    assert_eq!(limit_after_start(8).await, Some(1));
    assert_eq!(limit_after_start(9).await, Some(9));
}

#[derive(Serialize, Deserialize)]
struct PayoutTask;

impl Task for PayoutTask {
    const QUEUE: &'static str = "payouts";

    fn options() -> QueueOptions {
        QueueOptions {
            max_attempts: 1,
            ..QueueOptions::default()
        }
    }
}

pub async fn cd_07_a_worker_without_schedules_fires_those_of_the_store(world: World) {
    let has_run = CancellationToken::new();
    let worker = Worker::with_state(world.store(), has_run.clone()).task(async |PayoutTask, job| {
        job.state().cancel();
        Ok(())
    });
    world
        .queue(PayoutTask::QUEUE)
        .schedule("daily", "@daily", PayoutTask.job().unwrap())
        .await
        .unwrap();
    world.advance(86_400).await;
    assert_eq!(worker.run_until(has_run.cancelled()).await.unwrap().acked, 1);
}

pub async fn cd_09_a_task_cannot_take_the_schedule_of_another(world: World) {
    let add =
        async |queue: &str| schedule_task(&world.queue(queue), "nightly", "@daily", NewJob::new("x")).await;
    add("reports").await.unwrap();
    add("reports").await.unwrap();
    assert!(matches!(add("backups").await, Err(Error::InvalidOption { .. })));
    let declared = Declarations::store(world.store(), None, code(&world, &["nightly"])).await;
    assert!(matches!(declared, Err(Error::InvalidOption { .. })));
    assert_eq!(
        world.store().inspect().await.unwrap().schedules[0].queue,
        "reports"
    );
}

pub async fn cq_27_a_tasks_options_hold_whoever_enqueues(world: World) {
    let worker = Worker::new(world.store()).task(async |PayoutTask, _| Ok(()));
    worker.run_ready().await.unwrap();

    let jobs = world.queue(PayoutTask::QUEUE);
    jobs.enqueue("directly").await.unwrap();
    let mut transaction = world.store().begin().await.unwrap();
    transaction
        .enqueue(PayoutTask::QUEUE, "in a transaction")
        .await
        .unwrap();
    transaction.commit().await.unwrap();
    jobs.schedule("daily", "@daily", "by a schedule").await.unwrap();
    jobs.schedule("given", "@daily", NewJob::new("given").max_attempts(3))
        .await
        .unwrap();
    world.advance(86_400).await;
    fire_due_schedules(world.store()).await.unwrap();
    jobs.enqueue(NewJob::new("given").max_attempts(3)).await.unwrap();

    let claimed = jobs.claim_batch("w", 9).await.unwrap();
    assert_eq!(claimed.len(), 5);
    for handle in claimed {
        let Job { payload, options, .. } = handle.job();
        assert_eq!(
            options.max_attempts,
            if payload.as_bytes() == b"given" { 3 } else { 1 },
            "{payload:?}"
        );
    }
}

pub async fn cq_27_each_omitted_option_comes_from_the_latest_declaration(world: World) {
    let jobs = world.queue("q");
    let start = async |options| {
        let mut code = AppCode::default();
        code.add_queue(
            jobs.clone(),
            SettingsChange::new(),
            serde_json::from_value(options).unwrap(),
        )
        .unwrap();
        declare(&world, None, code).await;
    };
    start(json!({
        "priority": 7, "delay": 10, "expires_after": 20, "visibility_timeout_s": 9, "backoff_base_s": 2,
        "dead_letter_retention_s": 4, "serial_key": "s", "serial_limit": 2, "tenant": "t", "tenant_limit": 3,
    }))
    .await;

    let id = jobs.enqueue("x").await.unwrap();
    let stored = job(&jobs, id).await;
    assert_eq!(
        (stored.priority, stored.run_at, stored.expires_at),
        (7, NOW + 10, Some(NOW + 30))
    );
    let expected = QueueOptions {
        visibility_timeout_s: 9,
        backoff_base_s: 2,
        dead_letter_retention_s: Some(4),
        ..QueueOptions::default()
    };
    assert_eq!(stored.options, expected);
    let facts = world.job_details("q", id).await.facts;
    assert_eq!(
        (stored.serial_key.as_deref(), facts.serial_limit),
        (Some("s"), Some(2))
    );

    let own = jobs
        .enqueue(NewJob::new("x").priority(0).delay(secs(0)))
        .await
        .unwrap();
    let stored = job(&jobs, own).await;
    assert_eq!((stored.priority, stored.run_at), (0, NOW));

    start(json!({})).await;
    let later = jobs.enqueue("x").await.unwrap();
    assert_eq!(job(&jobs, later).await.options, QueueOptions::default());
    assert_eq!(job(&jobs, id).await.options, expected);
}

pub async fn cq_27_each_given_option_wins_over_the_declared_one(world: World) {
    world.set(job_options::NOW).await;
    let enqueue = async |queue: &str, options: &Map<String, Value>| {
        let options: JobOptions = serde_json::from_value(json!(options)).unwrap();
        let id = world.queue(queue).enqueue(options.job("x").unwrap()).await;
        Some(id.map_err(|error| error.to_string()))
    };
    Box::pin(job_options::check_declared(world.store(), "Queue", enqueue)).await;
}

pub async fn cq_27_a_schedule_keeps_its_limit_for_a_declared_serial_key(world: World) {
    let jobs = world.queue("q");
    let declared = JobOptions {
        serial_key: Some("s".to_owned()),
        serial_limit: Some(2),
        ..JobOptions::default()
    };
    let mut code = AppCode::default();
    code.add_queue(jobs.clone(), SettingsChange::new(), declared)
        .unwrap();
    declare(&world, None, code).await;

    let given = JobOptions {
        serial_limit: Some(5),
        ..JobOptions::default()
    };
    jobs.schedule("daily", "@daily", given.job("x").unwrap())
        .await
        .unwrap();
    world.advance(86_400).await;
    fire_due_schedules(world.store()).await.unwrap();

    let id = claim(&jobs, "w").await.job().id;
    assert_eq!(world.job_details("q", id).await.facts.serial_limit, Some(5));
}

#[derive(Serialize, Deserialize)]
struct ExportTask;

impl Task for ExportTask {
    const QUEUE: &'static str = "exports";

    fn options() -> QueueOptions {
        QueueOptions {
            max_attempts: 6,
            visibility_timeout_s: 9,
            backoff_base_s: 2,
            dead_letter_retention_s: Some(4),
        }
    }
}

pub async fn cq_27_a_task_declares_all_its_options_and_those_of_a_queues_handle_win(world: World) {
    let worker = Worker::new(world.store()).task(async |ExportTask, _| Ok(()));
    worker.run_ready().await.unwrap();

    let own = QueueOptions {
        max_attempts: 7,
        visibility_timeout_s: 8,
        backoff_base_s: 1,
        dead_letter_retention_s: Some(5),
    };
    for (options, expected) in [(QueueOptions::default(), ExportTask::options()), (own, own)] {
        let jobs = world.queue_with(ExportTask::QUEUE, options);
        let id = jobs.enqueue("x").await.unwrap();
        assert_eq!(job(&jobs, id).await.options, expected);
    }
}

pub async fn cq_27_a_delivery_takes_the_declared_options_over_the_defaults_of_outboxes(world: World) {
    let outbox = world.store().outbox("hooks").unwrap();
    for (declared, expected) in [
        (json!({ "max_attempts": 9 }), (9, 60)),
        (json!({ "visibility_timeout_s": 90 }), (5, 90)),
    ] {
        let mut code = AppCode::default();
        let options = serde_json::from_value(declared).unwrap();
        code.add_queue(outbox.queue().clone(), SettingsChange::new(), options)
            .unwrap();
        declare(&world, None, code).await;

        let id = outbox.enqueue("x").await.unwrap();
        let options = job(outbox.queue(), id).await.options;
        assert_eq!((options.max_attempts, options.visibility_timeout_s), expected);
    }
}

pub async fn cd_09_only_its_own_app_and_a_plain_call_move_a_schedule_to_another_queue(world: World) {
    let store = world.store();
    let queue_of_schedule = async || store.get_schedule("nightly").await.unwrap().unwrap().queue;
    for (app, queue, expected) in [
        (Some("shop"), "reports", "reports"),
        (Some("billing"), "invoices", "reports"),
        (None, "invoices", "reports"),
        (Some("shop"), "backups", "backups"),
    ] {
        let mut code = AppCode::default();
        code.add_schedule(&world.queue(queue), "nightly", "@daily", NewJob::new("x"))
            .unwrap();
        let is_stored = Declarations::store(store, app, code).await.is_ok();
        assert_eq!(is_stored, queue == expected, "{app:?}");
        assert_eq!(queue_of_schedule().await, expected, "{app:?}");
    }

    store.schedule("nightly", "@daily", "mails", "x").await.unwrap();
    assert_eq!(queue_of_schedule().await, "mails");
    world
        .queue("letters")
        .schedule("nightly", "@daily", "x")
        .await
        .unwrap();
    assert_eq!(queue_of_schedule().await, "letters");
}
