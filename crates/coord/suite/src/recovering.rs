//! CQ-03, CJ-21, CP-11 and CP-15: what a store remembers of claims, crashes and redrives.

use esker_coord_runtime::{
    Admission, Claim, ClaimEnd, ClaimReply, Crash, Exchange, Job, JobError, JobExtras, JobFacts, JobState,
    NewJob, ObjectKind, Payload, Repeat, SettingsChange, Start, Step, StepAction, StepCall, StepReply,
    decline, worker_waits,
};

use crate::{
    Shortcuts as _, World,
    world::{expiring, job, local, name, options, secs},
};

const RETRY: ClaimEnd = ClaimEnd::Retry {
    error: None,
    delay: 0,
};

async fn try_claim(world: &World, count: usize, admission: Admission) -> ClaimReply {
    let exchange = Exchange::claim(name("q"), local("w"), 1, count, admission);
    world.inner().exchange(exchange).await.unwrap().claims.remove(0)
}

async fn claim(world: &World) -> Claim {
    let claimed = try_claim(world, 1, Admission::All).await.jobs.remove(0);
    Claim {
        id: claimed.job.id,
        worker: local("w"),
        token: claimed.token,
    }
}

async fn end_claim(world: &World, claim: Claim, end: ClaimEnd, crash: Option<Crash>) -> bool {
    world
        .inner()
        .end_claim(name("q"), claim, end, crash)
        .await
        .unwrap()
        .is_some()
}

/// Claims the next job, and ends that claim.
async fn attempt(world: &World, end: ClaimEnd, crash: Option<Crash>) {
    assert!(end_claim(world, claim(world).await, end, crash).await);
}

async fn facts(world: &World, id: i64) -> JobFacts {
    world.job_details("q", id).await.facts
}

/// Returns a call that saves a step which is no answer to the handler, as a note is.
fn unasked(claim: &Claim, step: &str, value: &'static str) -> StepCall {
    let action = StepAction::Save(claim.clone(), value.into());
    StepCall::new(name("q"), claim.id, name(step), action)
}

async fn store(world: &World, call: StepCall) {
    assert_eq!(world.inner().step(call).await.unwrap(), StepReply::Stored(None));
}

/// Lets the next job save these steps with the value `true`, and die.
async fn die_after(world: &World, steps: &[&str]) {
    let claim = claim(world).await;
    for step in steps {
        store(world, unasked(&claim, step, "true")).await;
    }
    assert!(end_claim(world, claim, ClaimEnd::Fail(None), None).await);
}

async fn redrive_notes(world: &World, id: i64) -> Vec<Step> {
    let mut steps = world
        .inner()
        .steps(name("q"), id, String::new())
        .await
        .unwrap()
        .unwrap_or_default();
    steps.retain(|step| step.name.ends_with("(redriven)"));
    steps
}

fn redrive_note(attempt: &str, order: i64, time: i64) -> Step {
    let mut note = Step::default();
    note.name = format!("{attempt} (redriven)");
    note.value = Some("true".into());
    note.begin_order = Some(order);
    note.created_at = time;
    note.answered_at = Some(time);
    note
}

pub async fn cj_21_a_crash_is_stored_until_the_next_claim_ends(world: World) {
    let jobs = world.queue_with("q", options(10, 99));
    let id = jobs.enqueue("x").await.unwrap();

    for (end, crash) in [
        (RETRY, Crash::Worker),
        (ClaimEnd::Release, Crash::Process),
        (ClaimEnd::Snooze(1), Crash::Worker),
    ] {
        attempt(&world, end.clone(), Some(crash)).await;
        world.advance(1).await;
        let next = claim(&world).await;
        let invalid = Claim {
            token: 2,
            ..next.clone()
        };
        assert!(!end_claim(&world, invalid, end.clone(), None).await);
        assert_eq!(facts(&world, id).await.crash, Some(crash), "{end:?}");

        assert!(end_claim(&world, next, end.clone(), None).await);
        assert_eq!(facts(&world, id).await.crash, None, "{end:?}");
        world.advance(1).await;
    }

    attempt(&world, RETRY, Some(Crash::Worker)).await;
    let sleep = StepAction::Sleep(claim(&world).await);
    store(&world, StepCall::new(name("q"), id, name("nap"), sleep)).await;
    assert_eq!(facts(&world, id).await.crash, None);

    attempt(&world, RETRY, Some(Crash::Worker)).await;
    attempt(&world, ClaimEnd::Fail(None), Some(Crash::Worker)).await;
    assert_eq!(facts(&world, id).await.crash, None);
    assert!(jobs.redrive(id).await.unwrap());
    assert_eq!(facts(&world, id).await.crash, None);
}

