//! Runs the program of a hook, and commits the events that it prints together with the end of its job.
//!
//! The program gets the job's event on its standard input. Each line that it prints is a reply: a signed event, or a
//! [`Template`]. The replies and the job's acknowledgement commit in one write turn, so a retried job never stores its
//! replies twice.

use std::{io, process::Stdio, sync::Arc, time::Duration};

use esker_coord_runtime::{Attempt, JobError};
use esker_events::{Turn, TurnError};
use esker_events_api::Outcome;
use esker_external::{EXIT_FAIL, Exchange, Finished, Program, Scope, shell};
use esker_nostr::{Event, EventFields, Filter, Keys, kind};
use serde::Deserialize;
use tokio::time::sleep;

use super::{
    Hook,
    chains::{self, Depths},
    follower::OwnReplies,
};
use crate::{
    handlers::{Handled, Handlers},
    limits::Limits,
    tags::owned,
    text::{duration, excerpt},
};

/// The most bytes that a program may print.
const OUTPUT_BYTES: usize = 4 << 20;

/// The most seconds by which a replaceable reply is dated ahead, so that it replaces its previous version. Beyond that,
/// the previous version is deleted instead.
const AHEAD_MAX_SECS: i64 = 30;

/// An unsigned event that a program has printed. It is signed with the hook's own key.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Template {
    kind: u16,
    #[serde(default)]
    content: String,
    #[serde(default)]
    tags: Vec<Vec<String>>,
    created_at: Option<i64>,
}

/// A line of a program's output.
struct PrintedEvent {
    event: Arc<Event>,
    /// True for a template without `created_at`, which is always meant as a new event.
    is_undated: bool,
}

/// Runs the program for one job, and stores its replies.
pub(super) async fn deliver(
    hook: &Hook,
    all_hooks: &[Arc<Hook>],
    command: &str,
    handlers: &Handlers,
    job: &Attempt,
) -> Result<(), JobError> {
    if chains::depth_of(job) >= hook.max_chain {
        return Err(JobError::fail(format!(
            "the event ends a chain of {} answers, so hooks may be answering each other; narrow their filters, or raise `max_chain`",
            chains::depth_of(job)
        )));
    }

    let Finished {
        status,
        stopped: timed_out,
        output,
        errors,
        ..
    } = execute(command, job, hook.timeout).await?;
    if timed_out.is_some() {
        let limit = duration(hook.timeout.as_secs().cast_signed());
        return Err(JobError::retry(format!("the program took longer than {limit}")));
    }

    let error = || format!("the program ended with {status}: {errors}");
    match status.code() {
        _ if output.len() > OUTPUT_BYTES => {
            return Err(JobError::fail(format!(
                "the program printed more than {OUTPUT_BYTES} bytes"
            )));
        }
        Some(0) => {}
        Some(EXIT_FAIL) => return Err(JobError::fail(error())),
        _ => return Err(JobError::retry(error())),
    }

    let node = &handlers.node;
    let keys = hook.keys.get().ok_or("the hook has no key")?;
    let limits = node.settings().fixed.limits.clone();
    let mut replies = Vec::new();
    for line in output
        .split(|byte| *byte == b'\n')
        .map(<[u8]>::trim_ascii)
        .filter(|line| !line.is_empty())
    {
        let quoted = || excerpt(&String::from_utf8_lossy(line), 200);
        let reply = parse(line, keys, &limits, node.clock.now());
        replies.push(reply.map_err(|reason| {
            JobError::fail(format!(
                "the program printed a line that is not an event ({reason}): {}",
                quoted()
            ))
        })?);
    }

    if replies.is_empty() {
        return Ok(());
    }
    store(hook, all_hooks, keys, handlers, job, replies).await
}

/// Makes sure that each undated template is stored as a new event. Within one second, it could otherwise be a duplicate
/// of an earlier reply, or lose against an earlier version of the same address.
async fn make_distinct(
    turn: &mut Turn<'_>,
    keys: &Keys,
    replies: Vec<PrintedEvent>,
) -> Result<Vec<Arc<Event>>, TurnError> {
    let mut events: Vec<Arc<Event>> = Vec::new();
    for PrintedEvent { event, is_undated } in replies {
        if !is_undated {
            events.push(event);
            continue;
        }

        // A *rival* is an event with the same id, or a version of the same replaceable event that is at least as new.
        // Find the rivals among the stored events and among this job's earlier replies.
        let has_versions = kind::is_replaceable(event.kind()) || kind::is_addressable(event.kind());
        let filter = if has_versions {
            let own = Filter::default().authors([keys.public()]).kinds([event.kind()]);
            own.since(event.created_at())
        } else {
            Filter::default().ids([event.id()])
        };
        let stored = turn.query([filter.clone()]).await?;
        let earlier = stored.iter().chain(events.iter().map(|event| &**event));
        let rivals = earlier.filter(|other| {
            filter.matches(*other)
                && (!kind::is_addressable(event.kind()) || other.identifier() == event.identifier())
        });

        // A new version is dated one second after its newest rival. If that is too far ahead, it takes the rival's
        // date, and the rival is deleted. A duplicate of any other kind gets a nonce.
        let mut at = event.created_at();
        let mut tags: Vec<_> = event.tags().map(owned).collect();
        match rivals.map(|rival| (rival.created_at(), rival.id())).max() {
            None => {
                events.push(event);
                continue;
            }
            Some((newest, _)) if has_versions && newest - at < AHEAD_MAX_SECS => at = newest + 1,
            Some((newest, id)) if has_versions => {
                turn.delete([id]).await?;
                at = newest;
            }
            // A `nonce` tag (NIP-13) changes the id. Its last value, 0, claims no proof of work.
            Some(_) => tags.push(vec!["nonce".into(), fastrand::u64(..).to_string(), "0".into()]),
        }
        events.push(Arc::new(keys.sign(event.kind(), at, &tags, &event.content())));
    }
    Ok(events)
}

