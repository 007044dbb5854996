//! Jobs and events from other programs, through functions (CJ-04). The suite runs with them, too.

use std::{ops::RangeInclusive, sync::Arc, time::Duration};

use esker_coord_postgres::PostgresEngine;
use esker_coord_runtime::{
    BoxFuture, CheckedJob, CheckedSchedule, Claim, Clock, Engine, EngineEffects, Error, ForeignError,
    ForeignTransaction, Job, LocalName, Name, NewEvent, Payload, QueueOptions, ReadFrom, Result, SavedOffset,
    Start, StepCall, StepReply, Store, StreamEvent, TransactionEngine as _, foreign::from_json,
};
use esker_coord_suite::documented;
use tokio_postgres::{Client, SimpleQueryMessage, types::Type};

use crate::{joining::InTheirs, support::Database};

async fn first(client: &Client, sql: &str) -> Option<String> {
    let answer = client
        .simple_query(sql)
        .await
        .unwrap_or_else(|error| panic!("{sql}: {error:?}"));
    answer.iter().find_map(|message| match message {
        SimpleQueryMessage::Row(row) => row.get(0).map(str::to_owned),
        _ => None,
    })
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn cj_04_the_documented_statements_work_on_postgres() {
    let database = Database::with_tables();
    let store = database.open().await;
    let client = database.client().await;
    for documented::Statement { sql, answer } in documented::statements("PostgreSQL") {
        let found = first(&client, &sql).await;
        if let Some(answer) = answer {
            assert_eq!(found.as_deref(), Some(answer), "{sql}");
        }
    }
    let mails = store.queue("mails", QueueOptions::default()).unwrap();
    let claimed = mails.claim_batch("worker", 10).await.unwrap();
    let to: Vec<&[u8]> = claimed.iter().map(|job| job.job().payload.as_bytes()).collect();
    assert_eq!(
        to,
        [
            &br#"{"to":"ada@example.com"}"#[..],
            br#"{"to" : "cy@example.com"}"#
        ]
    );
    let webhooks = store.outbox("webhooks").unwrap();
    assert_eq!(
        webhooks.queue().get_job(3).await.unwrap().unwrap().options,
        QueueOptions::OUTBOX
    );
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn cj_04_what_the_functions_refuse_changes_nothing() {
    let database = Database::with_tables();
    let store = database.open().await;
    let client = database.client().await;
    let long = format!("'{}'", "é".repeat(101));
    let names = [
        "NULL",
        "''",
        "' '",
        "U&'\\2003'",
        "E'a\\n'",
        "U&'\\009f'",
        "'__alkstore_x'",
        &long,
    ];
    let by_name = names.into_iter().flat_map(|name| {
        [
            format!("enqueue_job({name}, 'x')"),
            format!("enqueue_delivery({name}, 'x')"),
            format!("publish_event({name}, 'x')"),
            format!("publish_event_at_commit({name}, 'x')"),
            format!("notify_listeners({name})"),
            format!("save_offset({name}, 'c', 0)"),
        ]
    });
    let others = [
        "enqueue_job('q', NULL::text)",
        "enqueue_job('q', 'x', max_attempts => 0)",
        "enqueue_job('q', 'x', unique_key => ' ')",
        "enqueue_job('q', 'x', unique_key => 'k', on_repeat => 'never')",
        "enqueue_job('q', 'x', serial_key => 'k', serial_limit => 0)",
        "enqueue_job('q', 'x', max_attempts => 1.5)",
        "enqueue_job('q', 'x', priority => 9007199254740993, delay => 1.0)",
        "enqueue_job('q', 'x', delay => 'NaN'::float8)",
        "enqueue_job('q', 'x', visibility_timeout_s => 0.0)",
        "publish_event('s', NULL::text)",
        "publish_event_at_commit('s', NULL::text)",
        "publish_event('s', 'x', '')",
        "save_offset('s', ' ', 0)",
        "save_offset('s', repeat('c', 65537), 0)",
        "save_offset('s', 'c', 1)",
    ];
    for call in by_name.chain(others.map(str::to_owned)) {
        let refused = client.simple_query(&format!("SELECT esker.{call}")).await;
        let error = refused.expect_err(&call);
        let state = error.code().unwrap().code();
        assert_eq!(state, "22023", "{call}: {error:?}");
    }
    let inspection = store.inspect().await.unwrap();
    assert!(inspection.queues.is_empty() && inspection.streams.is_empty());
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn cj_04_a_job_ends_with_the_transaction_of_another_program() {
    let database = Database::with_tables();
    let (store, client) = (database.open().await, database.client().await);
    let run = async |sql: &str| {
        client
            .batch_execute(sql)
            .await
            .map_err(|error| format!("{error:?}"))
    };
    documented::check_ack(&store, "SELECT esker.ack_job", run).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn cj_04_real_numbers_are_accepted_and_seconds_are_rounded_up() {
    let database = Database::with_tables();
    database.open().await.close().await;
    let client = database.client().await;
    let job = async |call: &str| {
        let id = first(&client, &format!("SELECT esker.{call}, given_now => 1000)"))
            .await
            .unwrap();
        let row = format!("SELECT to_jsonb(j) - 'id' - 'written_by' FROM esker.jobs j WHERE id = {id}");
        first(&client, &row).await.unwrap()
    };
    for (real, whole) in [
        ("delay => 60::float8", "delay => 60"),
        ("delay => 0.001", "delay => 1::smallint"),
        ("delay => -1.5::real", "delay => '-1'"),
        ("run_at => 'Infinity'::float8", "run_at => 9223372036854775807"),
        ("run_at => -1e30", "run_at => -9223372036854775808"),
        (
            "1.0, NULL, 1.1, 2.1, 4.0, 4.1, 5.1, 6.1",
            "1, NULL, 2, 3, 4, 5, 6, 7",
        ),
    ] {
        for start in [
            "'q', '1'",
            "'q'::text, '1'::bytea",
            "'q'::varchar, '1'::json",
            "'q'::name, '1'::jsonb",
        ] {
            let expected = job(&format!("enqueue_job({start}, {whole}")).await;
            assert_eq!(
                job(&format!("enqueue_job({start}, {real}")).await,
                expected,
                "{real}"
            );
        }
    }
    assert_eq!(
        job("enqueue_delivery('o', 'x', 1.5").await,
        job("enqueue_delivery('o', 'x', 2").await
    );
    // Drivers that ask for the types of their parameters get those of the functions for integers.
    for function in ["enqueue_job", "enqueue_delivery"] {
        let sql = format!("SELECT esker.{function}($1, $2, delay => $3)");
        let statement = client.prepare(&sql).await.unwrap();
        assert_eq!(statement.params(), [Type::TEXT, Type::TEXT, Type::INT8]);
    }
}

/// The effects of a joined transaction, with the documented functions wherever they do the same.
struct InPlainSql {
    engine: Arc<PostgresEngine>,
    transaction: Box<dyn ForeignTransaction>,
}

/// A transaction that another joins for one call.
struct Lent<'t>(&'t mut dyn ForeignTransaction);

impl ForeignTransaction for Lent<'_> {
    fn database(&self) -> &'static str {
        self.0.database()
    }

    fn run<'a>(
        &'a mut self,
        sql: &'a str,
        parameters: &'a [Option<&'a str>],
    ) -> BoxFuture<'a, Result<Option<String>, ForeignError>> {
        self.0.run(sql, parameters)
    }
}

