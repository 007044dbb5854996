//! The events that an import can deal with only after it has read all files. They wait in a temporary file.

use std::{
    fs::File,
    io::{self, BufRead as _, BufReader, BufWriter, Seek as _, Write as _},
    sync::Arc,
};

use anyhow::bail;
use esker_events_api::{
    EventStore, Outcome, Pager, Query,
    audience::{self, Reaches, sealed},
};
use esker_events_import::ImportObserver as _;
use esker_events_sync::store_sealed;
use esker_nostr::{Event, EventFields as _, EventId, Filter, kind};
use esker_relay::AccessLimit;
use serde::{Deserialize, Serialize};

use super::report::Report;

/// The most events of one commit, and the most ids of one query.
const BATCH_SIZE: usize = 500;

/// The place of a waiting event in its file.
#[derive(Serialize, Deserialize)]
pub(super) struct SpoolEntry {
    pub(super) source: String,
    pub(super) line: u64,
    /// True for a deletion request that is left out. It waits to be sealed (RELAY-280).
    pub(super) is_skipped: bool,
}

/// Has two lines for each event: its `SpoolEntry`, and its JSON.
#[derive(Default)]
pub(super) struct Spool(Option<BufWriter<File>>);

impl Spool {
    pub(super) fn push(&mut self, entry: &SpoolEntry, event: &Event) -> io::Result<()> {
        let file = match &mut self.0 {
            Some(file) => file,
            none => none.insert(BufWriter::new(tempfile::tempfile()?)),
        };
        serde_json::to_writer(&mut *file, entry)?;
        file.write_all(&[b"\n", &event.json()[..], b"\n"].concat())
    }
}

/// Reads the file of a `Spool` from its start.
fn read(file: &mut File) -> io::Result<impl Iterator<Item = anyhow::Result<(SpoolEntry, Event)>>> {
    file.rewind()?;
    let mut lines = BufReader::new(file).split(b'\n');
    let pairs = std::iter::from_fn(move || lines.next().zip(lines.next()));
    Ok(pairs.map(|(entry, json)| {
        Ok((
            serde_json::from_slice(&entry?)?,
            Event::from_canonical(json?.into())?,
        ))
    }))
}

/// Stores the waiting events that are not private.
pub(super) async fn finish(
    store: &dyn EventStore,
    report: &mut Report,
    offset_before_import: i64,
) -> anyhow::Result<()> {
    let Some(file) = report.spool.0.take() else {
        return Ok(());
    };
    let mut file = file.into_inner()?;
    if report.gate.may_have_private_events() {
        let events = read(&mut file)?.map(|waiting| Ok(waiting?.1));
        report.gate.trace_replies(events)?;
    }

    let mut entries = Vec::new();
    let mut events = Vec::new();
    for waiting in read(&mut file)? {
        let (entry, event) = waiting?;
        let event = Arc::new(event);
        if let Some(admitted) = report
            .gate
            .admit_waiting(Arc::clone(&event))
            .filter(|_| !entry.is_skipped)
        {
            entries.push(entry);
            events.push(admitted);
        } else {
            if !entry.is_skipped {
                report.skip_private(&entry.source, entry.line, AccessLimit::Rooms)?;
            }
            if event.kind() == kind::DELETION {
                insert(store, report, &mut entries, &mut events).await?;
                store_sealed(store, &event).await?;
            }
        }
        if events.len() >= BATCH_SIZE {
            insert(store, report, &mut entries, &mut events).await?;
        }
    }
    insert(store, report, &mut entries, &mut events).await?;

    let removed = remove_replies(store, report.gate.private_ids(), offset_before_import).await?;
    report.count_taken_back(removed);
    Ok(())
}

/// Stores and reports the events, and empties both lists.
async fn insert(
    store: &dyn EventStore,
    report: &mut Report,
    entries: &mut Vec<SpoolEntry>,
    events: &mut Vec<Arc<Event>>,
) -> anyhow::Result<()> {
    let outcomes = store.insert_batch(std::mem::take(events)).await;
    for (SpoolEntry { source, line, .. }, outcome) in entries.drain(..).zip(outcomes) {
        report.inserted(&source, line, &outcome)?;
        if let Outcome::Failed(reason) = outcome {
            bail!("{source}:{line}: cannot store the event: {reason}");
        }
    }
    Ok(())
}

/// Removes the replies to private events that this import stored before it met those events, and
/// returns their number. Deletion requests are stored again, sealed.
async fn remove_replies(
    store: &dyn EventStore,
    mut parents: Vec<EventId>,
    offset_before_import: i64,
) -> anyhow::Result<u64> {
    let mut removed = 0;
    while !parents.is_empty() {
        let ids = parents.split_off(parents.len().saturating_sub(BATCH_SIZE));
        let filters = ['e', 'E'].map(|name| Filter::default().tag(name, ids.iter().map(ToString::to_string)));
        let mut pager = Pager::unbudgeted(Query::new(filters));
        let mut replies = Vec::new();
        let mut requests = Vec::new();
        let read_page = |query| audience::page(store, query, Reaches::default());
        while let Some(page) = pager.read(read_page).await? {
            let new = page
                .events
                .into_iter()
                .zip(page.offsets)
                .filter(|(_, offset)| *offset > offset_before_import);
            let events = new.flat_map(|(json, _)| Event::from_canonical(json));
            let is_reply = |event: &Event| audience::targets([event]).ids.iter().any(|id| ids.contains(id));
            for reply in events.filter(|event| is_reply(event) && !sealed::is_sealed(event)) {
                replies.push(reply.id());
                if reply.kind() == kind::DELETION {
                    requests.push(reply);
                }
            }
        }

        if !replies.is_empty() {
            removed += store
                .delete([Filter::default().ids(replies.iter().copied())].into())
                .await?;
            parents.extend(replies);
        }
        for request in requests {
            store_sealed(store, &request).await?;
        }
    }
    Ok(removed)
}