pub async fn cj_21_only_a_last_attempt_after_a_crash_of_the_worker_is_a_suspect(world: World) {
    for (crash, max_attempts, isolate, is_suspect) in [
        (Some(Crash::Worker), 2, true, true),
        (Some(Crash::Worker), 3, true, false),
        (Some(Crash::Process), 2, true, false),
        (None, 2, true, false),
        (Some(Crash::Worker), 2, false, false),
    ] {
        let jobs = world.queue_with("q", options(10, max_attempts));
        jobs.configure(SettingsChange::new().isolate(isolate))
            .await
            .unwrap();

        // PostgreSQL has a faster statement for a single job.
        for count in [1, 9] {
            let id = jobs.enqueue("x").await.unwrap();
            attempt(&world, RETRY, crash).await;

            let reply = try_claim(&world, count, Admission::NoSuspects).await;
            let case = format!("{crash:?}, {max_attempts} attempts, isolate {isolate}, count {count}");
            assert_eq!(reply.jobs.is_empty(), is_suspect, "{case}");
            assert_eq!(
                reply.risky.is_some_and(|job| job.is_suspect),
                is_suspect,
                "{case}"
            );

            let (claimed, is_marked) = world
                .inner()
                .claim_marked(name("q"), local("w"), 2, count)
                .await
                .unwrap();
            assert_eq!(
                (claimed.len(), is_marked),
                (usize::from(is_suspect), is_suspect),
                "{case}"
            );
            assert!(jobs.cancel(id).await.unwrap());
        }
    }
}

pub async fn cx_15_a_crash_is_among_the_rows_of_its_queue(world: World) {
    let Some(tables) = world.inner().tables() else {
        return;
    };
    let ids = world
        .queue("q")
        .enqueue_batch(["crashes", "waits"])
        .await
        .unwrap();
    attempt(&world, RETRY, Some(Crash::Worker)).await;

    let mut copy = Vec::new();
    for &table in ObjectKind::Queue.tables() {
        let rows = tables.read(table, "q".to_owned(), table.cursor(None));
        copy.push((table, rows.await.unwrap()));
    }
    tables.clear(ObjectKind::Queue, "q".to_owned()).await.unwrap();
    for (table, rows) in copy {
        tables.write(table, "q".to_owned(), rows).await.unwrap();
    }

    assert_eq!(facts(&world, ids[0]).await.crash, Some(Crash::Worker));
    assert_eq!(facts(&world, ids[1]).await.crash, None);
}

pub async fn cj_21_an_attempt_that_is_taken_back_outlives_its_claim(world: World) {
    let jobs = world.queue_with("q", options(10, 2));
    for (counts, token, state) in [
        (&[1][..], 1, JobState::Processing),
        (&[1, 2], 1, JobState::Dead),
        (&[1], 2, JobState::Dead),
    ] {
        let id = jobs.enqueue("x").await.unwrap();
        attempt(&world, RETRY, None).await;
        let given = Claim {
            token,
            ..claim(&world).await
        };
        for count in counts {
            world
                .inner()
                .set_attempts(name("q"), given.clone(), *count)
                .await
                .unwrap();
        }

        world.advance(11).await;
        try_claim(&world, 1, Admission::All).await;
        let found = job(&jobs, id).await;
        assert_eq!((found.state, found.attempts), (state, 2));
        jobs.cancel(id).await.unwrap();
    }
}

