//! The operations on streams and notifications.

use anyhow::{Context, Result, bail};
use esker_coord::{EventReceiver, Store, VersionStart};
use futures_util::future::try_join_all;
use serde_json::{Value, json};

use crate::{Driver, call::Call};

pub(crate) async fn perform(driver: &mut Driver, call: &Call) -> Result<Value> {
    let store = &driver.store;
    let stream = store.stream(&call.name)?;
    let offset = call.id;
    let item = call.item.as_str();
    Ok(match call.operation.as_str() {
        "publish" => json!(stream.publish_with_key(Some(item), call.payload()).await?),
        "publish_many" => json!(stream.publish_batch(call.events()).await?.len()),
        "read" => json!(stream.read_since(offset, call.limit()).await?.len()),
        "read/consumer" => json!(stream.read_from_consumer(item, call.limit()).await?.len()),
        "subscribe" => {
            let mut subscription = stream.subscribe(item).await?;
            for _ in 0..call.count {
                receive(&mut subscription).await?;
            }
            json!(subscription.save_offset().await?)
        }
        "follow" => {
            driver.subscriptions.clear();
            for name in &call.names {
                let mut subscription = store.stream(name)?.subscribe_after(offset).await?;
                subscription.try_recv().await?;
                driver.subscriptions.push(subscription);
            }
            Value::Null
        }
        "deliver" => {
            stream.publish(call.payload()).await?;
            let followers = driver.subscriptions.iter_mut().take(call.names.len());
            json!(try_join_all(followers.map(receive)).await?.len())
        }
        "save_offset" => json!(stream.save_offset(item, offset).await?),
        "saved_offset" => json!(stream.get_offset(item).await?),
        "newest_offset" => json!(stream.newest_offset().await?),
        "seek" => json!(stream.seek(item, offset).await?),
        "rewind" => json!(stream.rewind(item).await?),
        "skip" => json!(stream.skip(item, offset).await?),
        "pause_consumer" => json!(stream.pause_consumer(item).await? && stream.resume_consumer(item).await?),
        "set_version" => {
            let previous = stream.set_consumer_version(item, 2, VersionStart::Saved).await?;
            json!(previous.is_some())
        }
        "delete_consumer" => json!(stream.delete_consumer(item).await?),
        "trim" => json!(stream.trim_to(offset).await?),
        "trim/slices" => json!(stream.trim_in_slices(offset).await?.finish().await?),
        "trim/consumed" => json!(stream.trim_consumed().await?),
        "delete_stream" => json!(stream.delete().await?),
        "list_streams" => json!(store.inspect_streams("", 100).await?.len()),
        "notify" => json!(store.notify(&call.name, "").await?),
        "listen" => {
            let mut listeners = try_join_all((0..call.count).map(|_| store.listen(item))).await?;
            store.notify(item, "").await?;
            for listener in &mut listeners {
                listener.recv().await.context("the store is closed")?;
            }
            Value::Null
        }
        _ => in_transaction(store, call).await?,
    })
}

async fn receive(subscription: &mut EventReceiver) -> Result<()> {
    subscription.recv().await.context("the store is closed")??;
    Ok(())
}

async fn in_transaction(store: &Store, call: &Call) -> Result<Value> {
    let mut tx = store.begin().await?;
    let name = call.name.as_str();
    let result = match call.operation.as_str() {
        "publish/in" => json!(tx.publish(name, call.payload()).await?),
        "publish/at_commit" => json!(tx.publish_at_commit(name, call.payload()).await?),
        "publish_many/in" => json!(tx.publish_batch(name, call.events()).await?.len()),
        "publish_many/at_commit" => json!(tx.publish_batch_at_commit(name, call.events()).await?),
        "publish_each" => {
            for name in &call.names {
                tx.publish(name, call.payload()).await?;
            }
            Value::Null
        }
        "publish_each/pairs" => {
            for name in &call.names {
                tx.publish_at_commit(name, call.payload()).await?;
                tx.publish(name, call.payload()).await?;
            }
            Value::Null
        }
        "read/in" => json!(tx.read_since(name, call.id, call.limit()).await?.len()),
        "save_offset/in" => json!(tx.save_offset(name, &call.item, call.id).await?),
        "save_offset/advance" => {
            let saved = tx.get_offset(name, &call.item).await?;
            json!(tx.advance_offset(name, &call.item, saved, call.id).await?)
        }
        "notify/in" => json!(tx.notify(name, "").await?),
        unknown => bail!("unknown operation {unknown}"),
    };
    tx.commit().await?;
    Ok(result)
}
