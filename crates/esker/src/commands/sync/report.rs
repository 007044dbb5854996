//! The progress of a synchronisation, and its figures at the end.
//!
//! "The relay" is the other side, and "here" is the local store. An event is *refused* by the other
//! relay, or *declined* ("held back") by this side's own rules. [`Status`] groups both by the
//! prefix of their reasons, with one example for each prefix.

use std::{
    collections::BTreeMap,
    io,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

use esker_events_sync::{Direction, Progress, Status};
use esker_relay::internal::DECLINED_AS_PERSONAL;
use indicatif::ProgressBar;
use serde_json::json;

use crate::{administration::events, output, progress, table};

/// True if nothing is missing that was asked for.
pub(super) fn is_complete(status: &Status) -> bool {
    status.is_up_to_date()
        && status
            .declined
            .keys()
            .all(|reason| reason == DECLINED_AS_PERSONAL)
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Ending {
    Finished,
    Interrupted,
    Failed,
}

/// Shows the progress on a terminal, and the list of a dry run.
pub(super) struct Report {
    json: bool,
    bar: ProgressBar,
    /// The events that a dry run has listed.
    missing_here: AtomicU64,
    missing_there: AtomicU64,
}

impl Report {
    pub(super) fn new(json: bool) -> Self {
        Self {
            json,
            bar: progress::count(None, json),
            missing_here: AtomicU64::new(0),
            missing_there: AtomicU64::new(0),
        }
    }

    /// Updates the progress bar, or prints a line.
    pub(super) fn show(&self, progress: &Progress<'_>) -> io::Result<()> {
        match progress {
            Progress::Transferred(figures) => {
                self.bar.set_position(figures.transferred());
                self.bar
                    .set_message(format!("transferred, {} stored", table::number(figures.stored)));
            }
            Progress::Missing(direction, id) => {
                let is_up = *direction == Direction::Up;
                let missing = if is_up {
                    &self.missing_there
                } else {
                    &self.missing_here
                };
                missing.fetch_add(1, Relaxed);
                let direction = if is_up { "up" } else { "down" };
                if self.json {
                    output::line(json!({ "direction": direction, "id": id.to_string() }))?;
                } else {
                    output::line(format_args!("{direction} {id}"))?;
                }
            }
            Progress::Reconnecting(reason, pause) => {
                let seconds = pause.as_secs_f64();
                let reason = output::printable(reason);
                self.bar
                    .suspend(|| eprintln!("{reason}; reconnecting in {seconds:.1} s"));
            }
        }
        Ok(())
    }

    /// Prints the figures, and the reasons for what was left out.
    pub(super) fn finish(&self, status: &Status, dry_run: bool, ending: Ending) -> io::Result<()> {
        let interrupted = ending == Ending::Interrupted;
        let has_ended = ending == Ending::Finished;
        self.bar.finish_and_clear();
        let figures = &status.figures;
        for possible_gap in status.doubts.iter().filter(|_| has_ended) {
            eprintln!("warning: {possible_gap}");
        }
        if status.has_resumed && has_ended {
            eprintln!(
                "note: this run continued an interrupted one; to get events with an old date that arrived in between, run it once more"
            );
        }

        if dry_run {
            // Standard output has the list.
            let here = table::number(self.missing_here.load(Relaxed));
            let there = table::number(self.missing_there.load(Relaxed));
            eprintln!("{here} events are missing here, {there} at the relay");
            return Ok(());
        }

        if self.json {
            let figures = json!({
                "received": figures.received,
                "stored": figures.stored,
                "invalid": figures.invalid,
                "not_stored": figures.not_stored,
                "unavailable": figures.unavailable,
                "sent": figures.sent,
                "refused": figures.refused,
                "refusals": status.refused.iter().map(|(prefix, tally)| (prefix, &tally.example)).collect::<BTreeMap<_, _>>(),
                "waiting": status.waiting,
                "waiting_reason": status.waiting_reason,
                "doubts": status.doubts,
                "held_back": status.declined_events(),
                "published": status.published,
                "complete": has_ended && is_complete(status),
                "interrupted": interrupted,
            });
            return output::line(format_args!("{figures:#}"));
        }

        let mut rows = vec![
            ("received".to_owned(), figures.received),
            ("stored".to_owned(), figures.stored),
        ];
        let named = |(reason, count): (&String, &u64)| (output::printable(reason), *count);
        rows.extend(figures.not_stored.iter().map(named));
        rows.push(("invalid".to_owned(), figures.invalid));
        rows.push(("not sent by the relay".to_owned(), figures.unavailable));
        rows.push(("sent".to_owned(), figures.sent));

        rows.extend(figures.refused.iter().map(|(reason, count)| {
            let reason = output::printable(reason);
            (format!("refused by the relay: {reason}"), *count)
        }));
        rows.push(("still waiting to be sent".to_owned(), status.waiting));
        rows.push(("held back".to_owned(), status.declined_events()));
        let shown_even_if_zero = ["received", "stored", "sent"];
        output::counts(rows, &shown_even_if_zero)?;

        for reason in status
            .refused
            .values()
            .map(|tally| &tally.example)
            .chain(&status.waiting_reason)
        {
            output::line(format_args!("the relay said: {reason}"))?;
        }
        for tally in status.declined.values() {
            output::line(format_args!(
                "held back, for example: {}",
                output::printable(&tally.example)
            ))?;
        }
        if status.published > 0 {
            output::line(format_args!(
                "anyone can read {} of this key here that the other relay hides from strangers; \
                 to keep them private, set `policy.readers = \"allowed\"` before you serve this store",
                events(status.published)
            ))?;
        }
        if interrupted {
            output::line("stopped early; transferred events are kept")?;
        }
        Ok(())
    }
}