impl InPlainSql {
    async fn call(&mut self, function: &str, arguments: &[Option<&str>]) -> Result<Option<String>> {
        let sql = format!("SELECT esker.{function}::text");
        Ok(self.transaction.run(&sql, arguments).await?)
    }

    fn now(&self) -> String {
        let clock = &self.engine.database().options().clock;
        clock.as_ref().expect("a test's clock").now().to_string()
    }

    fn joined(&mut self) -> Box<dyn EngineEffects + '_> {
        self.engine.join(Box::new(Lent(&mut *self.transaction))).unwrap()
    }

    async fn publish_each(
        &mut self,
        function: &str,
        stream: Name,
        events: Vec<NewEvent>,
    ) -> Result<Vec<i64>> {
        let call = format!("{function}($1, decode($2, 'hex'), $3, $4::bigint)");
        let now = self.now();
        let mut offsets = Vec::new();
        for event in events {
            let payload = const_hex::encode(event.payload().as_bytes());
            let arguments = [Some(stream.as_str()), Some(&*payload), event.key(), Some(&*now)];
            let offset = self.call(&call, &arguments).await?;
            offsets.extend(offset.and_then(|offset| offset.parse::<i64>().ok()));
        }
        Ok(offsets)
    }
}

struct Borrowed<'t>(&'t mut dyn ForeignTransaction);

