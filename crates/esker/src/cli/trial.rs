//! Tries the arguments of a coordination command on a store in memory, so that a refused command creates no
//! real one (RELAY-80).

use clap::ArgMatches;
use esker_coord::{CancellationToken, Error, NewEvent, NewJob, Payload, Repeat, WorkOptions};

/// Fails if the command could create a store, and any store would refuse its arguments.
pub(super) async fn run(matches: &ArgMatches) -> Result<(), Error> {
    let command = matches.subcommand();
    let command = command.and_then(|(noun, rest)| Some((noun, rest.subcommand()?)));
    let Some((noun, (verb, args))) = command else {
        return Ok(());
    };
    let required = |name| text(args, name).unwrap_or_default();
    let store = esker_coord::open("memory:").await?;
    match (noun, verb) {
        ("queue", "enqueue") => {
            store
                .inspected_queue(required("queue"))?
                .enqueue(job(args))
                .await?;
        }
        ("queue", "work") => {
            let options = WorkOptions {
                concurrency: required("concurrency").parse().unwrap_or(1),
                ..WorkOptions::default()
            };
            let stop = CancellationToken::new();
            stop.cancel();
            let queue = store.inspected_queue(required("queue"))?;
            queue.work(options, async |_| Ok(()), stop).await?;
        }
        ("stream", "publish") => {
            store.stream(required("stream"))?;
            if let Some(key) = text(args, "key") {
                NewEvent::with_key(key, Payload::new(""))?;
            }
        }
        ("lock", "run") => drop(store.try_lock(required("name"), "trial", 1).await?),
        ("schedule", "add") => {
            store
                .schedule(required("name"), required("spec"), required("queue"), job(args))
                .await?;
        }
        _ => {}
    }
    store.close().await;
    Ok(())
}

/// A job with those options of the command that a store can refuse.
fn job(args: &ArgMatches) -> NewJob {
    let number = |name| args.try_get_one::<i64>(name).ok()?.copied();
    let mut job = NewJob::new(Payload::new(""));
    if let Some(attempts) = number("attempts") {
        job = job.max_attempts(attempts);
    }
    if let Some(seconds) = number("expires") {
        job = job.expires_after(seconds);
    }
    if let Some(key) = text(args, "unique") {
        job = job.unique(key, Repeat::Skip);
    }
    if let Some(key) = text(args, "serial") {
        job = job.serial(key, number("serial_limit").unwrap_or(1));
    }
    job
}

fn text<'a>(args: &'a ArgMatches, name: &str) -> Option<&'a str> {
    args.try_get_raw(name).ok()??.next()?.to_str()
}
