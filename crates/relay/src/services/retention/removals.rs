//! Moves suddenly removed events into the quarantine (RELAY-95).
//!
//! A case is opened by publishing a [`Record`] in the stream of settings. Operators see that record as a change, and
//! the case has the same number.

use esker_events_api::{Error, PageLimits, Quarantine};
use esker_nostr::{EventId, Filter};

use crate::{
    node::Node,
    settings::{CaseState, Cause, Change, DAY, Operator, Record, Subject, Value},
};

/// The number of events that one commit moves. Other writes wait for at most one such slice.
pub(super) const SLICE: usize = 125;

/// The size in bytes of the smallest case that a full store purges early. Less space would be used up again
/// at once.
const WORTH_PURGING: usize = 512 << 10;

pub(super) fn engine_error(error: impl std::error::Error + Send + Sync + 'static) -> Error {
    Error::Engine(Box::new(error))
}

/// The sudden removals that one cause, such as the size limit, makes in one pass of the pruner or one sweep.
pub(super) struct SuddenRemoval<'n> {
    node: &'n Node,
    cause: Cause,
    /// The case into which these events have moved.
    pub(super) case: Option<i64>,
}

impl<'n> SuddenRemoval<'n> {
    pub(super) fn new(node: &'n Node, cause: Cause) -> Self {
        Self {
            node,
            cause,
            case: None,
        }
    }

    /// Moves events into the quarantine, and returns their number. They are deleted instead if the store is
    /// full or `undo_days` is 0.
    pub(super) async fn remove(&mut self, ids: &[EventId]) -> Result<u64, Error> {
        let node = self.node;
        let quarantine = node
            .store
            .quarantine()
            .filter(|_| node.settings().rules.undo_days > 0);

        let mut removed = 0;
        for slice in ids.chunks(SLICE) {
            if let Some(quarantine) = quarantine {
                match quarantine.hold(self.open().await?, slice.to_vec()).await {
                    Ok(held) => {
                        removed += held;
                        continue;
                    }
                    Err(error) if !matches!(error, Error::DiskFull) => return Err(error),
                    Err(_) => {
                        tracing::warn!("the store is full, so {} are deleted at once", self.cause.entry());
                    }
                }
            }

            removed += node
                .store
                .delete([Filter::default().ids(slice.iter().copied())].into())
                .await?;
        }
        Ok(removed)
    }

    /// Returns the case for further events: the one in use, an open one from the last day, or a new one.
    async fn open(&mut self) -> Result<i64, Error> {
        let settings = self.node.snapshot();
        let now = self.node.clock.now();

        // Only the ten newest cases are searched, which bounds the work.
        let recent = settings
            .stored
            .removals
            .iter()
            .rev()
            .take(10)
            .find(|(_, removal)| {
                removal.cause == self.cause
                    && removal.open_since.is_some_and(|at| (at..at + DAY).contains(&now))
            });

        let known = self.case.or(recent.map(|(case, _)| *case));
        let case = if let Some(case) = known.filter(|case| settings.case_state(*case) != CaseState::Purged) {
            case
        } else {
            let record = Record::Removal {
                cause: self.cause,
                at: now,
            };
            let case = self.node.publish([record]).await.map_err(engine_error)?;
            tracing::warn!(
                "moving {} into the quarantine, as change {case}. They come back if the settings keep them again within \
                 moderation.undo_days; `esker purge {case}` deletes them now",
                self.cause.entry()
            );
            case
        };

        self.case = Some(case);
        Ok(case)
    }

    /// Records the size of the case, and restarts the time in which it can be undone. Does nothing if that was done
    /// within the last `unless_within` seconds, or if no events were moved.
    pub(super) async fn finish(&self, unless_within: i64) -> Result<(), Error> {
        let Some((change, quarantine)) = self.case.zip(self.node.store.quarantine()) else {
            return Ok(());
        };

        let settings = self.node.snapshot();
        let at = self.node.clock.now();

        // Skip the record if a recent one exists. It is never skipped while the operators' list of changes shows the
        // case without a number of events.
        let is_counted = settings
            .stored
            .history
            .get(change)
            .is_none_or(|made| made.events.is_some());
        if is_counted
            && matches!(settings.case_state(change), CaseState::Since(since) if (since..since + unless_within).contains(&at))
        {
            return Ok(());
        }

        let events = quarantine.size(change).await?;
        self.node
            .publish([Record::Done {
                change,
                events,
                files: 0,
                at,
            }])
            .await
            .map_err(engine_error)?;
        Ok(())
    }
}

/// The cases of sudden removals that still have events, the oldest first. Each is its number, paired with the
/// store's one quarantine, from which the caller can read it.
pub(super) async fn cases(node: &Node) -> Result<Vec<(i64, &dyn Quarantine)>, Error> {
    let settings = node.snapshot();
    let Some(quarantine) = node
        .store
        .quarantine()
        .filter(|_| !settings.stored.removals.is_empty())
    else {
        return Ok(Vec::new());
    };

    let mut cases = quarantine.cases().await?;
    cases.retain(|case| {
        settings.stored.removals.contains_key(&case.number)
            && matches!(settings.case_state(case.number), CaseState::Since(_))
    });
    Ok(cases.iter().map(|case| (case.number, quarantine)).collect())
}

impl Node {
    /// If the store is full, orders the purge of the oldest sudden removal that is large enough. The order is a new
    /// change, whose number is returned. The events are deleted later, when that change is carried out.
    pub(crate) async fn reclaim_space(&self) -> Result<Option<i64>, Error> {
        if self.settings().stored.removals.is_empty() || !self.refresh_is_full().await {
            return Ok(None);
        }

        for (case, quarantine) in cases(self).await? {
            if is_worth_purging(quarantine, case).await? {
                tracing::warn!(
                    "the store is full, so the events of change {case} are deleted before their time"
                );
                // A purge is stored as a setting that denies the case.
                let reason = Value::Denied("the store was full".into());
                let purge = Change::new(Subject::Quarantine, case.to_string(), Some(reason));
                return Ok(Some(
                    self.change(Operator::Local, purge).await.map_err(engine_error)?,
                ));
            }
        }
        Ok(None)
    }
}

/// Returns `true` if a case has at least `WORTH_PURGING` bytes. It reads no more pages than it needs to tell.
async fn is_worth_purging(quarantine: &dyn Quarantine, case: i64) -> Result<bool, Error> {
    let mut after = 0;
    let mut bytes = 0;
    while bytes < WORTH_PURGING
        && let page @ [.., last] = &*quarantine.read(case, after, PageLimits::default()).await?
    {
        after = last.cursor;
        bytes += page.iter().map(|held| held.json.len()).sum::<usize>();
    }
    Ok(bytes >= WORTH_PURGING)
}
