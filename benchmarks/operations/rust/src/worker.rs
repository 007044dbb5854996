//! The worker. A job's payload names the script that it runs.

use std::{env, time::Duration};

use anyhow::Result;
use esker_coord::{JobContext, JobError, JoinOptions, Store, Task, Worker, WorkflowContext};
use futures_util::future::{select_all, try_join_all};
use serde::{Deserialize, Serialize};

use crate::call::HOUR;

#[derive(Clone, Default, Serialize, Deserialize)]
struct Script {
    operation: String,
    count: u32,
    text: String,
}

impl Task for Script {
    const QUEUE: &str = "plain";
}

#[derive(Serialize, Deserialize)]
struct Flow(Script);

impl Task for Flow {
    const QUEUE: &str = "flow";
}

fn declared(variable: &str) -> Result<impl Iterator<Item = String>> {
    let count: u32 = env::var(variable)?.parse()?;
    Ok((0..count).map(|number| format!("declared-{number}")))
}

pub(crate) async fn run(store: &Store) -> Result<()> {
    let mut worker = Worker::new(store)
        .task(plain)
        .workflow(flow)
        .outbox("outbox", async |_| Ok(()))
        .consumer("consumed", "reader", async |batch| Ok(batch.save().await?))
        .on_error(async |_, _| tokio::time::sleep(Duration::from_millis(10)).await);
    for name in declared("GROWTH_QUEUES")? {
        worker = worker.outbox(&name, async |_| Ok(()));
    }
    for name in declared("GROWTH_CONSUMERS")? {
        worker = worker.consumer(&name, "reader", async |_| Ok(()));
    }
    worker.run().await?;
    Ok(())
}

async fn plain(script: Script, job: JobContext) -> Result<(), JobError> {
    match script.operation.as_str() {
        "fail" => return Err(JobError::fail(script.text)),
        "report" => {
            for number in 0..script.count {
                job.report(&number).await?;
            }
        }
        "save_in" => {
            let mut tx = job.store().begin().await?;
            for number in 0..script.count {
                job.save_in(&mut tx, &format!("step-{number}"), &script.text)
                    .await?;
            }
            job.ack_in(&mut tx).await?;
            tx.commit().await?;
        }
        _ => {}
    }
    Ok(())
}

async fn flow(Flow(script): Flow, job: WorkflowContext) -> Result<(), JobError> {
    let names: Vec<String> = (0..script.count).map(|number| format!("step-{number}")).collect();
    let step = async |name: &String| job.step(name, async || Ok(script.text.clone())).await;
    match script.operation.as_str() {
        "step" | "replay" => {
            for name in &names {
                step(name).await?;
            }
            if script.operation == "replay" && job.saved::<()>("replayed").await?.is_none() {
                job.step("replayed", async || Ok(())).await?;
                return Err(JobError::release());
            }
        }
        "parallel_steps" => drop(try_join_all(names.iter().map(step)).await?),
        "sleep" => {
            for name in &names {
                job.sleep(name, Duration::ZERO).await?;
            }
        }
        "race" => {
            let waits = names.iter().map(|name| Box::pin(job.wait::<String>(name, HOUR)));
            tokio::select! {
                biased;
                _ = select_all(waits) => {}
                won = job.step("winner", async || Ok(())) => won?,
            }
        }
        "receive" => {
            for _ in &names {
                job.receive::<String>("signal", HOUR).await?;
            }
        }
        "patch" => {
            for name in &names {
                job.patched(name).await?;
            }
            job.retire_patch("retired").await?;
        }
        "spawn" => {
            let children = vec![Script::default(); names.len()];
            job.store()
                .tasks::<Script>()?
                .spawn(&job, "children", children)
                .await?;
            job.join_with("children", JoinOptions::new()).await?;
            job.children("children").await?;
        }
        unknown => return Err(JobError::fail(format!("unknown script {unknown}"))),
    }
    Ok(())
}
