//! `JobOptions` against the table of a job's options.

#![allow(clippy::unwrap_used)]

use esker_coord_memory::{MemoryEngine, Options};
use esker_coord_runtime::{Clock, JobOptions, QueueOptions, Store};
use esker_coord_suite::{
    block_on,
    job_options::{Form, NOW, check},
};
use serde_json::{Map, Value, json};

#[test]
fn cj_62_the_protocols_form_takes_the_options_of_the_table() {
    let clock = Clock::manual(NOW);
    let store = Store::new(MemoryEngine::open(Options { clock }));
    let enqueue = async |queue: &str, options: &Map<String, Value>| {
        let options = serde_json::from_str::<JobOptions>(&json!(options).to_string())?;
        let queue = store.queue(queue, QueueOptions::default())?;
        Ok::<_, Box<dyn std::error::Error>>(queue.enqueue(options.job("x")?).await?)
    };
    block_on(Box::pin(check(
        &store,
        "JobOptions",
        Form::Json,
        async |queue, options| Some(enqueue(queue, options).await.map_err(|error| error.to_string())),
    )));
}