impl ForeignTransaction for Borrowed<'_> {
    fn database(&self) -> &'static str {
        "postgres"
    }

    fn run<'a>(
        &'a mut self,
        sql: &'a str,
        parameters: &'a [Option<&'a str>],
    ) -> BoxFuture<'a, Result<Option<String>, ForeignError>> {
        self.0.run(sql, parameters)
    }
}

impl EngineEffects for InPlainSql {
    /// The functions for steps have other answers, which `workers.rs` tests.
    fn step(&mut self, call: StepCall) -> BoxFuture<'_, Result<StepReply>> {
        Box::pin(async move {
            self.engine
                .join(Box::new(Borrowed(&mut *self.transaction)))?
                .step(call)
                .await
        })
    }

    fn enqueue(&mut self, queue: Name, jobs: Vec<CheckedJob>) -> BoxFuture<'_, Result<Vec<i64>>> {
        Box::pin(async move {
            let now = self.now();
            let mut ids = Vec::new();
            for job in jobs {
                let payload = const_hex::encode(job.payload.as_bytes());
                let (delay, run_at) = match job.start {
                    Start::Now => (None, None),
                    Start::After(delay) => (Some(delay), None),
                    Start::At(time) => (None, Some(time)),
                };
                let numbers = [
                    Some(job.priority),
                    delay,
                    run_at,
                    job.expires_after,
                    Some(job.options.max_attempts),
                    Some(job.options.visibility_timeout_s),
                    Some(job.options.backoff_base_s),
                    job.options.dead_letter_retention_s,
                ]
                .map(|number| number.map(|number| number.to_string()));
                let mut arguments = vec![Some(queue.as_str()), Some(&*payload)];
                arguments.extend(numbers.iter().map(Option::as_deref));
                let limit = job.keys.serial_limit.max(1).to_string();
                arguments.extend([
                    job.keys.unique_key.as_deref(),
                    Some(job.keys.on_repeat.as_str()),
                    job.keys.serial_key.as_deref(),
                    Some(&limit),
                    Some(&now),
                ]);
                let function = "enqueue_job($1, decode($2, 'hex'), $3::bigint, $4::bigint, $5::bigint, $6::bigint, \
                    $7::bigint, $8::bigint, $9::bigint, $10::bigint, $11, $12, $13, $14::bigint, $15::bigint)";
                ids.push(from_json(self.call(function, &arguments).await?)?);
            }
            Ok(ids)
        })
    }

    fn ack(&mut self, queue: Name, claims: Vec<Claim>) -> BoxFuture<'_, Result<Vec<bool>>> {
        Box::pin(async move { self.joined().ack(queue, claims).await })
    }

    fn cancel(&mut self, queue: Name, id: i64) -> BoxFuture<'_, Result<u64>> {
        Box::pin(async move {
            let id = id.to_string();
            let arguments = [Some(&*id), Some(queue.as_str())];
            from_json(self.call("cancel_job($1::bigint, $2)", &arguments).await?)
        })
    }

    fn schedule(&mut self, schedule: CheckedSchedule) -> BoxFuture<'_, Result<Option<i64>>> {
        Box::pin(async move { self.joined().schedule(schedule).await })
    }

    fn unschedule(&mut self, name: Name) -> BoxFuture<'_, Result<bool>> {
        Box::pin(async move { from_json(self.call("remove_schedule($1)", &[Some(name.as_str())]).await?) })
    }

    fn publish(&mut self, stream: Name, events: Vec<NewEvent>) -> BoxFuture<'_, Result<Vec<i64>>> {
        Box::pin(self.publish_each("publish_event", stream, events))
    }

    fn publish_at_commit(&mut self, stream: Name, events: Vec<NewEvent>) -> BoxFuture<'_, Result<()>> {
        let published = self.publish_each("publish_event_at_commit", stream, events);
        Box::pin(async move { published.await.map(drop) })
    }

    fn notify(&mut self, channel: Name, payload: Payload) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let payload = String::from_utf8_lossy(payload.as_bytes());
            let arguments = [Some(channel.as_str()), Some(&*payload)];
            self.call("notify_listeners($1, $2)", &arguments).await.map(drop)
        })
    }

    fn save_offset(
        &mut self,
        stream: Name,
        consumer: LocalName,
        offset: i64,
        _from: RangeInclusive<i64>,
    ) -> BoxFuture<'_, Result<SavedOffset>> {
        Box::pin(async move {
            let new = offset.to_string();
            let arguments = [Some(stream.as_str()), Some(consumer.as_str()), Some(&*new)];
            let saved = self.call("save_offset($1, $2, $3::bigint)", &arguments).await?;
            Ok(SavedOffset::Now(from_json(saved)?))
        })
    }

    fn get_offset(&mut self, stream: Name, consumer: LocalName) -> BoxFuture<'_, Result<i64>> {
        Box::pin(async move {
            let arguments = [Some(stream.as_str()), Some(consumer.as_str())];
            from_json(self.call("get_offset($1, $2)", &arguments).await?)
        })
    }

    fn consumer_version(&mut self, stream: Name, consumer: LocalName) -> BoxFuture<'_, Result<Option<i64>>> {
        Box::pin(async move { self.joined().consumer_version(stream, consumer).await })
    }

    fn get_job(&mut self, queue: Name, id: i64) -> BoxFuture<'_, Result<Option<Job>>> {
        Box::pin(async move { self.joined().get_job(queue, id).await })
    }

    fn read(
        &mut self,
        stream: Name,
        from: ReadFrom,
        limit: usize,
    ) -> BoxFuture<'_, Result<Vec<StreamEvent>>> {
        Box::pin(async move { self.joined().read(stream, from, limit).await })
    }
}

