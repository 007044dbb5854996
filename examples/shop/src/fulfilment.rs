//! The way of an order from its payment to its delivery: one job in steps, which may take weeks.

use std::time::Duration;

use esker_coord::{Attempt, JobError, Task};
use esker_coord_sqlx::Join;

use crate::shop::{Mail, Order, Shop};

impl Task for Order {
    const QUEUE: &'static str = "fulfilments";
}

/// Each run starts at the top, and skips what an earlier one has done.
pub async fn fulfil(shop: &Shop, order: Order, job: &Attempt) -> Result<(), JobError> {
    // A call to another system. It runs again after a crash, so a real one would pass an idempotency key.
    let receipt: String = job.step("charge", async || Ok(format!("receipt-{}", job.id))).await?;

    // A write to the shop's own tables. It commits with its step, and so happens once.
    if job.saved::<()>("book").await?.is_none() {
        let mut transaction = shop.database.begin().await?;
        let insert = sqlx::query("INSERT INTO payments VALUES ($1, $2)").bind(order.id).bind(&receipt);
        insert.execute(&mut *transaction).await?;
        job.save_in(&mut shop.store.join(&mut *transaction)?, "book", &()).await?;
        transaction.commit().await?;
    }

    // Until the carrier's signal comes, the job holds no worker.
    let mail = match job.wait::<String>("delivered", Duration::from_hours(14 * 24)).await? {
        Some(place) => Mail::about(&order, &format!("is {place}")),
        None => Mail::about(&order, "seems to be lost; please write to us"),
    };
    job.spawn("mail", shop.store.tasks::<Mail>()?.queue(), [mail.job()?]).await?;
    let sent = job.join("mail").await?.done;
    println!("order {} is complete, with {sent} more mail", order.id);
    Ok(())
}