pub async fn cj_46_a_claim_returns_each_job_that_it_marks_as_dead_once(world: World) {
    let jobs = world.queue_with("q", options(10, 2));
    let exhausted = jobs.enqueue(NewJob::new("x").max_attempts(1)).await.unwrap();
    let expired_in_claim = jobs.enqueue(expiring("x", 5)).await.unwrap();
    jobs.enqueue("lives").await.unwrap();
    assert_eq!(try_claim(&world, 9, Admission::All).await.dead, []);
    let expired = jobs.enqueue(expiring("x", 11)).await.unwrap();
    jobs.enqueue(expiring("lives", 12)).await.unwrap();
    world.queue("other").enqueue("lives").await.unwrap();
    world.advance(11).await;

    let mut exchange = Exchange::claim(name("q"), local("w"), 1, 1, Admission::All);
    let other = Exchange::claim(name("other"), local("w"), 1, 1, Admission::All);
    exchange.claims.extend(other.claims);
    let mut replies = world.inner().exchange(exchange).await.unwrap().claims;
    replies[0].dead.sort_by_key(|job| job.id);

    let mut expected = Vec::new();
    for id in [exhausted, expired_in_claim, expired] {
        expected.push(Job {
            payload: Payload::from(""),
            ..job(&jobs, id).await
        });
    }
    assert_eq!((&replies[0].dead, &replies[1].dead), (&expected, &Vec::new()));
    assert_eq!(try_claim(&world, 9, Admission::All).await.dead, []);
}

pub async fn cj_47_a_last_attempt_that_has_expired_among_others_runs_once_more(world: World) {
    let plain = || NewJob::new("x");
    for (new, crash, admission, isolate, is_spared) in [
        (plain(), None, Admission::NoSuspects, true, true),
        (plain(), None, Admission::NoLastAttempts, true, true),
        (plain().serial("key", 1), None, Admission::NoSuspects, true, true),
        (plain(), Some(Crash::Process), Admission::NoSuspects, true, true),
        (plain(), None, Admission::All, true, false),
        (plain(), None, Admission::NoSuspects, false, false),
        (plain().max_attempts(1), None, Admission::NoSuspects, true, false),
        (expiring("x", 11), None, Admission::NoSuspects, true, false),
    ] {
        let case = format!("{new:?}, {crash:?}, {admission:?}, isolate {isolate}");
        let jobs = world.queue_with("q", options(10, 2));
        jobs.configure(SettingsChange::new().isolate(isolate))
            .await
            .unwrap();
        let id = jobs.enqueue(new).await.unwrap();
        if job(&jobs, id).await.options.max_attempts == 2 {
            attempt(&world, RETRY, crash).await;
        }
        claim(&world).await;

        world.advance(11).await;
        let reply = try_claim(&world, 9, admission).await;
        let is_suspect = reply.risky.is_some_and(|job| job.is_suspect);
        assert_eq!(
            (is_suspect, reply.dead.is_empty()),
            (is_spared, is_spared),
            "{case}"
        );

        if is_spared {
            let alone = try_claim(&world, 9, Admission::UpToSuspect).await;
            assert_eq!(
                (alone.claimed_suspect(), alone.jobs[0].job.attempts),
                (Some(id), 2)
            );
            world.advance(11).await;
            try_claim(&world, 9, admission).await;
        }
        assert_eq!(job(&jobs, id).await.state, JobState::Dead, "{case}");
    }
}

pub async fn cj_47_one_claim_spares_all_last_attempts_and_a_sweep_spares_none(world: World) {
    let jobs = world.queue_with("q", options(10, 2));
    for (sweeps, expected) in [(true, (JobState::Dead, 2)), (false, (JobState::Processing, 1))] {
        let ids = jobs.enqueue_batch(["x"; 3]).await.unwrap();
        for _ in 0..2 {
            assert_eq!(try_claim(&world, 3, Admission::All).await.jobs.len(), 3);
            world.advance(11).await;
        }

        if sweeps {
            jobs.sweep_expired().await.unwrap();
        } else {
            try_claim(&world, 1, Admission::NoSuspects).await;
        }
        for id in ids {
            let found = job(&jobs, id).await;
            assert_eq!((found.state, found.attempts), expected);
        }
    }
}

pub async fn cj_47_a_job_that_has_had_its_run_alone_is_not_spared(world: World) {
    let jobs = world.queue_with("q", options(10, 2));
    let id = jobs.enqueue("x").await.unwrap();
    claim(&world).await;
    world.advance(11).await;
    assert_eq!(
        try_claim(&world, 9, Admission::UpToSuspect)
            .await
            .claimed_suspect(),
        Some(id)
    );

    world.advance(11).await;
    let reply = try_claim(&world, 9, Admission::UpToSuspect).await;
    assert_eq!((reply.jobs.len(), reply.dead.len()), (0, 1));
}

