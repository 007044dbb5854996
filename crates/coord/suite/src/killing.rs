//! CQ-12, CQ-13 and CP-02 with eight worker processes that are killed again and again.
//!
//! This is for engines whose stores are shared by processes. The children [`work`], and the test [kills them](limits_and_steps_hold).

use std::{collections::BTreeMap, time::Duration};

use esker_coord_runtime::{
    Attempt, CancellationToken, JobPage, Payload, Phase, SettingsChange, Store, WorkOptions,
};
use esker_testing::processes::Process;

use crate::world::{batch, events, options, queue, secs, stream};

const JOBS: usize = 100;
const LIMIT: usize = 5;
const RATE: usize = 20;

/// Runs in a child process, which passes its number.
pub async fn work(store: &Store, process: usize) {
    let jobs = queue(store, "q");
    let handler = async |job: &Attempt| {
        // Claims that were valid when the newest of them began.
        let running = jobs.jobs(JobPage::default().phase(Phase::Running)).await?;
        let now = running.iter().filter_map(|job| job.claimed_at).max();
        let valid = running.iter().filter(|job| job.claim_expires_at >= now).count();
        stream(store, "starts")
            .publish(Payload::json(&(job.claimed_at, valid))?)
            .await?;

        if job.saved::<usize>("effect").await?.is_none() {
            let mut transaction = store.begin().await?;
            transaction
                .publish("effects", Payload::json(&(job.id, process))?)
                .await?;
            job.save_in(&mut transaction, "effect", &process).await?;
            transaction.commit().await?;
        }

        // The rest of the work, in which most kills come.
        tokio::time::sleep(Duration::from_millis(100)).await;
        Ok(())
    };

    jobs.work(WorkOptions::default(), handler, CancellationToken::new())
        .await
        .unwrap();
}

/// Kills the process of every eighth effect.
pub async fn limits_and_steps_hold(store: &Store, start: impl Fn(usize) -> Process) {
    let jobs = store.queue("q", options(2, 1000)).unwrap();
    let number = |n| i64::try_from(n).unwrap();
    jobs.configure(
        SettingsChange::new()
            .concurrency(number(LIMIT))
            .rate_per(number(RATE), secs(1)),
    )
    .await
    .unwrap();
    jobs.keep_journal(true).await.unwrap();
    let ids = jobs.enqueue_batch(batch(JOBS)).await.unwrap();

    let mut workers: Vec<Process> = (0..8).map(&start).collect();
    let mut effects = stream(store, "effects").subscribe_after(0).await.unwrap();
    for n in 0..JOBS {
        let (_, process): (i64, usize) = effects.recv().await.unwrap().unwrap().payload_as().unwrap();
        if n % 8 == 0 {
            workers[process].kill();
            workers[process] = start(process);
        }
    }

    for id in &ids {
        assert_eq!(
            jobs.outcome(*id).await.unwrap(),
            esker_coord_runtime::JobOutcome::Done(None)
        );
    }
    workers.iter_mut().for_each(Process::kill);

    let read = async |name| {
        events(&stream(store, name))
            .await
            .into_iter()
            .map(|event| event.payload_as::<(i64, usize)>().unwrap())
    };
    let mut done: Vec<i64> = read("effects").await.map(|(id, _)| id).collect();
    done.sort_unstable();
    assert_eq!(done, ids);

    let mut starts = BTreeMap::<i64, usize>::new();
    for (second, valid) in read("starts").await {
        *starts.entry(second).or_default() += 1;
        assert!(
            valid <= LIMIT && starts[&second] <= RATE,
            "{valid} at once, {starts:?}"
        );
    }
}
