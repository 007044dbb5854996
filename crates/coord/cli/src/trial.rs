//! Validates a command's arguments by trying them on a store in memory (RELAY-80).
//!
//! Some commands, such as `queue enqueue`, create their database if it is missing. Without this trial, a command that
//! the store then refuses would leave an empty database behind.

use clap::{ArgMatches, FromArgMatches as _};
use esker_coord::{CancellationToken, NewEvent, Payload, WorkOptions};

use crate::{commands::queue::enqueue::EnqueueArgs, job_options::JobFlags};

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
            let job = EnqueueArgs::from_arg_matches(args)?.options().job("")?;
            let queue = open().await?.inspected_queue(required("queue"))?;
            queue.enqueue(job).await?;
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
            let job = JobFlags::from_arg_matches(args)?.options().job("")?;
            open()
                .await?
                .schedule(required("name"), required("spec"), required("queue"), job)
                .await?;
        }
        _ => {}
    }
    Ok(())
}

/// The raw text of an argument, or `None` if it was not given or the command does not have it.
fn text<'a>(args: &'a ArgMatches, name: &str) -> Option<&'a str> {
    args.try_get_raw(name).ok()??.next()?.to_str()
}