/// Commits the replies together with the end of the job. If the relay refuses one reply, none is stored.
async fn store(
    hook: &Hook,
    all_hooks: &[Arc<Hook>],
    keys: &Keys,
    handlers: &Handlers,
    job: &Attempt,
    replies: Vec<PrintedEvent>,
) -> Result<(), JobError> {
    let mut turn = handlers.begin(None).await?;
    let replies = make_distinct(&mut turn, keys, replies).await?;

    // A hook must get no job for its own replies. The follower recognises those that the hook's key has signed, and
    // looks up the others in `OwnReplies`.
    let mut signed_by_others = Vec::new();
    let mut depths = Depths::read(&mut turn).await?;
    for (reply, handled) in replies.iter().zip(handlers.insert(&mut turn, &replies).await?) {
        let reason = match handled {
            Handled::Inserted(Outcome::Stored) => {
                if reply.pubkey() != keys.public() && hook.filter.matches(&**reply) {
                    signed_by_others.push(reply.id());
                }
                // Record the reply's depth if another program may continue the chain.
                let may_reply = |other: &Arc<Hook>| {
                    other.is_program() && other.name != hook.name && other.filter.matches(&**reply)
                };
                if all_hooks.iter().any(may_reply) {
                    depths.add(reply.id(), chains::depth_of(job) + 1);
                }
                continue;
            }
            Handled::Inserted(outcome) if !outcome.reply().0 => outcome.reply().1,
            Handled::Refused(reason) => reason.into_owned(),
            // The reply was accepted but not newly stored, as a duplicate is. It causes no job.
            Handled::Inserted(_) | Handled::Accepted(_) => continue,
        };
        return Err(JobError::fail(format!(
            "the relay refused an answer of kind {}, so none was stored: {reason}",
            reply.kind()
        )));
    }

    if !signed_by_others.is_empty() {
        let mut own = OwnReplies::read(&mut turn, hook).await?;
        own.ids.append(&mut signed_by_others);
        own.save(&mut turn).await?;
    }
    depths.save(&mut turn).await?;
    job.ack_in(turn.effects()).await?;
    Ok(turn.commit().await?)
}

/// Parses a signed event or signs a template, and checks the relay's limits.
fn parse(line: &[u8], keys: &Keys, limits: &Limits, now: i64) -> Result<PrintedEvent, String> {
    let fields: serde_json::Value = serde_json::from_slice(line).map_err(|error| error.to_string())?;
    let is_undated = fields["created_at"].is_null();
    let event = if fields.get("sig").is_some() {
        Event::parse(line).and_then(|event| event.verify().map(|()| event))
    } else {
        let Template {
            kind,
            content,
            tags,
            created_at,
        } = serde_json::from_value(fields).map_err(|error| error.to_string())?;
        Event::parse(keys.sign(kind, created_at.unwrap_or(now), &tags, &content).json())
    };
    let event = event.map_err(|error| error.to_string())?;

    if event.json().len() > limits.event_bytes || event.tags().len() > limits.event_tags {
        return Err("it exceeds `limits.event_bytes` or `limits.event_tags`".into());
    }
    if event.created_at().saturating_sub(now) > limits.created_at_ahead_secs.into() {
        return Err("its `created_at` is too far in the future; it counts seconds".into());
    }

    let event = Arc::new(event);
    Ok(PrintedEvent { event, is_undated })
}

/// Runs the command in a shell, with the job's event as one line of input. Stops it after `timeout`.
async fn execute(command: &str, job: &Attempt, timeout: Duration) -> io::Result<Finished<()>> {
    let mut command = shell(command);
    command
        .env("ESKER_JOB_ID", job.id.to_string())
        .env("ESKER_ATTEMPT", job.attempts.to_string())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let exchange = Exchange {
        input: &[job.payload.as_bytes(), b"\n"].concat(),
        // The extra byte lets the caller detect an output that is too long.
        output_limit: OUTPUT_BYTES as u64 + 1,
        ..Exchange::default()
    };
    Program::start(&mut command, Scope::Contained)?
        .finish(exchange, sleep(timeout))
        .await
}