struct PlainSql(InTheirs);

fn join(
    engine: &Arc<PostgresEngine>,
    transaction: Box<dyn ForeignTransaction>,
) -> Result<Box<dyn EngineEffects>> {
    if engine.is_closed() {
        return Err(Error::Closed);
    }
    let engine = engine.clone();
    Ok(Box::new(InPlainSql { engine, transaction }))
}

impl esker_coord_suite::Engine for PlainSql {
    const WRITERS_WAIT: bool = false;
    const PAYLOAD_LIMIT: Option<usize> = Some(7999);

    async fn open(clock: Clock) -> Self {
        Self(InTheirs::on(Arc::new(Database::with_tables()), clock, join).await)
    }

    fn store(&self) -> Store {
        self.0.store()
    }

    async fn open_again(&self) -> Store {
        self.0.open_again().await
    }

    async fn reopen(self) -> Self {
        Self(self.0.reopen().await)
    }
}

// The rules of new jobs, of events, of notifications and of offsets.
esker_coord_suite::esker_testing::rules! { esker_coord_suite, PlainSql, [postgres],
    transactions: [
        ct_01_a_transaction_reads_its_own_writes,
        ct_01_a_publish_returns_its_offset_in_the_order_of_the_calls,
        ct_02_nothing_is_visible_before_the_commit_and_all_after,
        ct_03_a_dropped_transaction_leaves_nothing,
        ct_06_others_wait_only_for_what_a_transaction_holds,
    ],
    wakes: [
        cw_01_notifications_of_a_transaction_come_after_its_commit,
        cw_01_a_rollback_wakes_no_listener,
        cw_05_each_publish_wakes_its_streams_channel,
        cw_05_each_enqueue_wakes_its_queues_channel,
    ],
    streams: [
        cs_01_a_key_is_carried_and_orders_nothing,
        cs_02_an_event_has_the_time_of_its_call,
        cs_03_offsets_count_from_one_in_each_stream,
        cs_03_a_rolled_back_publish_leaves_no_gap,
        cs_06_saved_offsets_only_grow,
        cs_06_concurrent_saves_leave_the_highest,
    ],
    ordering: [
        #[slow]
        cs_04_every_reader_sees_each_committed_event_once_in_order,
        cs_04_a_reader_that_is_ahead_misses_no_late_commit,
        cs_04_publishers_wait_for_an_offset_that_may_be_undone,
        cs_04_a_deadlock_over_two_streams_ends_and_a_retry_helps,
    ],
    subscribing: [
        cs_06_an_offset_that_commits_with_the_work_is_exactly_once,
    ],
    queues: [
        cq_01_a_new_job_is_pending_and_has_the_options_of_its_queue,
        cq_01_a_jobs_own_options_are_stored,
        cq_01_a_delay_longer_than_the_expiry_works,
        cx_05_times_of_jobs_saturate,
    ],
    waiting: [
        cq_09_a_batch_is_stored_whole_and_its_ids_are_in_order,
    ],
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn cj_04_another_program_gives_jobs_a_tenant_and_repeats_a_signal() {
    let database = Database::with_tables();
    let (store, client) = (database.open().await, database.client().await);
    let jobs = store.queue("q", QueueOptions::default()).unwrap();
    let enqueue = async |options: &str| {
        let sql = format!(
            r#"SELECT esker.enqueue_job_with('q', 'x', '{{"priority":5,"attempts_per_step":true,{options}}}')"#
        );
        client.query_one(&sql, &[]).await.map(|row| row.get::<_, i64>(0))
    };
    let send = async |id: i64, value: &str| {
        first(
            &client,
            &format!("SELECT esker.send_to_job({id}, 'paid', '{value}')"),
        )
        .await
        .unwrap()
    };
    let tenant = r#""tenant":"a","tenant_limit":1"#;
    for refused in [
        r#""tenant":"a""#,
        r#""tenant_limit":1"#,
        r#""tenant":"a","tenant_limit":0"#,
        r#""tenant":" ","tenant_limit":1"#,
        r#""tenat":"a""#,
    ] {
        assert!(
            enqueue(refused)
                .await
                .is_err_and(|error| error.code().unwrap().code() == "22023"),
            "{refused}"
        );
    }
    let ids = [enqueue(tenant).await.unwrap(), enqueue(tenant).await.unwrap()];
    assert_eq!([send(ids[0], "1").await, send(ids[0], "2").await], ["t", "t"]);
    let running = jobs.claim_batch("w", 9).await.unwrap();
    assert_eq!(running.len(), 1);
    assert_eq!((running[0].job().id, running[0].job().priority), (ids[0], 5));
    running[0].release().await.unwrap();
    let handler = async |job: &esker_coord_runtime::Attempt| {
        for number in [1, 2] {
            assert_eq!(job.receive("paid", Duration::from_mins(150)).await?, Some(number));
        }
        Ok(())
    };
    let report = jobs.work_ready(handler).await.unwrap();
    assert_eq!((report.claimed, report.acked), (2, 1));
    assert_eq!(send(ids[0], "3").await, "f");
}
