//! Adds the results of the stored batches to the status, and logs those that an operator must know of.

use esker_events_api::{Error as StoreError, Outcome, ReasonPrefix};

use super::BatchResult;
use crate::{
    Error, Synchronisation,
    holding::{DECLINED_AS_PRIVATE, PRIVATE_REMEDY},
    status,
};

/// The key in `Figures::not_stored` of the private deletion requests that cannot be sealed, such as those dated before 1970.
const UNSEALED_DELETIONS: &str = "private deletion requests, applied but not stored";
/// The key in `Figures::not_stored` of the events that the relay had removed before their readers were checked.
const REMOVED_MEANWHILE: &str = "removed at the relay meanwhile";
/// The key in `Figures::not_stored` of the ephemeral events whose signature is wrong.
const FORGED_EPHEMERAL: &str = "ephemeral events with a wrong signature";

impl Synchronisation<'_> {
    /// Counts an ephemeral event whose signature is wrong. `Figures::invalid` would mark the mirror as incomplete and
    /// cause another pass, but no pass can fetch an ephemeral event, and the store lacks nothing.
    pub(super) fn count_forged_ephemeral(&mut self) {
        let figures = &mut self.state.status.figures;
        figures.received += 1;
        *figures.not_stored.entry(FORGED_EPHEMERAL.to_owned()).or_default() += 1;
    }

    /// Adds a finished batch to the status, and reports progress. Fails if the store could not write an event.
    pub(crate) fn count_stored(&mut self, stored: BatchResult) -> Result<(), Error> {
        let figures = &mut self.state.status.figures;
        figures.invalid += stored.invalid;
        figures.received += stored.invalid + stored.declined.len() as u64;
        for (reason, events) in [
            (UNSEALED_DELETIONS, stored.unsealed_deletions),
            (REMOVED_MEANWHILE, stored.removed_meanwhile),
        ] {
            if events > 0 {
                figures.received += events;
                *figures.not_stored.entry(reason.to_owned()).or_default() += events;
            }
        }

        for outcome in stored.outcomes {
            figures.received += u64::from(outcome != Outcome::Duplicate);
            match outcome {
                Outcome::Stored => figures.stored += 1,
                Outcome::Ephemeral | Outcome::Duplicate => {}
                Outcome::Failed(reason) => return Err(StoreError::Engine(reason.into()).into()),
                // Any other outcome is counted under the text of the `OK` message that a relay would send for it.
                other => *figures.not_stored.entry(other.reply().1).or_default() += 1,
            }
        }

        if !stored.published.is_empty() && self.state.status.published == 0 && self.mode.is_continuous() {
            tracing::warn!(
                "anyone can read the key's own events here, although the other relay hides them from strangers; \
                 to keep them private, set `policy.readers = \"allowed\"`"
            );
        }
        self.state.status.published += stored.published.len() as u64;

        for reason in stored.declined {
            let has_warned = self.state.status.declined.contains_key(DECLINED_AS_PRIVATE);
            let key = status::count(&mut self.state.status.declined, &reason);
            // A mirror runs unattended, so it logs the first such event.
            if key == DECLINED_AS_PRIVATE && !has_warned && self.mode.is_continuous() {
                tracing::warn!("private events are left out; {PRIVATE_REMEDY}");
            }
            // The prefix `error:` means that the check itself failed, so the user is told that events may be missing.
            match ReasonPrefix::of(&reason) {
                Some(ReasonPrefix::Error) => self.note_possible_gap(&format!(
                    "some events could not be checked here, and are fetched again later ({reason})"
                )),
                Some(ReasonPrefix::RateLimited) => {
                    self.note_possible_gap("some events exceeded a limit here, and are fetched again later");
                }
                _ => {}
            }
        }

        self.report_figures()
    }
}
