//! CT-07 and CD-10 to CD-12: an app cancels jobs, and changes and reads its schedules.

use esker_coord_runtime::{
    AppCode, Attempt, Declarations, Error, JobOptions, JobOutcome, NewJob, QueueOptions, ScheduleQuery,
    SettingsChange, StoredSchedule, Task, channels, fire_due_schedules,
};
use serde::{Deserialize, Serialize};

use crate::{
    World,
    combining::work,
    world::{NOW, claim, job, name},
};

#[derive(Serialize, Deserialize)]
struct Report(u8);

impl Task for Report {
    const QUEUE: &str = "reports";

    fn options() -> QueueOptions {
        QueueOptions {
            max_attempts: 7,
            ..QueueOptions::default()
        }
    }
}

async fn names(world: &World, query: ScheduleQuery) -> Vec<String> {
    let page = world.store().schedules(query).await.unwrap();
    page.into_iter().map(|schedule| schedule.name).collect()
}

pub async fn ct_07_a_cancellation_commits_or_rolls_back_with_its_transaction(world: World) {
    let (jobs, parts) = (world.queue("q"), world.queue("parts"));
    let id = jobs.enqueue(NewJob::new("x").serial("key", 1)).await.unwrap();
    let next = parts.enqueue(NewJob::new("x").serial("key", 1)).await.unwrap();
    let parent = async |job: &Attempt| {
        job.spawn("parts", &parts, ["child"]).await?;
        job.join("parts").await.map(drop)
    };
    assert_eq!(work(&jobs, parent).await, (1, 0));

    for commits in [false, true] {
        let mut transaction = world.store().begin().await.unwrap();
        assert!(!parts.cancel_in(&mut transaction, id).await.unwrap());
        assert!(jobs.cancel_in(&mut transaction, id).await.unwrap());
        assert!(!jobs.cancel_in(&mut transaction, id).await.unwrap());
        assert_eq!(transaction.get_job("q", id).await.unwrap(), None);
        if commits {
            transaction.commit().await.unwrap();
        } else {
            transaction.rollback().await.unwrap();
            assert_eq!(job(&jobs, id).await.id, id);
        }
    }

    assert_eq!(jobs.outcome(id).await.unwrap(), JobOutcome::Cancelled);
    // The child is gone, and the key is free.
    let left = parts.claim_batch("w", 9).await.unwrap();
    assert_eq!(crate::world::ids(&left), [next]);
}

pub async fn ct_07_a_cancellation_takes_a_running_job_from_its_worker_at_the_commit(world: World) {
    let jobs = world.queue("q");
    let id = jobs.enqueue("x").await.unwrap();
    let held = claim(&jobs, "w").await;
    let mut taken = world.inner().listen(channels::taken(&name("q"))).await.unwrap();

    let mut transaction = world.store().begin().await.unwrap();
    assert!(jobs.cancel_in(&mut transaction, id).await.unwrap());
    transaction.commit().await.unwrap();
    taken.recv().await.unwrap();
    assert!(!held.ack().await.unwrap());
}

pub async fn cd_10_a_schedule_is_added_and_removed_with_a_transaction(world: World) {
    let store = world.store();
    let reports = store.tasks::<Report>().unwrap();
    store.schedule("taken", "@daily", "other", "x").await.unwrap();
    let mut wakes = world.inner().listen(channels::schedules()).await.unwrap();

    for (commits, left) in [(false, "taken"), (true, "ada")] {
        let mut transaction = store.begin().await.unwrap();
        for (name, spec) in [("ada", "daily"), ("taken", "@daily")] {
            let refused = reports.schedule_in(&mut transaction, name, spec, Report(1)).await;
            assert!(matches!(
                refused,
                Err(Error::InvalidSpec { .. } | Error::InvalidOption { .. })
            ));
        }
        let next = reports
            .schedule_in(&mut transaction, "ada", "@every 9s", Report(1))
            .await;
        assert_eq!(next.unwrap(), NOW + 9);
        assert!(transaction.unschedule("taken").await.unwrap());
        assert!(!transaction.unschedule("taken").await.unwrap());
        if commits {
            transaction.commit().await.unwrap();
        } else {
            transaction.rollback().await.unwrap();
        }
        assert_eq!(names(&world, ScheduleQuery::default()).await, [left]);
    }

    wakes.recv().await.unwrap();
    world.advance(9).await;
    fire_due_schedules(store).await.unwrap();
    assert_eq!(claim(reports.queue(), "w").await.job().payload.as_bytes(), b"1");
}

