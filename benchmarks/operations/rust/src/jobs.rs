//! The operations on jobs and workflows. Each returns false or zero if it had no effect.

use anyhow::{Result, bail};
use esker_coord::{DeadPage, JobHandle, JobPage, JobQuery, Phase, Queue, SettingsChange, Store};
use futures_util::future::try_join_all;
use serde_json::{Value, json};

use crate::call::{Call, HOUR, Text};

pub(crate) async fn perform(store: &Store, call: &Call) -> Result<Value> {
    let queue = call.queue(store)?;
    let tasks = store.tasks::<Text>()?;
    let id = call.id;
    let item = call.item.as_str();
    let ready = JobPage::default().phase(Phase::Ready);
    let search = JobQuery::default();
    Ok(match call.operation.as_str() {
        "enqueue" => json!(queue.enqueue(call.job()).await?),
        "enqueue/or_find" => json!(queue.enqueue_or_find(call.job()).await?.id),
        "enqueue/outbox" => json!(store.outbox("unserved")?.enqueue(call.job()).await?),
        "enqueue/task" => json!(tasks.enqueue(call.task()).await?),
        "enqueue_many" => json!(queue.enqueue_batch(call.jobs()).await?.len()),
        "find" => json!(queue.find_by_unique_key(item).await?.is_some()),
        "find/idempotent" => json!(queue.find_by_idempotency_key(item).await?.is_some()),
        "status" => json!(queue.get_job(id).await?.is_some()),
        "result" => json!(queue.outcome(id).await.map(drop)?),
        "history" => json!(queue.history(id).await?.len()),
        "list_ready" => json!(queue.jobs(ready).await?.len()),
        "list_dead" => json!(queue.dead_jobs(DeadPage::default()).await?.len()),
        "list_tenant" => json!(store.jobs(search.tenant(item)).await?.jobs.len()),
        "list_key" => json!(store.jobs(search.key(item)).await?.jobs.len()),
        "count_jobs" => json!(store.jobs(search).await?.jobs.len()),
        "inspect" => json!(store.inspect().await.map(drop)?),
        "controls" => json!(store.controls().await.map(drop)?),
        "next_ready" => json!(queue.next_ready_at().await.map(drop)?),
        "cancel" => json!(queue.cancel(id).await?),
        "cancel/alone" => json!(queue.cancel_without_children(id).await?),
        "cancel/counted" => json!(queue.cancel_with_children(id).await?),
        "run_now" => json!(queue.run_now(id).await?),
        "redrive" => json!(queue.redrive(id).await?),
        "redrive/force" => json!(queue.force_redrive(id, None).await?),
        "redrive_from" => json!(queue.redrive_from(id, item).await?),
        "delete_dead" => json!(queue.delete_dead(id).await?),
        "redrive_all" => json!(queue.redrive_all().await?),
        "redrive_all/slices" => json!(queue.redrive_in_slices().await?.finish().await?),
        "purge" => json!(queue.purge_dead().await?),
        "purge/slices" => json!(queue.purge_in_slices().await?.finish().await?),
        "sweep" => json!(queue.sweep_expired().await.map(drop)?),
        "sweep/slices" => json!(queue.sweep_in_slices().await?.finish().await.map(drop)?),
        "pause_and_resume" => {
            queue.pause().await?;
            json!(queue.resume().await?)
        }
        "configure" => {
            queue.configure(SettingsChange::new().keep_dead(HOUR)).await?;
            json!(queue.settings().await.map(drop)?)
        }
        "signal" => json!(queue.signal(id, item, &call.text).await?),
        "send" => json!(queue.send(id, item, &call.text).await?),
        "steps" => json!(queue.steps(id).await?.len()),
        "children" => json!(queue.children(id, "children").await?.len()),
        "claim" => json!(
            queue
                .ack_batch(&queue.claim_batch("worker", call.limit()).await?)
                .await?
        ),
        "claim_one" => match queue.claim_one("worker").await? {
            Some(job) => json!(job.ack().await?),
            None => json!(false),
        },
        operation if operation.starts_with("settle") => {
            let jobs = queue.claim_batch("worker", call.limit()).await?;
            let settled = try_join_all(jobs.iter().map(|job| settle(job, call))).await?;
            json!(!settled.is_empty() && !settled.contains(&false))
        }
        _ => in_transaction(store, &queue, call).await?,
    })
}

async fn settle(job: &JobHandle, call: &Call) -> Result<bool> {
    Ok(match call.operation.as_str() {
        "settle/retry" => job.retry_in(Some(&call.text), HOUR).await?,
        "settle/fail" => job.fail(Some(&call.text)).await?,
        "settle/snooze" => job.snooze_for(HOUR).await?,
        "settle/release" => job.release().await?,
        "settle/heartbeat" => job.heartbeat_for(HOUR).await? && job.ack().await?,
        "settle/report" => job.report(&call.count).await? && job.ack().await?,
        unknown => bail!("unknown operation {unknown}"),
    })
}

async fn in_transaction(store: &Store, queue: &Queue, call: &Call) -> Result<Value> {
    let mut tx = store.begin().await?;
    let id = call.id;
    let result = match call.operation.as_str() {
        "enqueue/in" => json!(queue.enqueue_in(&mut tx, call.job()).await?),
        "enqueue/outbox_in" => json!(tx.outbox_enqueue("unserved", call.job()).await?),
        "enqueue_many/in" => json!(queue.enqueue_batch_in(&mut tx, call.jobs()).await?.len()),
        "enqueue_each" => {
            for job in call.jobs() {
                queue.enqueue_in(&mut tx, job).await?;
            }
            Value::Null
        }
        "status/in" => json!(tx.get_job(&call.name, id).await?.is_some()),
        "cancel/in" => json!(queue.cancel_in(&mut tx, id).await?),
        "signal/in" => json!(queue.signal_in(&mut tx, id, &call.item, &call.text).await?),
        "send/in" => json!(queue.send_in(&mut tx, id, &call.item, &call.text).await?),
        "begin_beside_publishers" => Value::Null,
        unknown => bail!("unknown operation {unknown}"),
    };
    tx.commit().await?;
    Ok(result)
}
