//! Tests of the cost of listings, in steps of SQLite's virtual machine.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use esker_coord_api::{CheckedJob, JobQuery, Name, NewJob, QueueOptions, ScheduleQuery};
use rusqlite::Connection;

use super::listing;
use crate::{queues::new_jobs, schedules, schema::in_memory};

const NOW: i64 = 1_000_000;

/// The steps of the second call of `work`, whose statements are then prepared.
fn steps(conn: &mut Connection, work: impl Fn(&Connection)) -> u64 {
    work(conn);
    let steps = Arc::new(AtomicU64::new(0));
    let counted = Arc::clone(&steps);
    let count = move || counted.fetch_add(1, Relaxed) == u64::MAX;
    conn.progress_handler(1, Some(count)).unwrap();
    work(conn);
    conn.progress_handler(0, None::<fn() -> bool>).unwrap();
    steps.load(Relaxed)
}

#[test]
fn ci_29_a_listing_by_tenant_or_key_costs_the_same_among_more_jobs() {
    let mut conn = in_memory();
    conn.set_prepared_statement_cache_capacity(256);
    let add = |conn: &Connection, owner: &str, count| {
        let job = NewJob::new("x").tenant(owner, 1).serial(owner, 1);
        let checked = CheckedJob::batch(vec![job; count], QueueOptions::default()).unwrap();
        new_jobs::insert(conn, &Name::new("q").unwrap(), &checked, NOW).unwrap();
    };
    let costs = |conn: &mut Connection| {
        [JobQuery::default().tenant("b"), JobQuery::default().key("b")].map(|query| {
            steps(conn, |conn| {
                assert_eq!(listing::list(conn, &query, NOW).unwrap().jobs.len(), 9);
            })
        })
    };

    for (owner, count) in [("a", 1), ("b", 9), ("c", 1)] {
        add(&conn, owner, count);
    }
    let among_few = costs(&mut conn);
    add(&conn, "a", 500);
    add(&conn, "c", 500);
    assert_eq!(costs(&mut conn), among_few);
}

#[test]
fn cd_11_an_idle_runner_and_a_page_do_not_read_50_000_schedules() {
    let mut conn = in_memory();
    let add = "WITH RECURSIVE numbers (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM numbers WHERE n < 50000) \
        INSERT INTO esker_schedules (name, spec, next_at, queue, priority, max_attempts, visibility_timeout_s, backoff_base_s, payload) \
        SELECT 's' || n, '@every 100s', ?1 + n, 'q', 0, 3, 300, 5, x'' FROM numbers";
    conn.execute(add, [NOW]).unwrap();

    let spent = steps(&mut conn, |conn| {
        assert!(schedules::longest_due(conn, NOW).unwrap().0.is_empty());
        assert_eq!(schedules::next(conn, &[]).unwrap(), Some(NOW + 1));
        let page = ScheduleQuery::default().after("s4").limit(5);
        assert_eq!(schedules::list(conn, &page).unwrap().len(), 5);
    });
    assert!((1..500).contains(&spent), "{spent} steps");
}
