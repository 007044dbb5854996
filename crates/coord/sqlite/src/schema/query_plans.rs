//! Tests of SQLite's query plans: every statement searches the key that it was written for (CQ-08).

use rusqlite::{Connection, params_from_iter};

use super::in_memory;
use crate::{
    admin::{details, inspect, slices},
    locks,
    queues::{acks, claimed_jobs, claims, dead, dying, expired, jobs, new_jobs, places, polls, settings},
    schedules, streams,
    worker::maintenance,
};

fn database() -> Connection {
    let conn = in_memory();
    conn.set_db_config(rusqlite::config::DbConfig::SQLITE_DBCONFIG_ENABLE_QPSG, true)
        .unwrap();
    conn
}

fn plan_of(conn: &Connection, statement: &str) -> String {
    let mut explain = conn.prepare(&format!("EXPLAIN QUERY PLAN {statement}")).unwrap();
    let count = explain.parameter_count();
    let steps: Vec<String> = explain
        .query_map(params_from_iter(vec![1_i64; count]), |row| row.get(3))
        .unwrap()
        .collect::<Result<_, _>>()
        .unwrap();
    steps.join("; ")
}

#[test]
fn cq_08_each_statement_of_a_claim_is_one_search_of_its_key() {
    let conn = database();
    let job = "SEARCH esker_jobs USING INTEGER PRIMARY KEY (rowid=?)";
    let payload_of_job = "SEARCH esker_job_payloads USING INTEGER PRIMARY KEY (rowid=?)";
    let payload = format!("CORRELATED SCALAR SUBQUERY 1; {payload_of_job}");
    let keys = "SEARCH esker_job_keys USING INTEGER PRIMARY KEY (rowid=?)";
    let key_of_job = format!("CORRELATED SCALAR SUBQUERY 1; {keys}");
    let payload_and_keys = format!("{payload}; CORRELATED SCALAR SUBQUERY 2; {keys}");
    let claimable = "SEARCH esker_jobs USING INDEX esker_jobs_claimable";
    let priorities = "SEARCH esker_jobs USING COVERING INDEX esker_jobs_claimable";
    let claimed = "SEARCH esker_jobs USING INDEX esker_jobs_claimed";
    let expiring = "SEARCH esker_jobs USING INDEX esker_jobs_expiring";
    let expected = [
        (
            jobs::FIND_QUEUE,
            "SEARCH esker_queues USING COVERING INDEX sqlite_autoindex_esker_queues_1 (name=?)".to_owned(),
        ),
        (
            expired::EXPIRED_CLAIMS,
            format!("{claimed} (queue_id=? AND state=? AND claim_expires_at<?); {key_of_job}"),
        ),
        (
            claims::CLAIMS_OF_CALL,
            format!("{claimed} (queue_id=? AND state=? AND claim_expires_at>?)"),
        ),
        (
            expired::NEXT_EXPIRY,
            "SEARCH esker_jobs USING COVERING INDEX esker_jobs_claimed \
             (queue_id=? AND state=? AND claim_expires_at>? AND claim_expires_at<?)"
                .into(),
        ),
        (
            expired::EXPIRED_IN_SECOND,
            format!("{claimed} (queue_id=? AND state=? AND claim_expires_at=?)"),
        ),
        (
            expired::EXPIRED_JOBS,
            format!("{expiring} (queue_id=? AND state=? AND expires_at<?); {key_of_job}"),
        ),
        (expired::MARK_CLAIM_EXPIRED, job.into()),
        (claims::FIRST_PRIORITY, format!("{priorities} (queue_id=?)")),
        (
            claims::NEXT_PRIORITY,
            format!("{priorities} (queue_id=? AND priority<?)"),
        ),
        (
            claims::DUE,
            format!("{claimable} (queue_id=? AND priority=? AND run_at<?); {payload_and_keys}"),
        ),
        (claims::CLAIM, job.into()),
        (
            polls::FIRST_READY,
            format!("{claimable} (queue_id=? AND priority=?); {key_of_job}"),
        ),
        (
            polls::FIRST_DEADLINE,
            format!("{claimed} (queue_id=? AND state=? AND claim_expires_at>?); {key_of_job}"),
        ),
        (
            polls::HAS_EXPIRED,
            "SCAN CONSTANT ROW; \
             SCALAR SUBQUERY 1; SEARCH esker_jobs USING COVERING INDEX esker_jobs_claimed \
             (queue_id=? AND state=? AND claim_expires_at<?); \
             SCALAR SUBQUERY 2; SEARCH esker_jobs USING COVERING INDEX esker_jobs_claimed \
             (queue_id=? AND state=? AND claim_expires_at<?); \
             SCALAR SUBQUERY 3; SEARCH esker_jobs USING COVERING INDEX esker_jobs_expiring \
             (queue_id=? AND state=? AND expires_at<?)"
                .into(),
        ),
        (acks::ACK, job.into()),
        (claimed_jobs::MAKE_PENDING, job.into()),
        (claimed_jobs::EXTEND, job.into()),
        (jobs::DELETE, job.into()),
        (jobs::DELETE_PAYLOAD, payload_of_job.into()),
        (jobs::LIVE, format!("{job}; {payload_and_keys}")),
        (jobs::CLAIMED, format!("{job}; {key_of_job}")),
        (
            dying::INSERT_DEAD,
            format!("{job}; SEARCH esker_job_keys USING INTEGER PRIMARY KEY (rowid=?) LEFT-JOIN; {payload}"),
        ),
        // The table has one row.
        (new_jobs::NEXT_IDS, "SCAN esker_job_ids".into()),
        // The scan ends at the first row.
        (
            jobs::FEATURES_IN_USE,
            "SCAN CONSTANT ROW; SCALAR SUBQUERY 1; SCAN esker_job_payloads; SCALAR SUBQUERY 2; \
             SCAN esker_job_keys; SCALAR SUBQUERY 3; SCAN esker_job_steps; SCALAR SUBQUERY 4; SCAN esker_queue_settings"
                .into(),
        ),
        (
            dead::EXPIRED,
            format!("{expiring} (queue_id=? AND state=? AND expires_at<?); {key_of_job}"),
        ),
        (
            dead::OUT_OF_ATTEMPTS,
            format!("{claimed} (queue_id=? AND state=? AND claim_expires_at<?); {key_of_job}"),
        ),
    ];
    for (statement, plan) in expected {
        assert_eq!(plan_of(&conn, statement), plan, "{statement}");
    }
}

