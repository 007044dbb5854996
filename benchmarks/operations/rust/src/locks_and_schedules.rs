//! The operations on locks and schedules.

use anyhow::{Context, Result, bail};
use esker_coord::{ScheduleQuery, Store};
use futures_util::future::try_join_all;
use serde_json::{Value, json};

use crate::call::{Call, HOUR, Text};

const SPEC: &str = "@every 1h";

pub(crate) async fn perform(store: &Store, call: &Call) -> Result<Value> {
    let name = call.item.as_str();
    let take_turn = async || anyhow::Ok(store.hold_lock(name, HOUR).await?.release().await?);
    Ok(match call.operation.as_str() {
        "lock" => json!(take_turn().await?),
        "lock/try" => {
            let guard = store.try_hold_lock(name, HOUR).await?;
            json!(guard.context("the lock is taken")?.release().await?)
        }
        "lock/renew" => {
            let lock = store.acquire_lock(name, HOUR).await?;
            json!(lock.renew(60).await? && lock.release().await?)
        }
        "lock_turns" => json!(try_join_all((0..call.count).map(|_| take_turn())).await?.len()),
        "schedule" => json!(
            store
                .schedule(name, SPEC, "jobs", call.payload())
                .await?
                .next_at()
        ),
        "schedule/in" => {
            let tasks = store.tasks::<Text>()?;
            let add = store.with_transaction(async |tx| tasks.schedule_in(tx, name, SPEC, call.task()).await);
            json!(add.await?)
        }
        "unschedule" => json!(store.unschedule(name).await?),
        "unschedule/in" => json!(
            store
                .with_transaction(async |tx| tx.unschedule(name).await)
                .await?
        ),
        "get_schedule" => json!(store.get_schedule(name).await?.is_some()),
        "list_schedules" => json!(store.schedules(ScheduleQuery::default()).await?.len()),
        "pause_schedule" => json!(store.pause_schedule(name).await? && store.resume_schedule(name).await?),
        unknown => bail!("unknown operation {unknown}"),
    })
}
