//! Validates a command's arguments by trying them on a store in memory (RELAY-80).
//!
//! Some commands, such as `queue enqueue`, create their database if it is missing. Without this trial, a command that
//! the store then refuses would leave an empty database behind.

use clap::{ArgMatches, FromArgMatches as _};
use esker_coord::{CancellationToken, NewEvent, NewJob, Payload, Repeat, WorkOptions};

use crate::job_options::JobOptions;

/// Fails if the command could create a store, and any store would refuse its arguments.
pub(super) async fn run(matches: &ArgMatches) -> anyhow::Result<()> {
    // A command is a noun and a verb, such as `queue enqueue`.
    let command = matches.subcommand();
    let command = command.and_then(|(noun, rest)| Some((noun, rest.subcommand()?)));
    let Some((noun, (verb, args))) = command else {
        return Ok(());
    };

    let required = |name| text(args, name).unwrap_or_default();
    let open = || esker_coord::open("memory:");

    match (noun, verb) {
        ("queue", "enqueue") => {
            let queue = open().await?.inspected_queue(required("queue"))?;
            queue.enqueue(job(args)?).await?;
        }
        ("queue", "work") => {
            let options = WorkOptions {
                concurrency: required("concurrency").parse().unwrap_or(1),
                ..WorkOptions::default()
            };

            // A worker that is already stopped validates its options, and returns at once.
            let stop = CancellationToken::new();
            stop.cancel();
            let queue = open().await?.inspected_queue(required("queue"))?;
            queue.work(options, async |_| Ok(()), stop).await?;
        }
        ("stream", "publish") => {
            open().await?.stream(required("stream"))?;
            if let Some(key) = text(args, "key") {
                NewEvent::with_key(key, Payload::new(""))?;
            }
        }
        // Only the name is tested. The owner `trial` and the lifetime of 1 second are placeholders.
        ("lock", "run") => drop(open().await?.try_lock(required("name"), "trial", 1).await?),
        ("schedule", "add") => {
            open()
                .await?
                .schedule(required("name"), required("spec"), required("queue"), job(args)?)
                .await?;
        }
        _ => {}
    }
    Ok(())
}

/// A job with those options of the command that a store can refuse.
fn job(args: &ArgMatches) -> anyhow::Result<NewJob> {
    let mut job = JobOptions::from_arg_matches(args)?.job(Payload::new(""));
    if let Some(key) = text(args, "unique") {
        job = job.unique(key, Repeat::Skip);
    }
    if let Some(key) = text(args, "idempotency_key") {
        job = job.idempotency_key(key);
    }
    if let Ok(Some(seconds)) = args.try_get_one("idempotency_ttl") {
        job = job.idempotency_ttl(*seconds);
    }
    if let Some(key) = text(args, "serial") {
        job = job.serial(key, args.get_one("serial_limit").copied().unwrap_or(1));
    }
    Ok(job)
}

/// The raw text of an argument, or `None` if it was not given or the command does not have it.
fn text<'a>(args: &'a ArgMatches, name: &str) -> Option<&'a str> {
    args.try_get_raw(name).ok()??.next()?.to_str()
}
