//! Writes the events that match filters, one on each line: as JSON lines, or as an array if the file's name ends with `.json`.
//!
//! `query` and `export` share this. To save what it can from a damaged store, it falls back from the indexes to the change log.
//!
//! A query returns the newest events first, so a greater [`Position`] comes later. The change log
//! has all events in the order of arrival, and needs no index. After a fallback, the events up to
//! the last written position are skipped.

use std::{collections::HashMap, io, path::Path, time::Duration};

use anyhow::{Context as _, bail};
use bytes::Bytes;
use esker_events_api::{
    Accepted, Change, Error, EventStore, LogTail, Page, PageLimits, Pager, Position, Query, Tailed,
    admission::position,
    audience::{self, Reaches},
};
use esker_events_import::LIMITS_MEMBER;
use esker_nostr::{Canonical, Event, EventFields as _, Filter};
use esker_relay::internal::{Privacy, Readership};

use crate::{
    context::Context,
    exit::Exit,
    lines::{self, Output},
};

/// The limits of one page: large enough to be fast, short enough not to delay checkpoints.
const PAGE: PageLimits = PageLimits {
    events: 2_000,
    bytes: 4 << 20,
    time: Duration::from_millis(100),
};

/// The source of the pages of a result.
enum Pages<'s> {
    /// A query, which gives the newest events first.
    Query(Pager),
    /// The change log, after the query has met a damaged index. The events up to the position are written already.
    Log(Box<LogTail<&'s dyn EventStore>>, Option<Position>),
}

/// What becomes of the limits on the events' readers.
pub(crate) enum Limits<'a> {
    /// Each limited event has them in one more member (RELAY-209).
    Written(&'a Readership),
    /// They are left out, and the events that have any are counted.
    Counted(&'a Readership, &'a mut u64),
}

/// Writes events page by page to a file, which replaces an existing one only when it is complete.
///
/// It ends early at an interrupt, or when the reader of the output has closed it.
///
/// Returns the number of events, with [`Exit::Interrupted`] if the user stopped it, or [`Exit::Partly`] if the store is damaged.
pub(crate) async fn write(
    context: &Context,
    store: &dyn EventStore,
    filters: Vec<Filter>,
    file: &Path,
    mut limits: Limits<'_>,
    progress: impl Fn(u64),
) -> anyhow::Result<(u64, Exit)> {
    let failed = || format!("cannot write {}", file.display());
    let mut output = EventWriter::create(file).with_context(failed)?;
    let mut events = 0;
    let mut last_written = None;
    let mut pages = Pages::Query(Pager::new(Query::new(filters.clone()).with_limits(PAGE)));

    loop {
        if context.interrupt.is_set() {
            // An unfinished file is discarded. A pipe has already received its lines.
            if output.output.is_atomic() {
                eprintln!("stopped, so {} was not written", file.display());
                events = 0;
            } else {
                output.finish().with_context(failed)?;
            }
            return Ok((events, Exit::Interrupted));
        }

        let page = match &mut pages {
            Pages::Query(query) => match query.read(|query| page(store, query)).await {
                Err(error) if is_damage(&error) && filters.iter().all(is_plain) => {
                    eprintln!("warning: an index is damaged, so the rest is in the order of arrival");
                    pages = Pages::Log(
                        Box::new(LogTail::new(store, None).with_limits(PAGE)),
                        last_written,
                    );
                    continue;
                }
                Err(error) => return Err(error.into()),
                Ok(Some(page)) => page.events,
                Ok(None) => break,
            },
            Pages::Log(tail, _) if tail.is_at_end() => break,
            Pages::Log(tail, written) => unwritten_matches(tail.read().await?, &filters, *written)?,
        };

        for event in &page {
            if let Err(error) = output.add(&line(event, &mut limits)) {
                return reader_left(error, events).with_context(failed);
            }
            events += 1;
        }
        last_written = page
            .last()
            .map(|json| position(&Canonical::new(json)))
            .or(last_written);
        progress(events);
    }

    if let Err(error) = output.finish() {
        return reader_left(error, events).with_context(failed);
    }

    let damaged = crate::quarantine::damaged(store).await?.len();
    if damaged > 0 {
        eprintln!("damaged events were left out ({damaged} or more); run `esker check`");
    }
    let is_whole = damaged == 0 && matches!(pages, Pages::Query(_));
    Ok((events, if is_whole { Exit::Done } else { Exit::Partly }))
}

