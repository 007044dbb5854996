//! Tests of the cost of a claim, in steps of SQLite's virtual machine. It depends on the jobs that the claim returns,
//! not on those in the queue (CQ-08).

use std::time::Duration;

use esker_coord_api::{
    Admission, ClaimRequest, Claimed, LocalName, MAX_EXPIRED_PER_CLAIM, Name, NewJob, QueueOptions, Start,
};
use esker_testing::thorough::scaled;
use rusqlite::{Connection, StatementStatus};

use super::{acks, claims, dead, expired, jobs, keys, new_jobs, polls};
use crate::schema::in_memory;

const NOW: i64 = 1_000_000;

struct Backlog {
    conn: Connection,
    queue: Name,
    worker: LocalName,
}

impl Backlog {
    fn new() -> Self {
        let conn = in_memory();
        conn.set_prepared_statement_cache_capacity(256);
        Self {
            conn,
            queue: Name::new("jobs").unwrap(),
            worker: LocalName::new("worker").unwrap(),
        }
    }

    fn enqueue(&self, count: usize, job: impl Into<NewJob>) {
        let job = esker_coord_api::CheckedJob::batch([job], QueueOptions::default())
            .unwrap()
            .remove(0);
        new_jobs::insert(&self.conn, &self.queue, &vec![job; count], NOW).unwrap();
    }

    fn claim(&self, n: usize) -> usize {
        self.claim_at(n, NOW).len()
    }

    fn claim_at(&self, n: usize, now: i64) -> Vec<Claimed> {
        claims::claim(
            &self.conn,
            &ClaimRequest::new(self.queue.clone(), n, Admission::All),
            &self.worker,
            1,
            now,
        )
        .unwrap()
        .jobs
    }

    /// The steps of these statements since the last call.
    fn steps(&self, statements: &[&str]) -> i32 {
        self.counts(statements, StatementStatus::VmStep).iter().sum()
    }

    /// SQLite's counter for each statement since the last call.
    fn counts(&self, statements: &[&str], what: StatementStatus) -> Vec<i32> {
        let count = |sql: &&str| self.conn.prepare_cached(sql).unwrap().reset_status(what);
        statements.iter().map(count).collect()
    }

    /// The steps of a claim of eight jobs, of a check for work, and of a search for the next ready time.
    fn cost(&self) -> [i32; 3] {
        let claim = [
            jobs::FIND_QUEUE,
            expired::EXPIRED_CLAIMS,
            expired::EXPIRED_JOBS,
            claims::FIRST_PRIORITY,
            claims::NEXT_PRIORITY,
            claims::DUE,
            claims::CLAIM,
        ];
        let check = [
            jobs::FIND_QUEUE,
            polls::HAS_EXPIRED,
            claims::FIRST_PRIORITY,
            claims::NEXT_PRIORITY,
            polls::FIRST_READY,
            polls::FIRST_DEADLINE,
        ];

        // This prepares the statements, so that the first use costs nothing more.
        self.steps(&claim);
        assert_eq!(self.claim(8), 8);
        let claimed = self.steps(&claim);

        self.steps(&check);
        assert!(polls::has_work(&self.conn, &self.queue, NOW).unwrap());
        let checked = self.steps(&check);

        assert_eq!(
            polls::next_ready(&self.conn, &self.queue, NOW).unwrap(),
            Some(NOW)
        );
        [claimed, checked, self.steps(&check)]
    }
}

/// Adds this number of jobs.
type Fill = fn(&Backlog, usize);

const KINDS: [(&str, Fill); 7] = [
    ("ready", |backlog, count| {
        backlog.enqueue(count, "x");
    }),
    ("delayed, of a higher priority", |backlog, count| {
        backlog.enqueue(count, NewJob::new("x").start(Start::After(1)).priority(9));
    }),
    ("claimed", |backlog, count| {
        backlog.enqueue(count, "x");
        assert_eq!(backlog.claim(count), count);
    }),
    ("waiting for another with their key", |backlog, count| {
        backlog.enqueue(count, NewJob::new("x").serial("key", 1).priority(9));
        assert_eq!(backlog.claim(count), 1);
    }),
    ("claimed and expired", |backlog, count| {
        backlog.enqueue(count, NewJob::new("x").expires_in(Duration::from_secs(1)));
        assert_eq!(backlog.claim(count), count);
        let expire = "UPDATE esker_jobs SET expires_at = ?1 WHERE state = 'final_attempt'";
        assert_eq!(backlog.conn.execute(expire, [NOW - 1]).unwrap(), count);
    }),
    ("claimed for the last time", |backlog, count| {
        backlog.enqueue(count, NewJob::new("x").max_attempts(1));
        assert_eq!(backlog.claim(count), count);
    }),
    ("dead", |backlog, count| {
        backlog.enqueue(count, NewJob::new("x").expires_in(Duration::ZERO));
        let swept = dead::sweep_expired(&backlog.conn, &backlog.queue, NOW).unwrap();
        assert_eq!(swept, count as u64);
    }),
];

#[test]
fn cq_08_the_cost_of_a_claim_does_not_depend_on_the_queue() {
    for (kind, fill) in KINDS {
        let [few, many] = [1000, scaled(5000, 100_000)].map(|count| {
            let backlog = Backlog::new();
            fill(&backlog, count);
            backlog.enqueue(16, "x");
            backlog.cost()
        });
        assert_eq!(few, many, "{kind}");
    }
}

