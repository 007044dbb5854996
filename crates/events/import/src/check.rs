//! Checks events on all cores: their form, id and signature. Stored events skip the signature check.

use std::{
    io,
    sync::{Arc, mpsc},
    thread,
};

use esker_events_api::EventStore;
use esker_nostr::{Event, EventFields as _, EventId};
use esker_support::encoding::as_text;
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::Value;
use tokio::{runtime::Handle, sync::oneshot};

/// The member in which an export writes the limits on an event's readers.
pub const LIMITS_MEMBER: &str = "limited";

/// Without signature checks, one event in this many is looked up to learn whether a block has duplicates.
const SAMPLE_INTERVAL: usize = 32;

/// Consecutive entries of one source, from the reading thread to a checking thread.
#[derive(Default)]
pub(super) struct Block {
    /// The source's name.
    pub(super) source: Arc<str>,
    /// The texts of the entries, joined.
    pub(super) text: Vec<u8>,
    pub(super) entries: Vec<BlockEntry>,
}

pub(super) struct BlockEntry {
    pub(super) line: u64,
    /// The index in [`Block::text`] at which the entry ends, or the reason why it is not an event.
    pub(super) end: Result<usize, String>,
}

/// The verdicts on the lines of a block.
pub(super) struct CheckedBlock {
    /// The source's name.
    pub(super) source: Arc<str>,
    /// Line numbers and verdicts, in order.
    pub(super) verdicts: Vec<(u64, Verdict)>,
}

/// The verdict on a line.
pub enum Verdict {
    /// A valid event, and the member [`LIMITS_MEMBER`] of its entry.
    Valid(Arc<Event>, Option<Box<Value>>),
    /// An event that is already stored.
    Duplicate,
    /// The entry is not a valid event, for this reason.
    Invalid(String),
}

/// The queue of the checking threads: blocks, and the channels for their verdicts.
pub(super) type CheckQueue = mpsc::SyncSender<(Block, oneshot::Sender<CheckedBlock>)>;

/// The number of checking threads.
pub(super) fn threads() -> usize {
    thread::available_parallelism().map_or(1, usize::from)
}

/// Starts a checking thread per core. They end when the returned sender is dropped.
pub(super) fn start(store: &Arc<dyn EventStore>, verify_signatures: bool) -> io::Result<CheckQueue> {
    let (sender, receiver) = mpsc::sync_channel::<(Block, oneshot::Sender<CheckedBlock>)>(threads());
    let receiver = Arc::new(Mutex::new(receiver));

    for _ in 0..threads() {
        let receiver = Arc::clone(&receiver);
        let store = Arc::clone(store);
        let runtime = Handle::current();
        thread::Builder::new().name("check".into()).spawn(move || {
            loop {
                let next = receiver.lock().recv();
                let Ok((block, verdicts_sender)) = next else { break };
                // The receiver is gone if the import was stopped.
                let _ = verdicts_sender.send(check(block, store.as_ref(), verify_signatures, &runtime));
            }
        })?;
    }
    Ok(sender)
}

/// Parses the entries of a block, marks the stored events as duplicates, and verifies the others.
fn check(block: Block, store: &dyn EventStore, verify_signatures: bool, runtime: &Handle) -> CheckedBlock {
    let mut start = 0;
    let mut verdicts: Vec<(u64, Verdict)> = Vec::with_capacity(block.entries.len());
    for BlockEntry { line, end } in block.entries {
        // Each entry begins where the previous one ended.
        let parsed = end.and_then(|end| parse(&block.text[std::mem::replace(&mut start, end)..end]));
        verdicts.push((line, parsed.unwrap_or_else(Verdict::Invalid)));
    }

    // Stored events need no signature check, so a second import of a file is fast.
    let ids = verdicts.iter().filter_map(|(_, verdict)| match verdict {
        Verdict::Valid(event, _) => Some(event.id()),
        _ => None,
    });
    let mut stored = runtime
        .block_on(are_stored(store, ids.collect(), verify_signatures))
        .into_iter();
    for (_, verdict) in &mut verdicts {
        let Verdict::Valid(event, _) = verdict else {
            continue;
        };
        if stored.next().unwrap_or(false) {
            *verdict = Verdict::Duplicate;
        } else if verify_signatures && let Err(error) = event.verify() {
            *verdict = Verdict::Invalid(error.to_string());
        }
    }

    CheckedBlock {
        source: block.source,
        verdicts,
    }
}

/// Returns whether each event is stored. The list is empty if the lookup was skipped or has failed. The insert
/// then finds the duplicates, or reports the store's failure.
async fn are_stored(store: &dyn EventStore, ids: Vec<EventId>, verify_signatures: bool) -> Vec<bool> {
    let contains = async |ids| store.contains(ids).await.unwrap_or_default();
    // Without signature checks to save, the lookup pays off only if a sample has duplicates.
    if verify_signatures
        || contains(ids.iter().copied().step_by(SAMPLE_INTERVAL).collect())
            .await
            .contains(&true)
    {
        contains(ids).await
    } else {
        Vec::new()
    }
}

/// Parses an event. A wrong encoding is reported in place of the errors that it causes.
fn parse(text: &[u8]) -> Result<Verdict, String> {
    #[derive(Deserialize)]
    struct Members {
        limited: Option<Box<Value>>,
    }

    let event = Event::parse(text).map_err(|error| match as_text(text) {
        Ok(_) => error.to_string(),
        Err(cause) => format!("invalid: {cause}"),
    })?;
    // The canonical JSON lacks the member, so most entries need no second look.
    let limits = if text.len() > event.json().len()
        && memchr::memmem::find(text, LIMITS_MEMBER.as_bytes()).is_some()
    {
        let members = serde_json::from_slice::<Members>(text);
        members.map_err(|error| format!("invalid: {error}"))?.limited
    } else {
        None
    };
    Ok(Verdict::Valid(Arc::new(event), limits))
}