pub async fn ci_21_a_refused_job_waits_from_its_first_refusal_until_it_runs(world: World) {
    let jobs = world.queue("q");
    let end_ready_jobs = async |error: fn(&Job) -> JobError| {
        jobs.work_ready(async |job| Err(error(job))).await.unwrap();
    };
    let refuse = |job: &Job| decline(job, "ImportError: no such task\nat line 1", 3600).unwrap();
    let waited = async || {
        let waits = worker_waits(world.store(), vec![name("other"), name("q")])
            .await
            .unwrap();
        assert!(
            waits
                .iter()
                .all(|(queue, wait)| queue == "q" && wait.reason == "ImportError: no such task")
        );
        waits.get("q").map(|wait| (wait.job, wait.waited_s))
    };

    jobs.enqueue(NewJob::new("later").start(Start::After(100)))
        .await
        .unwrap();
    let first = jobs.enqueue(NewJob::new("first").tenant("ann", 1)).await.unwrap();
    assert_eq!(waited().await, None);
    end_ready_jobs(refuse).await;
    assert_eq!(waited().await, Some((first, 0)));

    for round in 1..=6 {
        world.advance(60).await;
        end_ready_jobs(refuse).await;
        world.advance(1).await;
        assert_eq!(waited().await, Some((first, 61 * round)));
    }

    // A worker has run them. They keep their errors, and are soon due again.
    world.advance(60).await;
    end_ready_jobs(|_| JobError::snooze_for(secs(60))).await;
    assert_eq!(waited().await, None);
}

pub async fn ci_21_a_hundred_refused_jobs_of_each_queue_are_read(world: World) {
    for (queue, count) in [("a", 101), ("b", 1)] {
        let jobs = world.queue(queue);
        jobs.enqueue_batch(vec!["x"; count]).await.unwrap();
        jobs.work_ready(async |job| Err(decline(job, "no such task", 3600).unwrap()))
            .await
            .unwrap();
    }

    let refused = world
        .inner()
        .declined_jobs(vec![name("a"), name("b")])
        .await
        .unwrap();
    let count = |queue| refused.iter().filter(|job| job.queue == queue).count();
    assert_eq!(["a", "b"].map(count), [100, 1]);
}

pub async fn cp_11_a_valid_claim_can_begin_to_count_attempts_per_step(world: World) {
    let per_step = JobExtras {
        attempts_per_step: true,
        ..JobExtras::default()
    };

    let jobs = world.queue_with("q", options(10, 2));
    for (new, token, state) in [
        (NewJob::new("x"), 1, JobState::Processing),
        (NewJob::new("x").tenant("ann", 3), 1, JobState::Processing),
        (NewJob::new("x"), 2, JobState::Dead),
    ] {
        let id = jobs.enqueue(new).await.unwrap();
        let mut expected = facts(&world, id).await.options.unwrap_or_default();
        attempt(&world, RETRY, None).await;
        let last = claim(&world).await;

        let given = Claim {
            token,
            ..last.clone()
        };
        expected.attempts_per_step = given == last;
        world
            .inner()
            .add_options(name("q"), given, per_step.clone())
            .await
            .unwrap();
        assert_eq!(facts(&world, id).await.options.unwrap_or_default(), expected);

        store(&world, unasked(&last, "pay", "1")).await;
        world.advance(11).await;
        try_claim(&world, 1, Admission::All).await;
        let found = job(&jobs, id).await;
        assert_eq!((found.state, found.attempts), (state, 2));
        jobs.cancel(id).await.unwrap();
    }
}

pub async fn cp_15_a_redrive_notes_each_fatal_error_once(world: World) {
    let jobs = world.queue("q");
    let ids = jobs.enqueue_batch(["first", "second"]).await.unwrap();
    die_after(&world, &["a (fatal)", "b (fatal) ü (fatal)", "refund"]).await;
    die_after(&world, &["a (fatal)"]).await;

    world.advance(5).await;
    assert!(jobs.redrive(ids[0]).await.unwrap());
    let mut expected = vec![
        redrive_note("a", 4, world.now()),
        redrive_note("b (fatal) ü", 4, world.now()),
    ];
    assert_eq!(redrive_notes(&world, ids[0]).await, expected);
    assert_eq!(redrive_notes(&world, ids[1]).await, []);

    die_after(&world, &["c (attempt 2) (fatal)"]).await;
    world.advance(5).await;
    assert_eq!(jobs.redrive_all().await.unwrap(), 2);
    expected.push(redrive_note("c (attempt 2)", 6, world.now()));
    assert_eq!(redrive_notes(&world, ids[0]).await, expected);
    assert_eq!(
        redrive_notes(&world, ids[1]).await,
        [redrive_note("a", 2, world.now())]
    );
}

