//! The shop: its orders, and what happens after them.

use std::time::Duration;

use esker_coord::{Attempt, CancellationToken, JobError, Store};
use esker_coord_sqlx::Join;
use serde::{Deserialize, Serialize};
use sqlx::AnyPool;

use crate::background;

#[derive(Clone)]
pub struct Shop {
    pub database: AnyPool,
    pub store: Store,
    /// The webhook that hears of each order.
    pub warehouse: String,
    /// Cancelled when the shop closes.
    pub stop: CancellationToken,
}

#[derive(Deserialize)]
pub struct NewOrder {
    item: String,
    email: String,
}

#[derive(Serialize, Deserialize)]
pub struct Order {
    pub id: i64,
    item: String,
    pub email: String,
}

#[derive(Serialize)]
pub struct Placed {
    #[serde(flatten)]
    order: Order,
    /// The id of the job that waits for the delivery.
    fulfilment: i64,
}

#[derive(Serialize, Deserialize)]
pub struct Mail {
    to: String,
    text: String,
}

impl Mail {
    pub fn about(order: &Order, news: &str) -> Self {
        let text = format!("your {} {news}", order.item);
        Self { to: order.email.clone(), text }
    }
}

impl Shop {
    pub async fn order(&self, new: NewOrder) -> Result<Placed, Box<dyn std::error::Error + Send + Sync>> {
        let NewOrder { item, email } = new;
        let mut transaction = self.database.begin().await?;
        let id = sqlx::query_scalar("INSERT INTO orders (item, email) VALUES ($1, $2) RETURNING id")
            .bind(&item)
            .bind(&email)
            .fetch_one(&mut *transaction)
            .await?;
        let order = Order { id, item, email };
        let fulfilment = background::follow_up(&self.store, &mut transaction, &order).await?;
        transaction.commit().await?;
        Ok(Placed { order, fulfilment })
    }

    /// Stands for a mail server: it takes two seconds, is busy at the first mail to `busy@…`, and refuses what is no address.
    pub async fn send(&self, mail: Mail, job: &Attempt) -> Result<(), JobError> {
        tokio::time::sleep(Duration::from_secs(1)).await;
        if !mail.to.contains('@') {
            return Err(JobError::fail(format!("{} is no address", mail.to)));
        }
        if mail.to.starts_with("busy@") && job.attempts == 1 {
            return Err(JobError::retry("the mail server is busy"));
        }
        job.report("the mail server accepts the address").await?;
        tokio::time::sleep(Duration::from_secs(1)).await;
        println!("mail to {}: {}", mail.to, mail.text);
        Ok(())
    }

    /// Calls the webhook. The id lets the warehouse recognise an order that it has already received.
    pub async fn tell_warehouse(&self, delivery: &Attempt) -> Result<(), JobError> {
        let request = reqwest::Client::new()
            .post(&self.warehouse)
            .header("content-type", "application/json")
            .header("idempotency-key", delivery.id)
            .body(delivery.payload.clone().into_bytes());
        request.send().await?.error_for_status()?;
        Ok(())
    }

    /// Writes a report. It commits together with the end of its job, so there is exactly one for each night.
    pub async fn report(&self, job: &Attempt) -> Result<(), JobError> {
        let mut transaction = self.database.begin().await?;
        sqlx::query("INSERT INTO reports (written_at, orders) SELECT $1, count(*) FROM orders")
            .bind(job.run_at)
            .execute(&mut *transaction)
            .await?;
        job.ack_in(&mut self.store.join(&mut *transaction)?).await?;
        transaction.commit().await?;
        Ok(())
    }
}
