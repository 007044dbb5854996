//! The Rust driver of `benchmarks/growth.py`. It reads one call from each line, and prints its result.
//!
//! `growth-driver URL work` runs a worker instead.

mod call;
mod fixtures;
mod jobs;
mod locks_and_schedules;
mod streams;
mod worker;

use std::{env, io};

use anyhow::{Context, Result};
use esker_coord::{EventReceiver, Lock, Store, Transaction};
use serde_json::{Value, json};

use crate::call::Call;

/// The store, and what stays open between calls.
struct Driver {
    store: Store,
    subscriptions: Vec<EventReceiver>,
    locks: Vec<Lock>,
    transaction: Option<Transaction>,
}

impl Driver {
    async fn perform(&mut self, call: &Call) -> Result<Value> {
        match call.group.as_str() {
            "jobs" => jobs::perform(&self.store, call).await,
            "streams" => streams::perform(self, call).await,
            "fixtures" => fixtures::perform(self, call).await,
            _ => locks_and_schedules::perform(&self.store, call).await,
        }
    }
}

#[tokio::main(worker_threads = 2)]
async fn main() -> Result<()> {
    let url = env::args().nth(1).context("the first argument is the store")?;
    let store = esker_coord::open(&url).await?;
    if env::args().nth(2).is_some() {
        return worker::run(&store).await;
    }

    let mut driver = Driver {
        store,
        subscriptions: Vec::new(),
        locks: Vec::new(),
        transaction: None,
    };
    println!("{{}}");
    for line in io::stdin().lines() {
        let call = serde_json::from_str(&line?)?;
        match Box::pin(driver.perform(&call)).await {
            Ok(result) => println!("{}", json!({ "result": result })),
            Err(error) => println!("{}", json!({ "error": format!("{error:#}") })),
        }
    }
    Ok(())
}
