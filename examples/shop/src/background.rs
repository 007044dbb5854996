//! Everything that Esker adds to the shop: work that is done after an order, by any process, also after a crash.

use esker_coord::{Payload, QueueOptions, Result, Store, Task, WorkOptions};
use esker_coord_sqlx::Join;
use sqlx::AnyConnection;

use crate::{
    fulfilment::fulfil,
    shop::{Mail, Order, Shop},
};

impl Task for Mail {
    const QUEUE: &'static str = "mails";

    fn options() -> QueueOptions {
        // A process that was killed keeps its mail for ten seconds. Then another one sends it.
        QueueOptions { visibility_timeout_s: 10, ..QueueOptions::default() }
    }
}

/// Adds the order's mail, event, webhook and fulfilment to the transaction that stores the order. Returns the id of the last.
pub async fn follow_up(store: &Store, transaction: &mut AnyConnection, order: &Order) -> Result<i64> {
    let (mails, order_json) = (store.tasks::<Mail>()?, Payload::json(order)?);
    let mut effects = store.join(transaction)?;
    mails.enqueue_in(&mut effects, Mail::about(order, "is on its way")).await?;
    effects.publish("orders", order_json.clone()).await?;
    effects.outbox_enqueue("warehouse", order_json).await?;
    // One customer's many orders hold up nobody else's.
    let fulfilment = order.job()?.tenant(&order.email, 2).attempts_per_step();
    store.tasks::<Order>()?.queue().enqueue_in(&mut effects, fulfilment).await
}

/// Works until the shop closes. Several processes can do this at the same time.
pub async fn work(shop: &Shop) -> Result<()> {
    let (mails, warehouse) = (shop.store.tasks()?, shop.store.outbox("warehouse")?);
    let orders = shop.store.tasks()?;
    let reports = shop.store.queue("reports", QueueOptions::default())?;
    reports.schedule("nightly", "0 3 * * * Europe/Berlin", "").await?;
    tokio::try_join!(
        mails.work(WorkOptions::default(), async |mail, job| shop.send(mail, job).await, shop.stop.clone()),
        orders.work(
            WorkOptions::default(),
            async |order, job| fulfil(shop, order, job).await,
            shop.stop.clone()
        ),
        reports.work(WorkOptions::default(), async |job| shop.report(job).await, shop.stop.clone()),
        warehouse.run(WorkOptions::default(), async |job| shop.tell_warehouse(job).await, shop.stop.clone()),
        shop.store.run_schedules(shop.stop.clone()),
    )?;
    Ok(())
}
