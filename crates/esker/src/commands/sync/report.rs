//! The progress of a synchronisation, and its figures at the end.
//!
//! The *figures* are the counts of events. "The relay" is the other side, and "here" is the local store. An event is
//! *refused* by the other relay, or *declined* ("held back") by this side's own rules. `Status` groups both by the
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

/// Shows the progress on a terminal, and the list of a dry run.
pub(super) struct Report {
    /// True if the output is JSON.
    json: bool,
    bar: ProgressBar,
    /// The number of events that a dry run has listed as missing: first here, and second at the other relay.
    missing: [AtomicU64; 2],
}

impl Report {
    pub(super) fn new(json: bool) -> Self {
        Self {
            json,
            bar: progress::count(None, json),
            missing: [const { AtomicU64::new(0) }; 2],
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
                self.missing[usize::from(is_up)].fetch_add(1, Relaxed);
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

    /// Prints the figures, and the reasons for what was left out. `has_ended` is false after an error or an interrupt.
    pub(super) fn finish(
        &self,
        status: &Status,
        dry_run: bool,
        interrupted: bool,
        has_ended: bool,
    ) -> io::Result<()> {
        self.bar.finish_and_clear();
        let figures = &status.figures;
        // `doubts` are the reasons why further, unknown events may be missing.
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
            let [here, there] = [0, 1].map(|side: usize| table::number(self.missing[side].load(Relaxed)));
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
        // `not_stored` counts the received events that the store did not keep, by its reason.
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
        // Rows with a count of 0 are left out, except for these three.
        output::counts(rows, &["received", "stored", "sent"])?;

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
