//! The events that filters match, written one on each line: as JSON lines, or as an array if the file's name ends with `.json`.

use std::{io, path::Path, time::Duration};

use anyhow::Context as _;
use esker_events_api::{EventStore, PageLimits, Query};
use esker_nostr::Filter;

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

/// The result of [`write()`].
pub(crate) struct Written {
    /// The number of lines.
    pub(crate) events: u64,
    /// [`Exit::Interrupted`] if the user stopped it early.
    pub(crate) exit: Exit,
}

/// Writes events page by page to a file, and replaces an existing one. It ends early at an interrupt, or when the reader of the output has closed it.
pub(crate) async fn write(
    context: &Context,
    store: &dyn EventStore,
    filters: Vec<Filter>,
    file: &Path,
    progress: impl Fn(u64),
) -> anyhow::Result<Written> {
    let failed = || format!("cannot write {}", file.display());
    let mut output = Writer::create(file).with_context(failed)?;
    let mut events = 0;
    let mut next = Some(Query::new(filters).with_limits(PAGE));
    while let Some(query) = next.take() {
        if context.interrupt.is_set() {
            output.finish().with_context(failed)?;
            return Ok(Written {
                events,
                exit: Exit::Interrupted,
            });
        }
        let page = store.page(query).await?;
        for event in &page.events {
            if let Err(error) = output.add(event) {
                return reader_left(error, events).with_context(failed);
            }
            events += 1;
        }
        progress(events);
        next = page.next;
    }
    match output.finish() {
        Ok(()) => Ok(Written {
            events,
            exit: Exit::Done,
        }),
        Err(error) => reader_left(error, events).with_context(failed),
    }
}

struct Writer {
    output: Output,
    /// The last line of an array. Its end depends on whether another follows.
    unfinished: Option<Vec<u8>>,
}

impl Writer {
    fn create(file: &Path) -> io::Result<Self> {
        let is_array = lines::format_of_name(file)?.1 == "json";
        Ok(Self {
            output: Output::create(file, true)?,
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
fn reader_left(error: io::Error, events: u64) -> io::Result<Written> {
    if error.kind() == io::ErrorKind::BrokenPipe {
        Ok(Written {
            events,
            exit: Exit::Done,
        })
    } else {
        Err(error)
    }
}
