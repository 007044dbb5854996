//! CI-29: lists and counts of jobs across queues.

use esker_coord_runtime::{
    Budget, Error, JobList, JobListing, JobQuery, MAX_SCANNED, NewJob, Phase, Repeat, SettingsChange,
};

use crate::{
    World,
    world::{claim, secs},
};

async fn list(world: &World, query: JobQuery) -> JobListing {
    world.store().jobs(query).await.unwrap()
}

async fn listed(world: &World, query: JobQuery) -> Vec<i64> {
    list(world, query).await.jobs.iter().map(|job| job.id).collect()
}

fn counts(found: &JobListing) -> [u64; 5] {
    let counts = found.counts;
    [
        counts.ready,
        counts.scheduled,
        counts.running,
        counts.dead,
        counts.done,
    ]
}

/// Gives the tenant `acme` a done, a dead, a running, a ready and a scheduled job, in the queues `a` and `b` by turns.
async fn one_of_each(world: &World) -> [i64; 5] {
    let (a, b) = (world.queue("a"), world.queue("b"));
    a.configure(SettingsChange::new().keep_done(secs(60)))
        .await
        .unwrap();
    let new = |n: i64| {
        let job = NewJob::new(n.to_string()).tenant("acme", 9);
        job.unique(format!("unique {n}"), Repeat::Skip)
            .serial(format!("serial {}", n % 2), 9)
    };

    let done = a.enqueue(new(0)).await.unwrap();
    assert!(claim(&a, "w").await.ack().await.unwrap());
    let dead = b.enqueue(new(1)).await.unwrap();
    assert!(claim(&b, "w").await.fail(Some("broken")).await.unwrap());
    let running = a.enqueue(new(2)).await.unwrap();
    let held = claim(&a, "w").await;
    assert_eq!(held.job().tenant.as_deref(), Some("acme"));
    assert_eq!(held.job().serial_key.as_deref(), Some("serial 0"));
    assert_eq!(held.job().unique_key.as_deref(), Some("unique 2"));
    assert!(held.report(&50).await.unwrap());
    let ready = b.enqueue(new(3)).await.unwrap();
    let scheduled = a.enqueue(new(4).delay(secs(9))).await.unwrap();

    a.enqueue_batch([NewJob::new("x"), NewJob::new("x").tenant("other", 1)])
        .await
        .unwrap();
    [done, dead, running, ready, scheduled]
}

pub async fn ci_29_a_tenants_jobs_are_listed_in_every_state_with_their_keys(world: World) {
    one_of_each(&world).await;
    let found = list(&world, JobQuery::default().tenant("acme")).await;
    assert_eq!(
        (counts(&found), found.counts.is_cut, found.next),
        ([1; 5], false, None)
    );

    let states: Vec<_> = found.jobs.iter().map(|job| job.state.as_str()).collect();
    assert_eq!(states, ["scheduled", "ready", "running", "dead", "done"]);
    for (n, job) in found.jobs.iter().rev().enumerate() {
        assert_eq!(job.payload.as_bytes(), n.to_string().as_bytes());
        assert_eq!(
            (job.queue.as_str(), job.tenant.as_deref()),
            (["a", "b"][n % 2], Some("acme"))
        );
        assert_eq!(job.unique_key, Some(format!("unique {n}")));
        assert_eq!(job.serial_key, Some(format!("serial {}", n % 2)));
        assert_eq!(job.done_at, (n == 0).then(|| world.now()));
        assert_eq!(job.last_error.as_deref(), (n == 1).then_some("broken"));
        assert_eq!(job.progress.as_deref(), (n == 2).then_some("50"));
    }
}

pub async fn ci_29_filters_combine(world: World) {
    let [done, dead, running, ready, scheduled] = one_of_each(&world).await;
    let (a, b) = (world.queue("a"), world.queue("b"));
    let all = JobQuery::default;
    for (query, expected) in [
        (all().key("serial 0"), &[scheduled, running, done][..]),
        (all().key("serial 1").tenant("acme"), &[ready, dead]),
        (all().key("serial 1").tenant("other"), &[]),
        (all().key("serial 1").queue(&a), &[]),
        (all().key("unique 0"), &[done]),
        (all().key("unique 1"), &[dead]),
        (all().key("unique 2"), &[running]),
        (all().key("acme"), &[]),
        (all().tenant("ACME"), &[]),
        (all().queue(&b), &[ready, dead]),
        (all().queue(world.queue("unknown")), &[]),
        (all().queue(&a).state(JobList::Done), &[done]),
        (all().state(Phase::Running).state(Phase::Dead), &[running, dead]),
        (all().state(Phase::Scheduled), &[scheduled]),
        (all().tenant("acme").queue(&a).state(Phase::Running), &[running]),
    ] {
        assert_eq!(listed(&world, query.clone()).await, expected, "{query:?}");
        let total: u64 = counts(&list(&world, query.clone().limit(0)).await).iter().sum();
        assert_eq!(total, expected.len() as u64, "{query:?}");
    }

    assert_eq!(counts(&list(&world, all()).await), [3, 1, 1, 1, 1]);
    assert_eq!(counts(&list(&world, all().uncounted()).await), [0; 5]);
    let refused = world.store().jobs(all().tenant("a\0")).await;
    assert!(matches!(refused, Err(Error::InvalidName { .. })));
}