#[test]
fn cs_05_each_statement_of_a_stream_is_one_search_of_its_key() {
    let conn = database();
    let events = "SEARCH esker_stream_events USING INTEGER PRIMARY KEY (rowid>? AND rowid<?)";
    let stream = "INDEX sqlite_autoindex_esker_streams_1 (name=?)";
    let expected = [
        (streams::ADVANCE, format!("SEARCH esker_streams USING {stream}")),
        (
            streams::FIND,
            format!("SEARCH esker_streams USING COVERING {stream}"),
        ),
        (streams::NEWEST, format!("SEARCH esker_streams USING {stream}")),
        (streams::READ, events.into()),
        (streams::TRIM, events.into()),
        (
            streams::SAVED_OFFSET,
            "SEARCH esker_consumers USING PRIMARY KEY (stream_id=? AND consumer=?)".into(),
        ),
        (inspect::FIRST, events.into()),
    ];
    for (statement, plan) in expected {
        assert_eq!(plan_of(&conn, statement), plan, "{statement}");
    }
}

/// No other statement sorts, and only tables with one row per name are scanned.
#[test]
fn cq_08_no_other_statement_scans_or_sorts_a_table_that_grows() {
    let conn = database();
    let small = [
        "SCAN esker_queues USING",
        "SCAN esker_streams USING",
        "SCAN esker_schedules USING",
        "SCAN CONSTANT ROW",
    ];
    for statement in [
        dead::DELETE_OLD,
        dead::REDRIVE,
        dead::REDRIVE_PAYLOADS,
        dead::DELETE,
        details::READY,
        details::SCHEDULED,
        details::WAITING,
        details::RUNNING,
        details::ALL_DEAD,
        details::ALL_DONE,
        crate::queues::idempotency::FIRST_JOB,
        crate::queues::idempotency::END,
        crate::queues::idempotency::DUE,
        maintenance::OLD_DONE,
        maintenance::OLD_DEAD,
        maintenance::PAST_OWN_RETENTION,
        maintenance::OLD_CHANGES,
        places::FIRST_WAITING,
        places::UNCLAIMED_HOLDERS,
        places::TAKER,
        inspect::QUEUES,
        inspect::READY,
        inspect::SCHEDULED,
        inspect::OLDEST,
        inspect::RUNNING,
        inspect::EXPIRED_CLAIMS,
        inspect::DEAD,
        inspect::STREAMS,
        inspect::CONSUMERS,
        inspect::SCHEDULES,
        new_jobs::INSERT,
        new_jobs::INSERT_PAYLOAD,
        jobs::DEAD,
        locks::FIND,
        locks::TAKE,
        locks::RENEW,
        locks::RELEASE,
        locks::line::PLACE,
        locks::line::AHEAD,
        locks::line::JOIN,
        locks::line::PRUNE,
        locks::line::LEAVE,
        locks::line::MARK_ABSENT,
        locks::line::RELEASE_OWNER,
        schedules::IS_TAKEN,
        schedules::NEXT_AT,
        schedules::PAGE,
        schedules::PAGE_OF_QUEUE,
        schedules::DUE,
        schedules::ADVANCE,
        schedules::NEXT,
        settings::FIND,
        settings::VALID_CLAIMS,
        settings::WITHOUT_ROUND,
        slices::EXPIRED,
        slices::OUT_OF_ATTEMPTS,
        slices::LIVE,
        slices::DELETE_IF_OLD,
        slices::COUNT_DEAD,
        slices::EVENT_SIZES,
        streams::INSERT,
        streams::SAVE,
    ] {
        let plan = plan_of(&conn, statement);
        // A subquery's heading is followed by its own steps.
        let steps = plan.split("; ").filter(|step| !step.contains(" SUBQUERY "));
        for step in steps.filter(|step| !step.is_empty()) {
            let is_small = small.iter().any(|table| step.starts_with(table));
            assert!(step.starts_with("SEARCH ") || is_small, "{statement}: {plan}");
        }
    }
}