/// Reads a page of events in their stored form, which names their rooms.
async fn page(store: &dyn EventStore, query: Query) -> Result<Page, Error> {
    let stored_page = |query| audience::page(store, query, Reaches::default());
    if query.filters.iter().all(|filter| filter.search.is_none()) {
        return stored_page(query).await;
    }

    // A search does not return the stored form.
    let mut page = store.page(query).await?;
    let ids = page.events.drain(..).map(|json| Canonical::new(&json).id());
    let ranks: HashMap<_, usize> = ids.zip(0..).collect();
    let mut found = Pager::unbudgeted(Query::new([Filter::default().ids(ranks.keys().copied())]));
    while let Some(part) = found.read(stored_page).await? {
        page.events.extend(part.events);
    }
    page.events
        .sort_by_cached_key(|json| ranks.get(&Canonical::new(json).id()));
    Ok(page)
}

/// The line for an event in its stored form.
fn line(stored: &Bytes, limits: &mut Limits<'_>) -> Bytes {
    let json = Event::without_audience(stored.clone());
    let (Limits::Written(readership) | Limits::Counted(readership, _)) = limits;
    let privacy = readership.privacy_of(stored);
    if privacy == Privacy::default() {
        return json;
    }
    if let Limits::Counted(_, limited) = limits {
        **limited += 1;
        return json;
    }
    let limits = serde_json::to_string(&privacy).expect("limits are JSON");
    let member = format!(",\"{LIMITS_MEMBER}\":{limits}}}");
    [&json[..json.len() - 1], member.as_bytes()].concat().into()
}

/// True if SQLite has found a damaged page.
pub(crate) fn is_damage(error: &Error) -> bool {
    matches!(error, Error::Engine(cause) if cause.downcast_ref().is_some_and(esker_db_sqlite::Error::is_damage))
}

/// True if the filter can be applied to each event alone, without an index.
fn is_plain(filter: &Filter) -> bool {
    filter.limit.is_none() && filter.search.is_none()
}

/// The events in a page of the change log that match a filter, and that the query had not reached at `written`.
fn unwritten_matches(
    page: Tailed,
    filters: &[Filter],
    written: Option<Position>,
) -> anyhow::Result<Vec<Bytes>> {
    // Any other variant means that the log cannot continue, for example after a restore or a fail-over.
    let Tailed::Changes(changes) = page else {
        bail!("the store has gone back meanwhile");
    };
    // If the query wrote nothing, `written` is `None`, which is less than every `Some`.
    let wanted = |change| match change {
        Change::Accepted(Accepted { event, .. })
            if Some(position(&*event)) > written && filters.iter().any(|filter| filter.matches(&*event)) =>
        {
            Some(event.stored().clone())
        }
        _ => None,
    };
    Ok(changes.into_iter().filter_map(wanted).collect())
}

/// Writes events as lines, or as the lines of one JSON array.
struct EventWriter {
    output: Output,
    /// The last line of an array, which is held back until it is known whether it needs a comma. `None` for JSON
    /// lines.
    unfinished: Option<Vec<u8>>,
}

impl EventWriter {
    fn create(file: &Path) -> io::Result<Self> {
        let (_compression, extension) = lines::format_of_name(file)?;
        let is_array = extension == "json";
        let overwrite = true;
        Ok(Self {
            output: Output::create(file, overwrite)?,
            unfinished: is_array.then(|| b"[".to_vec()),
        })
    }

    fn add(&mut self, event: &[u8]) -> io::Result<()> {
        let Some(line) = &mut self.unfinished else {
            return self.output.line(event);
        };
        if line != b"[" {
            line.push(b',');
        }
        self.output.line(line)?;
        event.clone_into(line);
        Ok(())
    }

    fn finish(mut self) -> io::Result<()> {
        if let Some(line) = &self.unfinished {
            self.output.line(line)?;
            self.output.line(b"]")?;
        }
        self.output.finish()
    }
}

/// Accepts a closed pipe as the end: a reader such as `head` stops when it has enough.
fn reader_left(error: io::Error, events: u64) -> io::Result<(u64, Exit)> {
    if error.kind() == io::ErrorKind::BrokenPipe {
        Ok((events, Exit::Done))
    } else {
        Err(error)
    }
}
