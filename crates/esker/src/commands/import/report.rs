//! Follows each line of an import: decides whether its event may be stored, counts the result, and reports a refusal.
//!
//! The importer calls [`Report`] as its [`ImportObserver`]: `checked` after it has verified a line,
//! `prepare` before it stores an event, `inserted` with the store's outcome, and `committed` after
//! a batch.
//!
//! `prepare` also applies the [`PrivacyGate`], which keeps an event from gaining readers. The event is stored, left out
//! because this store lacks a limit on its readers, or put into the [`Spool`], a temporary file. Spooled events are
//! decided after the last line, when it is known which rooms are private.

use std::{
    io,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Instant,
};

use anyhow::Context as _;
use esker_events_api::{Change, Observer, Outcome, Reason};
use esker_events_import::{ImportObserver, Verdict};
use esker_nostr::{Event, EventFields as _, kind};
use esker_relay::{AccessLimit, internal::Privacy};
use indicatif::ProgressBar;
use serde_json::{Value, json};

use super::{
    counts::ImportCounts,
    privacy::{ImportDecision, PrivacyGate},
    waiting::{Spool, SpoolEntry},
};
use crate::{administration::events, lines::Output, output, table};

/// The report of an import. Refused lines are shown at once.
pub(super) struct Report {
    counts: ImportCounts,
    /// The file of `--rejects`, which gets every refused line.
    rejects: Option<Output>,
    pub(super) gate: PrivacyGate,
    pub(super) spool: Spool,
    /// The limits on readers that this store would need for the events that were left out.
    lacking_limits: Vec<AccessLimit>,
    refused_lines: u64,
    bar: ProgressBar,
    started: Instant,
}

/// The number of refused lines that are shown. `--rejects` writes all of them.
const MAX_REFUSALS_SHOWN: u64 = 10;

const MAX_ROOMS_SHOWN: usize = 5;

impl Report {
    pub(super) fn new(rejects: Option<Output>, gate: PrivacyGate, bar: ProgressBar) -> Self {
        Self {
            counts: ImportCounts::default(),
            rejects,
            gate,
            spool: Spool::default(),
            lacking_limits: Vec::new(),
            refused_lines: 0,
            bar,
            started: Instant::now(),
        }
    }

    /// Reports an event that is left out, because the store lacks a limit on its readers.
    pub(super) fn skip_private(&mut self, source: &str, line: u64, limit: AccessLimit) -> io::Result<()> {
        self.counts.private += 1;
        if !self.lacking_limits.contains(&limit) {
            self.lacking_limits.push(limit);
        }
        self.report_refusal(source, line, "private: more people could read this event here")
    }

    /// Counts events that were stored, and then removed again because they have turned out to be private.
    pub(super) fn count_taken_back(&mut self, events: u64) {
        let counts = &mut self.counts;
        counts.stored = counts.stored.saturating_sub(events);
        counts.private += events;
    }

    /// Says what to do about the private events, and returns whether any are left out or hidden from their readers.
    pub(super) fn warn_of_private(&self) -> bool {
        if self.counts.private > 0 {
            let settings: Vec<_> = self.lacking_limits.iter().map(|limit| limit.setting()).collect();
            eprintln!(
                "left out {} that more people could read here; to keep them private, import again with {}; \
                 for an archive that no relay serves, add --include-private",
                events(self.counts.private),
                settings.join(" and ")
            );
        }

        let missing = self.gate.missing_rooms();
        if !missing.is_empty() {
            let ids: Vec<_> = missing
                .iter()
                .take(MAX_ROOMS_SHOWN)
                .map(|room| output::printable(room.id))
                .collect();
            eprintln!(
                "nobody sees the events of rooms that do not exist here, such as `{}`, until you run `esker room adopt`",
                ids.join("`, `")
            );
        }
        self.counts.private > 0 || missing.iter().any(|room| room.is_private)
    }

    /// An observer of the store that counts the removed events.
    pub(super) fn removal_observer(&self) -> Observer {
        let removed = Arc::clone(&self.counts.removed);
        Arc::new(move |changes| {
            // Removals by other processes do not count, and can be told by their missing event. Nor do erasures count,
            // because the store assigns a stored event to a room by erasing it and storing it again.
            let count = changes
                .iter()
                .filter(|change| matches!(change, Change::Removed(removal) if removal.event.is_some() && removal.reason != Reason::Erased));
            removed.fetch_add(count.count() as u64, Relaxed);
        })
    }

    /// Counts and reports an event that the store's rules refuse.
    fn reject(&mut self, source: &str, line: u64, reason: &str) -> io::Result<()> {
        *self.counts.rejected.entry(reason.to_owned()).or_default() += 1;
        self.report_refusal(source, line, reason)
    }

