//! Prepares the store for the calls of all drivers, and feeds their workers. It uses only the public interface, so it
//! does not depend on the tables.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use esker_coord::{
    Attempt, DeadPage, JobError, JobHandle, JobPage, Payload, Queue, QueueOptions, SettingsChange, Store,
};
use futures_util::future::try_join_all;
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::{
    Driver,
    call::{Call, HOUR},
};

const POLL_INTERVAL: Duration = Duration::from_millis(4);

pub(crate) async fn perform(driver: &mut Driver, call: &Call) -> Result<Value> {
    let store = &driver.store;
    let queue = call.queue(store)?;
    match call.operation.as_str() {
        "make_jobs" => return make_jobs(&queue, call).await,
        "make_workflow" => return make_workflow(store, &queue, call).await,
        "make_fair" => drop(queue.configure(SettingsChange::new().fair(true)).await?),
        "keep_done" => drop(queue.configure(SettingsChange::new().keep_done(HOUR)).await?),
        "keep_journal" => queue.keep_journal(true).await?,
        "make_queues" => {
            let mut tx = store.begin().await?;
            for name in &call.names {
                tx.enqueue(name, call.payload()).await?;
            }
            tx.commit().await?;
        }
        "make_consumers" => {
            let stream = store.stream(&call.name)?;
            try_join_all(call.names.iter().map(|name| stream.save_offset(name, call.id))).await?;
        }
        "make_locks" => {
            let locks = try_join_all(call.names.iter().map(|name| store.acquire_lock(name, HOUR))).await?;
            driver.locks.extend(locks);
        }
        "make_schedules" => {
            let script = script(call)?;
            let add = |name| store.schedule(name, &call.item, &call.name, script.clone());
            try_join_all(call.names.iter().map(String::as_str).map(add)).await?;
        }
        "hold_streams" => {
            driver.transaction = None;
            let transaction = driver.transaction.insert(store.begin().await?);
            for name in &call.names {
                transaction.publish(name, "").await?;
            }
        }
        "start_publishers" => {
            for name in &call.names {
                let stream = store.stream(name)?;
                tokio::spawn(async move { stream.publish("").await });
                sleep(POLL_INTERVAL * 5).await;
            }
        }
        "feed_jobs" => feed_jobs(&queue, call).await?,
        "feed_events" => {
            let stream = store.stream(&call.name)?;
            let last = stream.publish_batch(call.events()).await?.pop();
            while Some(stream.get_offset("reader").await?) < last {
                sleep(POLL_INTERVAL).await;
            }
        }
        "wait" => sleep(Duration::from_secs(call.count.into())).await,
        unknown => bail!("unknown operation {unknown}"),
    }
    Ok(Value::Null)
}

/// Leaves the jobs in the state `item`, and returns the id and the claim's token of the last one.
async fn make_jobs(queue: &Queue, call: &Call) -> Result<Value> {
    let last = queue.enqueue_batch(call.jobs()).await?.pop();
    if call.item == "pending" {
        return Ok(json!([last, 0]));
    }
    let mut jobs = Vec::new();
    while jobs.len() < call.options.len() {
        let missing = i64::try_from(call.options.len() - jobs.len())?;
        let claimed = queue.claim_batch("fixtures", missing).await?;
        ensure!(!claimed.is_empty(), "the new jobs cannot be claimed");
        jobs.extend(claimed);
    }
    match call.item.as_str() {
        "dead" => drop(try_join_all(jobs.iter().map(|job| job.fail(Some("failed")))).await?),
        "done" => drop(queue.ack_batch(&jobs).await?),
        _ => {}
    }
    Ok(json!([
        jobs.last().map(|job| job.job().id),
        jobs.last().map(JobHandle::token)
    ]))
}

/// A workflow with `count` of `item`: steps, signals or children. It then waits, or dies if it is in the queue `failed`.
async fn make_workflow(store: &Store, queue: &Queue, call: &Call) -> Result<Value> {
    let id = queue.enqueue(call.job()).await?;
    let children = store.queue("children", QueueOptions::default())?;
    let handler = async |job: &Attempt| {
        if job.id != id {
            return Ok(());
        }
        let mut tx = store.begin().await?;
        if call.item == "children" {
            let payloads = (0..call.count).map(|_| call.payload());
            job.spawn_in(&mut tx, "children", &children, payloads).await?;
        }
        for number in 0..call.count {
            match call.item.as_str() {
                "steps" => {
                    job.save_in(&mut tx, &format!("step-{number}"), &call.text)
                        .await?;
                }
                "signals" => drop(queue.send_in(&mut tx, id, "signal", &call.text).await?),
                _ => break,
            }
        }
        tx.commit().await?;
        if call.name == "failed" {
            return Err(JobError::fail("failed"));
        }
        job.sleep("sleep", HOUR).await
    };
    queue.work_ready(handler).await?;
    queue.get_job(id).await?.context("the workflow has ended")?;
    Ok(json!(id))
}

fn script(call: &Call) -> Result<Payload> {
    let script = json!({ "operation": call.item, "count": call.count, "text": call.text });
    Ok(Payload::json(&script)?)
}

/// Enqueues jobs that run the script `item`, and waits until a worker has finished them.
async fn feed_jobs(queue: &Queue, call: &Call) -> Result<()> {
    let script = script(call)?;
    let jobs = call.options.iter().map(|options| options.job(script.clone()));
    let ids = queue.enqueue_batch(jobs).await?;
    if call.item == "receive" {
        for _ in 0..call.count {
            queue.send(ids[0], "signal", &call.text).await?;
        }
    }
    while !queue.jobs(JobPage::default().limit(1)).await?.is_empty() {
        sleep(POLL_INTERVAL).await;
    }
    let dead = queue.dead_jobs(DeadPage::default()).await?.pop();
    if let Some(job) = dead {
        queue.purge_dead().await?;
        ensure!(call.item == "fail", "a job has failed: {:?}", job.last_error);
    }
    Ok(())
}
