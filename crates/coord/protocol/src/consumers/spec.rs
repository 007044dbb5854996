//! The consumers that a program declares.

use anyhow::Context as _;
use esker_coord_runtime::{Consumer, ConsumerOptions, Store};
use esker_support::text::printable;
use serde::Deserialize;

use crate::options::{QueueSpec, duration};

/// The settings of a consumer. A program declares a consumer as a [`QueueSpec`] that has these in its field `consumer`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ConsumerSpec {
    stream: String,
    name: String,
    batch_size: Option<usize>,
    /// The seconds after which the consumer's lock expires unless it is renewed.
    ttl: Option<f64>,
    version: Option<i64>,
    start: Option<Start>,
}

/// Where a consumer begins that does not exist yet.
#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Start {
    Oldest,
    Newest,
}

/// Returns the consumers among a program's queues.
pub(crate) fn consumers_of<'s>(
    store: &Store,
    specs: impl IntoIterator<Item = &'s QueueSpec>,
) -> anyhow::Result<Vec<(&'s QueueSpec, Consumer)>> {
    let mut consumers = Vec::new();
    for spec in specs {
        let Some(consumer) = &spec.consumer else { continue };

        let mut options = ConsumerOptions::default();
        options = consumer
            .batch_size
            .map_or(options, |size| options.batch_size(size));
        options = consumer.ttl.map_or(options, |ttl| options.ttl(duration(ttl)));
        options = consumer
            .version
            .map_or(options, |version| options.version(version));
        if consumer.start == Some(Start::Newest) {
            options = options.start_at_newest();
        }
        options = spec
            .timeout
            .map_or(options, |seconds| options.timeout(duration(seconds)));

        let consumer = Consumer::new(store, &consumer.stream, &consumer.name, options)
            .with_context(|| format!("cannot set up the consumer `{}`", printable(&spec.name)))?;
        consumers.push((spec, consumer));
    }
    Ok(consumers)
}