    /// Shows a refused line, unless too many were shown, and writes it to the file of `--rejects`.
    fn report_refusal(&mut self, source: &str, line: u64, reason: &str) -> io::Result<()> {
        self.refused_lines += 1;
        if self.refused_lines <= MAX_REFUSALS_SHOWN {
            self.bar.suspend(|| eprintln!("{source}:{line}: {reason}"));
        } else if self.refused_lines == MAX_REFUSALS_SHOWN + 1 {
            self.bar.suspend(|| {
                eprintln!(
                    "further refused lines are counted but not shown; use `--rejects FILE` to list them all"
                );
            });
        }

        match &mut self.rejects {
            Some(file) => file.line(
                json!({ "source": source, "line": line, "reason": reason })
                    .to_string()
                    .as_bytes(),
            ),
            None => Ok(()),
        }
    }

    pub(super) fn has_invalid(&self) -> bool {
        self.counts.invalid > 0
    }

    /// Shows that no more events will be stored.
    pub(super) fn show_finishing(&self) {
        self.bar.set_message(format!(
            "{} stored; tidying the index",
            table::number(self.counts.stored)
        ));
    }

    /// Closes the file of refused lines and prints the figures.
    pub(super) fn finish(&mut self, json: bool, interrupted: bool) -> anyhow::Result<()> {
        if let Some(rejects) = self.rejects.take() {
            rejects.finish().context("cannot write the refused lines")?;
        }

        if json {
            let mut figures = serde_json::to_value(&self.counts)?;
            figures["interrupted"] = interrupted.into();
            figures["seconds"] = self.started.elapsed().as_secs_f64().into();
            output::line(format_args!("{figures:#}"))?;
            return Ok(());
        }

        self.counts.print()?;

        if interrupted {
            output::line("stopped early; stored events are kept")?;
        }
        Ok(())
    }
}

impl ImportObserver for Report {
    fn checked(&mut self, source: &Arc<str>, line: u64, verdict: &Verdict) -> io::Result<()> {
        self.counts.read += 1;
        match verdict {
            Verdict::Valid(..) => {}
            Verdict::Duplicate => self.counts.duplicates += 1,
            Verdict::Invalid(reason) => {
                self.counts.invalid += 1;
                self.report_refusal(source, line, reason)?;
            }
        }
        Ok(())
    }

    /// Returns the event if it is to be stored now. `limits` are those that an export has written beside it.
    fn prepare(
        &mut self,
        source: &Arc<str>,
        line: u64,
        event: Arc<Event>,
        limits: Option<Value>,
    ) -> io::Result<Option<Arc<Event>>> {
        let privacy = match limits.map_or(Ok(Privacy::default()), serde_json::from_value) {
            Ok(privacy) => privacy,
            Err(error) => {
                self.counts.invalid += 1;
                let reason = format!("invalid: the limits on the event's readers are unknown: {error}");
                self.report_refusal(source, line, &output::printable(&reason))?;
                return Ok(None);
            }
        };

        if let Some(reason) = self.gate.refusal(&event, &privacy) {
            self.reject(source, line, reason)?;
            return Ok(None);
        }

        let entry = || SpoolEntry {
            source: source.to_string(),
            line,
            is_skipped: false,
        };
        match self.gate.admit(source, Arc::clone(&event), privacy) {
            ImportDecision::Store(event) => return Ok(Some(event)),
            ImportDecision::Wait(event) => self.spool.push(&entry(), &event)?,
            ImportDecision::Skip(limit) => {
                self.skip_private(source, line, limit)?;
                // A deletion request must still block its targets, so it is stored later as a sealed request.
                if event.kind() == kind::DELETION {
                    let skipped = SpoolEntry {
                        is_skipped: true,
                        ..entry()
                    };
                    self.spool.push(&skipped, &event)?;
                }
            }
        }
        Ok(None)
    }

    fn inserted(&mut self, source: &str, line: u64, outcome: &Outcome) -> io::Result<()> {
        match outcome {
            Outcome::Stored => self.counts.stored += 1,
            Outcome::Ephemeral => self.counts.ephemeral += 1,
            Outcome::Duplicate => self.counts.duplicates += 1,
            Outcome::Replaced => self.counts.replaced += 1,
            Outcome::Failed(_) => self.counts.failed += 1,
            Outcome::Rejected(_) => {
                let (_is_accepted, reason) = outcome.reply();
                self.reject(source, line, &reason)?;
            }
        }
        Ok(())
    }

    fn committed(&self) {
        self.bar
            .set_message(format!("{} stored", table::number(self.counts.stored)));
    }
}
