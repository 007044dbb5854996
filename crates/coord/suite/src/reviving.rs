//! CJ-12 and CI-02: unique keys of jobs that are over, and of those that come back to life.

use esker_coord_runtime::{Attempt, JobError, JobState, NewJob, Queue, Repeat};

use crate::{
    World,
    world::{claim, dead, job, options, secs},
};

fn keyed(repeat: Repeat) -> NewJob {
    NewJob::new("x").unique("k", repeat)
}

pub async fn cj_12_a_job_that_is_over_keeps_no_other_out(world: World) {
    for repeat in [
        Repeat::Skip,
        Repeat::SkipUntilDone,
        Repeat::Replace,
        Repeat::Postpone,
    ] {
        let jobs = world.queue(repeat.as_str());
        let old = jobs.enqueue(keyed(repeat).expires_in(secs(5))).await.unwrap();
        world.advance(5).await;
        let new = jobs.enqueue(keyed(repeat)).await.unwrap();
        assert_eq!(
            (claim(&jobs, "w").await.job().id, job(&jobs, old).await.state),
            (new, JobState::Dead)
        );
    }
    let jobs = world.queue_with("q", options(10, 1));
    let old = jobs.enqueue(keyed(Repeat::SkipUntilDone)).await.unwrap();
    claim(&jobs, "w").await;
    world.advance(10).await;
    assert_eq!(jobs.enqueue(keyed(Repeat::Skip)).await.unwrap(), old);
    world.advance(1).await;
    assert!(jobs.enqueue(keyed(Repeat::Skip)).await.unwrap() > old);
}

pub async fn cj_12_a_job_that_is_given_back_unstarted_has_its_key_again(world: World) {
    let jobs = world.queue("q");
    let first = jobs.enqueue(keyed(Repeat::Skip)).await.unwrap();
    assert!(claim(&jobs, "w").await.release().await.unwrap());
    assert_eq!(jobs.enqueue(keyed(Repeat::Skip)).await.unwrap(), first);
    // Unless another has taken it meanwhile.
    let held = claim(&jobs, "w").await;
    let second = jobs.enqueue(keyed(Repeat::Skip)).await.unwrap();
    assert!(second > first && held.release().await.unwrap());
    assert_eq!(jobs.enqueue(keyed(Repeat::Skip)).await.unwrap(), second);
}

pub async fn ci_02_a_redriven_job_takes_its_unique_key_or_stays_dead(world: World) {
    let jobs = world.queue("q");
    let mut ids = Vec::new();
    for new in [
        keyed(Repeat::Skip),
        keyed(Repeat::SkipUntilDone),
        NewJob::new("plain"),
    ] {
        ids.push(jobs.enqueue(new).await.unwrap());
        assert!(claim(&jobs, "w").await.fail(None).await.unwrap());
    }
    assert_eq!(jobs.redrive_all().await.unwrap(), 2);
    assert!(dead(&jobs).await[0].id == ids[1] && !jobs.redrive(ids[1]).await.unwrap());
    assert_eq!(jobs.enqueue(keyed(Repeat::Skip)).await.unwrap(), ids[0]);
    assert!(jobs.cancel(ids[0]).await.unwrap() && jobs.redrive(ids[1]).await.unwrap());
    assert_eq!(jobs.claim_batch("w", 9).await.unwrap().len(), 2);
    assert_eq!(jobs.enqueue(keyed(Repeat::Skip)).await.unwrap(), ids[1]);
}

pub async fn cj_12_a_key_may_be_as_long_as_a_url(world: World) {
    let jobs = world.queue(&"q".repeat(200));
    // Letters without a pattern, which no index can compress.
    let mut random = esker_testing::random::Random::new(1);
    let long: String = (0..2048)
        .map(|_| char::from(b'0' + u8::try_from(random.below(75)).unwrap()))
        .collect();
    let new = |key: &str| NewJob::new("x").unique(key, Repeat::Skip).serial(key, 1);
    let id = jobs.enqueue(new(&long)).await.unwrap();
    assert_eq!(jobs.enqueue(new(&long)).await.unwrap(), id);
    assert!(jobs.enqueue(new(&format!("{long}x"))).await.is_err());
    assert_eq!(claim(&jobs, "w").await.job().id, id);
}

/// Enqueues a job, and lets it die after its step `read`.
async fn dead_after_a_step(jobs: &Queue, new: NewJob) -> i64 {
    let id = jobs.enqueue(new).await.unwrap();
    let handler = async |job: &Attempt| {
        job.step("read", async || Ok(())).await?;
        Err(JobError::fail("a bug"))
    };
    assert_eq!(jobs.work_ready(handler).await.unwrap().failed, 1);
    id
}

pub async fn ci_02_a_redriven_job_with_steps_has_begun(world: World) {
    for repeat in [Repeat::Skip, Repeat::Replace, Repeat::Postpone] {
        let jobs = world.queue(repeat.as_str());
        let old = dead_after_a_step(&jobs, keyed(repeat)).await;
        assert!(jobs.redrive(old).await.unwrap());
        assert!(jobs.enqueue(keyed(repeat)).await.unwrap() > old);
        assert_eq!(jobs.claim_batch("w", 9).await.unwrap().len(), 2);
    }
    let jobs = world.queue("until done");
    let old = dead_after_a_step(&jobs, keyed(Repeat::SkipUntilDone)).await;
    assert_eq!(jobs.redrive_all().await.unwrap(), 1);
    assert_eq!(jobs.enqueue(keyed(Repeat::Replace)).await.unwrap(), old);

    let jobs = world.queue("from the start");
    let old = dead_after_a_step(&jobs, keyed(Repeat::Skip)).await;
    assert!(jobs.redrive_from(old, "read").await.unwrap());
    assert_eq!(jobs.enqueue(keyed(Repeat::Skip)).await.unwrap(), old);
}

pub async fn ci_02_a_redriven_job_with_steps_waits_for_its_serial_key(world: World) {
    let jobs = world.queue("q");
    let new = || keyed(Repeat::Skip).serial("s", 2);
    let old = dead_after_a_step(&jobs, new()).await;
    let mut running = Vec::new();
    for _ in 0..2 {
        jobs.enqueue(new()).await.unwrap();
        running.push(claim(&jobs, "w").await);
    }
    assert!(jobs.redrive(old).await.unwrap());
    assert!(jobs.enqueue(new()).await.unwrap() > old);
    assert!(jobs.claim_one("w").await.unwrap().is_none());
    assert!(running[0].ack().await.unwrap());
    assert_eq!(claim(&jobs, "w").await.job().id, old);
}