#[test]
fn cq_08_a_job_with_a_key_ends_at_the_same_cost_however_many_wait_for_it() {
    let [few, many] = [1000, scaled(5000, 100_000)].map(|count| {
        let backlog = Backlog::new();
        backlog.enqueue(count, NewJob::new("x").serial("key", 2));
        let end = || {
            let claimed = backlog.claim_at(8, NOW);
            assert_eq!(claimed.len(), 2);
            for Claimed { job, token } in claimed {
                let (id, worker) = (job.id, backlog.worker.clone());
                let claim = esker_coord_api::Claim { id, worker, token };
                acks::delete_claimed(&backlog.conn, &backlog.queue, &[claim], NOW).unwrap();
            }
            backlog.steps(&[keys::SETTLE, jobs::FEATURES_IN_USE, acks::ACK, claims::DUE])
        };
        // The first use prepares the statements.
        end();
        end()
    });
    assert_eq!(few, many);
}

#[test]
fn cq_08_expired_claims_cost_a_claim_the_same_at_any_number() {
    const SECONDS: i64 = 20;
    let statements = [
        expired::EXPIRED_CLAIMS,
        expired::MARK_CLAIM_EXPIRED,
        expired::NEXT_EXPIRY,
        expired::EXPIRED_IN_SECOND,
        claims::DUE,
        claims::CLAIM,
    ];

    let [few, many] = [22_000, 66_000].map(|count| {
        let backlog = Backlog::new();
        backlog.enqueue(count, "x");
        backlog.enqueue(1, NewJob::new("urgent").priority(9));

        // The urgent job is claimed first, and its claim is renewed until the last second.
        let urgent = backlog.claim_at(1, NOW)[0].job.id;
        for second in 1..=SECONDS {
            backlog.claim_at(count / 20, NOW + second);
        }
        let renew = "UPDATE esker_jobs SET claim_expires_at = claim_expires_at + ?1 WHERE id = ?2";
        backlog.conn.execute(renew, [SECONDS, urgent]).unwrap();

        backlog.steps(&statements);
        let claimed = backlog.claim_at(8, NOW + 1000);
        assert_eq!((claimed.len(), claimed[0].job.id), (8, urgent));
        backlog.steps(&statements)
    });
    assert_eq!(few, many);
}

#[test]
fn cq_08_a_claim_and_its_acks_run_one_statement_for_each_job_and_a_few_more() {
    let backlog = Backlog::new();
    backlog.enqueue(16, "x");
    let statements = [
        jobs::FIND_QUEUE,
        expired::EXPIRED_CLAIMS,
        expired::EXPIRED_JOBS,
        claims::FIRST_PRIORITY,
        claims::NEXT_PRIORITY,
        claims::DUE,
        claims::CLAIM,
        jobs::FEATURES_IN_USE,
        acks::ACK,
        jobs::DELETE_PAYLOAD,
    ];

    backlog.counts(&statements, StatementStatus::Run);
    let claimed = claims::claim(
        &backlog.conn,
        &ClaimRequest::new(backlog.queue.clone(), 8, Admission::All),
        &backlog.worker,
        1,
        NOW,
    )
    .unwrap()
    .jobs;
    let runs = backlog.counts(&statements, StatementStatus::Run);
    assert_eq!(runs, [1, 2, 1, 1, 0, 1, 8, 1, 0, 0]);

    let claims: Vec<_> = claimed
        .iter()
        .map(|claimed| esker_coord_api::Claim {
            id: claimed.job.id,
            worker: backlog.worker.clone(),
            token: 1,
        })
        .collect();
    let acked = acks::delete_claimed(&backlog.conn, &backlog.queue, &claims, NOW)
        .unwrap()
        .acked;
    assert_eq!(acked, [true; 8]);
    let runs = backlog.counts(&statements, StatementStatus::Run);
    assert_eq!(runs, [1, 0, 0, 0, 0, 0, 0, 1, 8, 0]);
}

#[test]
fn cq_08_a_claim_moves_a_bounded_number_of_expired_jobs() {
    let backlog = Backlog::new();
    let expired = NewJob::new("x").expires_in(Duration::ZERO).priority(9);
    backlog.enqueue(2 * MAX_EXPIRED_PER_CLAIM + 500, expired);
    backlog.enqueue(4, "x");
    for left in [MAX_EXPIRED_PER_CLAIM + 500, 500, 0, 0] {
        // The expired jobs that are left are not claimed.
        assert_eq!(backlog.claim(1), 1);
        let still: usize = backlog
            .conn
            .query_row(
                "SELECT count(*) FROM esker_jobs WHERE state = 'pending' AND priority = 9",
                [],
                |row| row.get(0),
            )
            .unwrap();
        assert_eq!(still, left);
    }
}

#[test]
fn cq_03_an_expired_claim_is_valid_again_after_the_clock_is_set_back() {
    let backlog = Backlog::new();
    backlog.enqueue(2, "x");
    let held = claims::claim(
        &backlog.conn,
        &ClaimRequest::new(backlog.queue.clone(), 2, Admission::All),
        &backlog.worker,
        7,
        NOW,
    )
    .unwrap()
    .jobs;

    let later = NOW + 1000;
    let taken = claims::claim(
        &backlog.conn,
        &ClaimRequest::new(backlog.queue.clone(), 1, Admission::All),
        &backlog.worker,
        8,
        later,
    )
    .unwrap()
    .jobs;
    assert_eq!(taken[0].job.id, held[0].job.id);

    // The other job was marked as expired too, but at this time its claim has not expired.
    assert_eq!(backlog.claim(2), 0);

    let claim = |token, id| esker_coord_api::Claim {
        id,
        worker: backlog.worker.clone(),
        token,
    };
    let claims = [claim(7, held[0].job.id), claim(7, held[1].job.id)];
    let acked = acks::delete_claimed(&backlog.conn, &backlog.queue, &claims, NOW)
        .unwrap()
        .acked;
    assert_eq!(acked, [false, true]);
}