pub async fn cd_10_an_open_change_of_one_schedule_delays_no_other(world: World) {
    if world.writers_wait() {
        return;
    }
    let store = world.store();
    for name in ["changed", "other"] {
        store.schedule(name, "@every 9s", name, "x").await.unwrap();
    }
    let mut transaction = store.begin().await.unwrap();
    assert!(transaction.unschedule("changed").await.unwrap());

    world.advance(9).await;
    fire_due_schedules(store).await.unwrap();
    claim(&world.queue("other"), "w").await;
    transaction.rollback().await.unwrap();
    fire_due_schedules(store).await.unwrap();
    assert_eq!(world.queue("changed").claim_batch("w", 9).await.unwrap().len(), 1);
}

pub async fn cd_11_schedules_are_read_and_listed_in_pages(world: World) {
    let store = world.store();
    let reports = store.tasks::<Report>().unwrap().using(|job, _| job.latest_only());
    for name in ["user 1", "user 2", "user é", "users"] {
        reports.schedule(name, "@every 9s", Report(1)).await.unwrap();
    }
    let mut code = AppCode::default();
    code.add_schedule(&world.queue("q"), "digest", "@daily", NewJob::new("x"))
        .unwrap();
    Declarations::store(store, None, code).await.unwrap();
    assert!(store.pause_schedule("user 2").await.unwrap());

    let all = ScheduleQuery::default;
    for (query, expected) in [
        (all().limit(2), &["digest", "user 1"][..]),
        (all().after("user 1").limit(2), &["user 2", "user é"]),
        (all().after("users"), &[]),
        (all().prefix("user "), &["user 1", "user 2", "user é"]),
        (all().prefix("user ").after("user 2"), &["user é"]),
        (all().prefix("user ").after("a").limit(1), &["user 1"]),
        (all().prefix("user_"), &[]),
        (all().prefix("user\0"), &[]),
        (all().limit(0), &[]),
        (all().run_time_only().limit(1), &["user 1"]),
        (all().queue(world.queue("q")), &["digest"]),
        (all().queue(&reports).paused(true), &["user 2"]),
        (all().paused(false).after("user 1").limit(1), &["user é"]),
    ] {
        assert_eq!(names(&world, query.clone()).await, expected, "{query:?}");
    }

    let expected = StoredSchedule {
        name: "user 2".to_owned(),
        spec: "@every 9s".to_owned(),
        queue: "reports".to_owned(),
        payload: "1".into(),
        next_at: NOW + 9,
        is_paused: true,
        latest_only: true,
        is_declared: false,
    };
    assert_eq!(store.get_schedule("user 2").await.unwrap(), Some(expected));
    assert!(store.get_schedule("digest").await.unwrap().unwrap().is_declared);
    assert_eq!(store.get_schedule("user").await.unwrap(), None);
}

pub async fn cd_12_a_run_time_schedule_takes_its_tasks_present_options(world: World) {
    let store = world.store();
    let reports = store.tasks::<Report>().unwrap();
    let urgent = reports.using(|job, _| job.priority(5));
    urgent.schedule("ada", "@every 9s", Report(1)).await.unwrap();

    for attempts in [7, 2] {
        let mut options = JobOptions::default();
        (options.max_attempts, options.priority) = (Some(attempts), Some(1));
        let mut code = AppCode::default();
        code.add_queue(reports.queue().clone(), SettingsChange::new(), options)
            .unwrap();
        Declarations::store(store, None, code).await.unwrap();

        world.advance(9).await;
        fire_due_schedules(store).await.unwrap();
        let held = claim(reports.queue(), "w").await;
        assert_eq!(
            (held.job().options.max_attempts, held.job().priority),
            (attempts, 5)
        );
    }
}
