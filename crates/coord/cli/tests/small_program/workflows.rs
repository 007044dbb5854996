//! How the commands show the steps of a workflow, and when a redrive needs force (CI-15, CI-16).

use std::time::Duration;

use esker_coord::{JobError, StepOptions, Task, Worker, WorkflowContext};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{new_store, run, words};

#[derive(Serialize, Deserialize)]
struct Order {
    refunds: bool,
}

impl Task for Order {
    const QUEUE: &'static str = "orders";
}

async fn fulfil(order: Order, job: WorkflowContext<()>) -> Result<(), JobError> {
    let options = StepOptions::new().max_attempts(3).backoff_base(Duration::ZERO);
    let ship = || async { Err::<(), _>(JobError::retry("no\ntruck")) };
    let shipped = job.step_with("ship", options, ship).await;
    if order.refunds {
        job.step("refund", || async { Ok(()) }).await?;
    }
    Ok(shipped?)
}

/// Returns a function that runs a command on a store with four dead orders. All but the first have a refund.
async fn with_dead_orders() -> impl Fn(&str) -> (i32, String) {
    let (folder, store) = new_store().await;
    let orders = store.tasks::<Order>().unwrap();
    for refunds in [false, true, true, true] {
        orders.enqueue(Order { refunds }).await.unwrap();
    }
    Worker::new(&store).workflow(fulfil).run_ready().await.unwrap();

    move |line| run(&folder, None, &words(line))
}

#[tokio::test]
async fn ci_15_show_groups_attempts_except_in_json() {
    let run = with_dead_orders().await;
    let ok = |line| run(line).1;

    let text = ok("queue show orders 1");
    let steps: Vec<_> = text
        .lines()
        .skip_while(|line| !line.starts_with("step"))
        .collect();
    assert_eq!(steps.len(), 4, "{text}");
    assert_eq!(steps[0], "step          ship: failed after 3 attempts");
    assert!(
        steps[3].contains("attempt 3 at") && steps[3].ends_with("truck"),
        "{text}"
    );

    let job: Value = serde_json::from_str(&ok("queue show orders 1 --json")).unwrap();
    let names: Vec<_> = job["steps"]
        .as_array()
        .unwrap()
        .iter()
        .map(|step| &step["name"])
        .collect();
    assert_eq!(
        names,
        [
            "ship",
            "ship (attempt 2)",
            "ship (attempt 3)",
            "ship (attempt 3) (fatal)"
        ]
    );
}

#[tokio::test]
async fn ci_15_a_back_off_is_shown_as_a_retry_and_has_the_kind_sleep() {
    let (folder, store) = new_store().await;
    let orders = store.tasks::<Order>().unwrap();
    orders.enqueue(Order { refunds: false }).await.unwrap();
    let worker = Worker::new(&store).workflow(async |_: Order, job| {
        let options = StepOptions::new().backoff_base(Duration::from_hours(1));
        let ship = || async { Err::<(), _>(JobError::retry("no truck")) };
        Ok(job.step_with("ship", options, ship).await?)
    });
    worker.run_ready().await.unwrap();

    let (_, text) = run(&folder, None, &words("queue show orders 1"));
    for part in [
        r#"The step "ship" has failed once"#,
        "ship: retrying after 1 failed attempt",
    ] {
        assert!(text.contains(part), "{text}");
    }
    let (_, json) = run(&folder, None, &words("queue show orders 1 --json"));
    let job: Value = serde_json::from_str(&json).unwrap();
    assert_eq!(job["waits_for"][0]["kind"], "sleep");
}

#[tokio::test]
async fn ci_16_show_warns_of_later_steps_and_a_redrive_needs_force() {
    let run = with_dead_orders().await;
    for (line, code, warnings) in [
        ("queue show orders 1", 0, 0),
        ("queue show orders 2", 0, 1),
        ("queue redrive orders 2", 1, 1),
        ("queue redrive orders 2 --force", 0, 0),
        ("queue show orders 2", 0, 0),
        ("queue redrive orders --all", 1, 0),
        ("queue show orders 3", 0, 1),
        ("queue redrive orders --all --force", 0, 0),
    ] {
        let (found, output) = run(line);
        let warned = output.matches(r#"The step "refund" finished after "ship" had failed."#);
        assert_eq!((found, warned.count()), (code, warnings), "{line}: {output}");
    }
    assert_eq!(run("queue dead orders --json").1.trim(), "[]");
}
