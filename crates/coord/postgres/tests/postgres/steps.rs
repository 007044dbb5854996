//! Concurrent runs share the statements of their steps.

use esker_coord_postgres::Options;
use esker_coord_runtime::{
    Claim, Name, Payload, QueueEngine as _, QueueOptions, RESULT_STEP, StepAction, StepCall, StepReply,
    Store, WorkflowEngine as _,
};
use esker_coord_suite::Shortcuts as _;
use futures_util::future::join_all;

use crate::support::{Database, engine, stats};

async fn claims(store: &Store, count: usize) -> Vec<Claim> {
    let queue = store.queue("q", QueueOptions::default()).unwrap();
    queue.enqueue_batch(vec!["1"; count]).await.unwrap();
    let worker = esker_coord_runtime::LocalName::new("worker").unwrap();
    let claimed = engine(store)
        .claim(name("q"), worker.clone(), 7, count)
        .await
        .unwrap();
    let claim = |claimed: &esker_coord_runtime::Claimed| Claim {
        id: claimed.job.id,
        token: claimed.token,
        worker: worker.clone(),
    };
    claimed.iter().map(claim).collect()
}

fn name(text: &str) -> Name {
    Name::new(text).unwrap()
}

async fn save(store: &Store, claim: &Claim, step: &str, value: &'static str) -> StepReply {
    let mut call = StepCall::new(
        name("q"),
        claim.id,
        name(step),
        StepAction::Save(claim.clone(), value.into()),
    );
    (call.order, call.delivers_value) = (Some(1), true);
    engine(store).step(call).await.unwrap()
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn cp_08_concurrent_runs_share_their_statements() {
    let database = Database::with_tables();
    let store = database.open_ready(Options::default()).await;
    let (claims, client) = (claims(&store, 60).await, database.client().await);
    let hold = "BEGIN; LOCK TABLE esker.job_steps";

    let before = stats(&store).batches;
    let saved = join_all(claims[5..].iter().map(|claim| save(&store, claim, "a", "1"))).await;
    assert_eq!(saved, vec![StepReply::Stored(None); 55]);
    assert!(stats(&store).batches - before < 10);

    client.batch_execute(hold).await.unwrap();
    let before = stats(&store).batches;
    let mut loads = Box::pin(join_all(
        claims[..7]
            .iter()
            .rev()
            .map(|claim| engine(&store).steps(name("q"), claim.id, String::new())),
    ));
    assert!(futures_util::poll!(&mut loads).is_pending());
    client.batch_execute("COMMIT").await.unwrap();
    let steps: Vec<_> = loads
        .await
        .into_iter()
        .map(|steps| steps.unwrap().map_or(0, |steps| steps.len()))
        .collect();
    assert_eq!(steps, [1, 1, 0, 0, 0, 0, 0]);
    assert!(stats(&store).batches - before <= 3);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn cp_08_jobs_that_end_together_share_the_statements_of_their_results() {
    let database = Database::with_tables();
    let store = database.open_ready(Options::default()).await;
    let claims = claims(&store, 60).await;
    save(&store, &claims[0], "a", "1").await;

    let keep = |claim: &Claim| {
        let action = StepAction::Save(claim.clone(), "7".into());
        engine(&store).step(StepCall::new(
            name("q"),
            claim.id,
            Name::trusted(RESULT_STEP),
            action,
        ))
    };
    let before = stats(&store);
    for reply in join_all(claims.iter().map(keep)).await {
        assert_eq!(reply.unwrap(), StepReply::Stored(None));
    }
    let report = |claim: &Claim| engine(&store).report_result(name("q"), claim.clone(), "7".into());
    assert!(
        join_all(claims.iter().map(report))
            .await
            .iter()
            .all(Result::is_ok)
    );
    let statements = stats(&store).statements - before.statements;
    assert!(statements < 20, "{statements}");

    let steps = engine(&store).steps(name("q"), claims[0].id, String::new()).await;
    let steps = steps.unwrap().unwrap();
    let [result, step] = &steps[..] else {
        panic!("{steps:?}")
    };
    assert_eq!(result.name, RESULT_STEP);
    assert_eq!(result.begin_order, step.answer_order.map(|order| order + 1));
    assert_eq!(result.answer_order, None);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn cp_01_each_save_of_a_shared_statement_has_its_own_answer() {
    let database = Database::with_tables();
    let store = database.open_ready(Options::default()).await;
    let claims = claims(&store, 3).await;
    let lost = Claim {
        token: 8,
        ..claims[2].clone()
    };
    let calls = [
        (&claims[0], "a", "1"),
        (&claims[1], "a", "2"),
        (&claims[1], "a", "3"),
        (&claims[1], "b", "4"),
        (&lost, "a", "5"),
        (&claims[0], "a", "6"),
    ];
    let replies = join_all(calls.map(|(claim, step, value)| save(&store, claim, step, value))).await;
    let (stored, earlier) = (
        || StepReply::Stored(None),
        |value| StepReply::Value(Payload::from(value)),
    );
    assert_eq!(
        replies,
        [
            stored(),
            stored(),
            earlier("2"),
            stored(),
            StepReply::Refused,
            earlier("1")
        ]
    );
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn ct_06_a_held_step_delays_no_other_job_s() {
    for hold in [
        "SELECT FROM esker.jobs WHERE id = 1 FOR UPDATE",
        "SELECT esker.signal_job(1, 'a', '0')",
    ] {
        let database = Database::with_tables();
        let store = database.open_ready(Options::default()).await;
        let (claims, client) = (claims(&store, 3).await, database.client().await);
        client.batch_execute(&format!("BEGIN; {hold}")).await.unwrap();
        let mut held = Box::pin(save(&store, &claims[0], "a", "1"));
        assert!(futures_util::poll!(&mut held).is_pending());
        for other in &claims[1..] {
            assert_eq!(save(&store, other, "a", "2").await, StepReply::Stored(None));
        }
        assert!(futures_util::poll!(&mut held).is_pending());
        client.batch_execute("ROLLBACK").await.unwrap();
        assert_eq!(held.await, StepReply::Stored(None));
    }
}
