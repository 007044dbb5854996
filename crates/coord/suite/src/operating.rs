//! CI-12 and CJ-26: what operators see of workers, and of the progress of jobs.

use esker_coord_runtime::{
    Attempt, CancellationToken, Payload, Remote, SettingsChange, WORKER_TTL_S, WorkOptions, is_unserved,
    live_workers,
};

use crate::{
    World,
    world::{NOW, claim, name, secs},
};

pub async fn ci_12_a_worker_is_listed_while_it_runs(world: World) {
    let stop = CancellationToken::new();
    let work = async |queue: &str| {
        let options = WorkOptions {
            worker: "twin".into(),
            concurrency: 3,
            ..WorkOptions::default()
        };
        let queue = world.queue(queue);
        queue.work(options, async |_| Ok(()), stop.clone()).await.unwrap();
    };

    let watch = async {
        let mut live = Vec::new();
        while is_unserved("a", &live) || is_unserved("b", &live) {
            tokio::task::yield_now().await;
            live = live_workers(world.store()).await.unwrap();
        }

        assert_eq!(live.len(), 2);
        assert!(live[0].host.as_ref().is_some_and(|host| !host.is_empty()));
        assert_eq!(
            (live[0].name.as_str(), live[0].slots, live[0].started_at),
            ("twin", 3, NOW)
        );
        assert!(is_unserved("c", &live) && !is_unserved("hook.bot", &live));
        stop.cancel();
    };

    tokio::join!(
        Box::pin(work("hook.bot")),
        Box::pin(work("a")),
        Box::pin(work("b")),
        watch
    );
    assert!(live_workers(world.store()).await.unwrap().is_empty());
}

pub async fn ci_12_the_parts_of_a_worker_are_listed_as_one(world: World) {
    for (id, name, queue) in [(1, "one", "a"), (2, "two", "a"), (3, "one", "b"), (4, "one", "c")] {
        let part = format!(r#"{{"name":"{name}","queues":["{queue}"],"slots":{id},"is_part":true}}"#);
        world.inner().register_worker(id, part).await.unwrap();
    }

    let live = live_workers(world.store()).await.unwrap();
    let listed: Vec<_> = live
        .iter()
        .map(|worker| format!("{}: {}, {}", worker.name, worker.queues.join(" "), worker.slots))
        .collect();
    assert_eq!(listed, ["one: a b c, 8", "two: a, 2"]);
}

pub async fn ci_12_an_entry_is_stale_far_from_its_renewal_in_either_direction(world: World) {
    let engine = world.inner();
    engine.register_worker(1, "killed".into()).await.unwrap();
    engine.register_worker(2, "alive".into()).await.unwrap();
    for (distance, live) in [(WORKER_TTL_S, 2), (WORKER_TTL_S + 1, 0)] {
        for now in [NOW - distance, NOW + distance] {
            world.set(now).await;
            assert_eq!(engine.registered_workers().await.unwrap().len(), live);
        }
    }
    engine.register_worker(2, "alive".into()).await.unwrap();
    // The other entry would count again if the renewal had not deleted it.
    world.set(NOW + WORKER_TTL_S).await;
    assert_eq!(
        engine.registered_workers().await.unwrap(),
        [("alive".to_owned(), NOW)]
    );
}

pub async fn cj_26_the_latest_report_stays_with_its_job(world: World) {
    let jobs = world.queue("q");
    jobs.configure(SettingsChange::new().keep_done(secs(60)))
        .await
        .unwrap();
    let progress = async |id: i64| {
        let details = world.inner().job_details(name("q"), id).await.unwrap();
        details.unwrap().facts.progress
    };
    for has_journal in [false, true] {
        jobs.keep_journal(has_journal).await.unwrap();
        let id = jobs.enqueue("x").await.unwrap();
        let held = claim(&jobs, "w").await;
        assert_eq!(progress(id).await, None);
        assert!(held.report(&[1]).await.unwrap() && held.report(&[2]).await.unwrap());
        assert_eq!(progress(id).await.unwrap(), "[2]");
        assert!(held.fail(None).await.unwrap() && !held.report(&[3]).await.unwrap());
        assert_eq!(progress(id).await.unwrap(), "[2]");

        assert!(jobs.redrive(id).await.unwrap());
        let handler = async |job: &Attempt| {
            Remote::set_result(job, Ok(Payload::new("4").decode()?));
            Ok(())
        };
        assert_eq!(jobs.work_ready(handler).await.unwrap().acked, 1);
        assert_eq!(progress(id).await.unwrap(), "[2]");
        let history = jobs.history(id).await.unwrap();
        let reports = history.iter().filter(|change| change.report.is_some());
        assert_eq!(reports.count(), if has_journal { 3 } else { 0 });
    }
}