pub async fn cx_16_a_redrive_in_slices_treats_steps_as_the_atomic_call_does(world: World) {
    let jobs = world.queue("q");
    let id = jobs
        .enqueue(NewJob::new("x").unique("key", Repeat::Skip))
        .await
        .unwrap();
    die_after(&world, &["a (fatal)"]).await;

    let mut redrive = jobs.redrive_in_slices().await.unwrap();
    assert_eq!(redrive.finish().await.unwrap(), 1);
    assert_eq!(
        redrive_notes(&world, id).await,
        [redrive_note("a", 2, world.now())]
    );
    // A job with steps counts as begun, so it frees its unique key at once (CI-02).
    assert_eq!(jobs.find_by_unique_key("key").await.unwrap(), None);
}

pub async fn cp_15_a_redrive_from_a_step_notes_only_the_errors_that_stay(world: World) {
    let jobs = world.queue("q");
    let id = jobs.enqueue("x").await.unwrap();
    die_after(&world, &["a (fatal)", "b", "b (fatal)"]).await;
    assert!(jobs.redrive_from(id, "b").await.unwrap());
    assert_eq!(
        redrive_notes(&world, id).await,
        [redrive_note("a", 2, world.now())]
    );
}

pub async fn cp_15_a_step_that_only_looks_like_a_fatal_error_gets_no_note(world: World) {
    let jobs = world.queue("q");
    let id = jobs.enqueue("x").await.unwrap();
    let claim = claim(&world).await;

    let mut answer = unasked(&claim, "answer (fatal)", "true");
    answer.delivers_value = true;
    let signal = StepCall::new(
        name("q"),
        id,
        name("signal (fatal)"),
        StepAction::Signal("true".into()),
    );
    for call in [answer, signal, unasked(&claim, "value (fatal)", "1")] {
        store(&world, call).await;
    }
    assert!(end_claim(&world, claim, ClaimEnd::Release, None).await);
    die_after(&world, &["case (FATAL)", "space(fatal)", "not (fatal) at all"]).await;

    assert!(jobs.redrive(id).await.unwrap());
    assert_eq!(redrive_notes(&world, id).await, []);
}

/// Neither another call of the same worker nor another worker's call with the same token counts.
pub async fn cq_03_the_claims_of_a_call_are_found_by_its_token(world: World) {
    let queue = world.queue("q");
    let crashed = queue.enqueue("crashed").await.unwrap();
    attempt(&world, RETRY, Some(Crash::Process)).await;
    let single = queue
        .enqueue(NewJob::new("single").max_attempts(1))
        .await
        .unwrap();
    queue.enqueue_batch(["other call", "other worker"]).await.unwrap();

    for (worker, token, count) in [("w", 7, 2), ("w", 8, 1), ("v", 7, 1)] {
        let exchange = Exchange::claim(name("q"), local(worker), token, count, Admission::All);
        world.inner().exchange(exchange).await.unwrap();
    }
    let find = async |queue| {
        let mut found = world
            .inner()
            .find_claims(name(queue), local("w"), 7)
            .await
            .unwrap();
        found.sort_by_key(|(id, _)| *id);
        found
    };

    // A claim is still valid in the second of its deadline.
    world.advance(queue.options().visibility_timeout_s).await;
    assert_eq!(find("q").await, [(crashed, Some(Crash::Process)), (single, None)]);
    assert_eq!(find("other").await, []);
    world.advance(1).await;
    assert_eq!(find("q").await, []);
}

pub async fn cj_45_the_store_says_whether_a_retry_has_killed_its_job(world: World) {
    let jobs = world.queue("q");
    jobs.enqueue(NewJob::new("x").max_attempts(2)).await.unwrap();
    // The second claim is the last attempt, but its count is lowered behind the worker's back.
    for (attempts, state) in [
        (1, JobState::Pending),
        (1, JobState::Pending),
        (2, JobState::Dead),
    ] {
        let (engine, claim) = (world.inner(), claim(&world).await);
        engine
            .set_attempts(name("q"), claim.clone(), attempts)
            .await
            .unwrap();
        let retry = ClaimEnd::Retry {
            error: None,
            delay: 0,
        };
        for expected in [Some(state), None] {
            let ending = engine.end_claim(name("q"), claim.clone(), retry.clone(), None);
            assert_eq!(ending.await.unwrap(), expected);
        }
    }
}