pub async fn ci_29_pages_follow_each_other_in_both_orders(world: World) {
    let ids = one_of_each(&world).await;
    let newest_first: Vec<_> = ids.iter().rev().copied().collect();
    let tenant = JobQuery::default().tenant("acme");
    for (query, expected) in [(tenant.clone(), &newest_first[..]), (tenant.oldest_first(), &ids)] {
        for size in [1, 2, 5] {
            let mut after = None;
            for (number, page) in (1..).zip(expected.chunks(size)) {
                let found = list(&world, query.clone().after(after).limit(size.try_into().unwrap())).await;
                assert_eq!(found.jobs.iter().map(|job| job.id).collect::<Vec<_>>(), page);
                assert_eq!(counts(&found), [1; 5]);
                after = found.next;
                assert_eq!(after.is_some(), number * size < 5);
            }
        }
    }
}

pub async fn ci_29_a_page_of_large_jobs_ends_early_and_names_the_next(world: World) {
    let large = NewJob::new(vec![b'x'; Budget::BYTES / 2]).tenant("acme", 1);
    let ids = world.queue("q").enqueue_batch(vec![large; 3]).await.unwrap();
    let query = JobQuery::default().tenant("acme");
    let found = list(&world, query.clone()).await;
    assert_eq!((found.jobs.len(), found.next), (2, Some(ids[1])));
    assert_eq!(listed(&world, query.after(found.next)).await, [ids[0]]);
}

pub async fn ci_29_a_long_list_is_paged_to_its_end_and_its_count_is_cut(world: World) {
    let (long, short) = (world.queue("long"), world.queue("short"));
    let single = short.enqueue("x").await.unwrap();
    let ids = long.enqueue_batch(vec!["x"; MAX_SCANNED + 1]).await.unwrap();

    let query = JobQuery::default().queue(&long).limit(1);
    let found = list(&world, query.clone()).await;
    assert_eq!(
        (found.jobs[0].id, found.counts.ready, found.counts.is_cut),
        (ids[MAX_SCANNED], 10_000, true)
    );
    assert_eq!(listed(&world, query.after(ids[1])).await, [ids[0]]);
    let found = list(&world, JobQuery::default().queue(&short)).await;
    assert_eq!(
        (found.jobs[0].id, counts(&found), found.counts.is_cut),
        (single, [1, 0, 0, 0, 0], false)
    );
}

pub async fn ci_29_a_job_is_listed_once_whichever_of_its_keys_match(world: World) {
    let jobs = world.queue("q");
    jobs.configure(SettingsChange::new().keep_done(secs(60)))
        .await
        .unwrap();
    let serial = || NewJob::new("x").serial("key", 9);
    let both = || serial().unique("key", Repeat::Skip);

    let done = jobs.enqueue(both()).await.unwrap();
    assert!(claim(&jobs, "w").await.ack().await.unwrap());
    let dead = jobs.enqueue(both()).await.unwrap();
    assert!(claim(&jobs, "w").await.fail(None).await.unwrap());
    let ready = jobs.enqueue(both()).await.unwrap();
    let only_unique = NewJob::new("x").unique("key", Repeat::Skip);
    let only_unique = world.queue("other").enqueue(only_unique).await.unwrap();
    let only_serial = jobs.enqueue(serial()).await.unwrap();

    let query = JobQuery::default().key("key");
    assert_eq!(counts(&list(&world, query.clone()).await), [3, 0, 0, 1, 1]);
    let mut after = None;
    for id in [only_serial, only_unique, ready, dead, done] {
        assert_eq!(listed(&world, query.clone().after(after).limit(1)).await, [id]);
        after = Some(id);
    }
}

pub async fn ci_29_a_page_has_100_jobs_by_default(world: World) {
    let ids = world.queue("q").enqueue_batch(vec!["x"; 101]).await.unwrap();
    let found = list(&world, JobQuery::default()).await;
    assert_eq!(
        (found.jobs.len(), found.next, found.counts.ready),
        (100, Some(ids[1]), 101)
    );
}
