//! Reading the change log: every change since a position, in order (STORE-L01 to L03).
//!
//! A store can lose changes that readers have seen. Readers notice that in one of two ways:
//!
//! - A backup gets a new [epoch](LogPosition::epoch), so the original's positions are not valid in it.
//! - A database fail-over, or a restore of a plain file copy, keeps the epoch but can lose the newest commits. The
//!   offsets then jump far ahead, so that none is used twice. The last offset before the jump is the *fork*. A reader
//!   whose position is among the lost commits goes back to the fork.

use std::{fmt, str::FromStr};

use crate::{BoxFuture, Change, Error, PageLimits};

/// A position in one store's change log. A reader saves it in order to resume from there.
///
/// Its text form has one or two offsets: `5f3c8a90b1d2e4f6-1204` or `5f3c8a90b1d2e4f6-1204-9000`.
/// The parts are the epoch, the offset, and the end of the log when the reader began, if that is still ahead.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct LogPosition {
    epoch: u64,
    offset: i64,
    /// The end of the log when the reader began, or `offset` if that is greater. The reader needs no removals up to
    /// here.
    began: i64,
}

impl LogPosition {
    /// The position after the change at `offset`, in the log of this [epoch](Self::epoch).
    pub fn new(epoch: u64, offset: i64) -> Self {
        Self {
            epoch,
            offset,
            began: offset,
        }
    }

    /// The beginning of a log whose newest change is at `newest`.
    pub fn start(epoch: u64, newest: i64) -> Self {
        Self {
            epoch,
            offset: 0,
            began: newest,
        }
    }

    /// The number that identifies the log. A backup of a store has a different epoch, so readers cannot resume in the
    /// backup.
    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    /// The offset up to which the reader has seen the changes.
    pub fn offset(&self) -> i64 {
        self.offset
    }

    /// The offset after which removals are relevant. A reader that starts at the beginning of a log never saw the
    /// events that were removed earlier, so those removals are omitted, and the store may drop them in the
    /// meantime.
    pub fn removals_after(&self) -> i64 {
        self.offset.max(self.began)
    }

    /// Returns `true` if a consumer that has saved `earlier` may save this position, because it is later in the
    /// same log or belongs to a different log.
    pub fn continues(&self, earlier: &Self) -> bool {
        self.epoch != earlier.epoch || self.offset > earlier.offset
    }

    /// Returns this position for a reader that needs no removals up to `end`, the present end of the log.
    #[must_use]
    pub fn without_removals(self, end: Self) -> Self {
        Self {
            began: self.began.max(end.offset),
            ..self
        }
    }

    /// Returns the same position in a copy of the store, whose log has a different epoch. The position must have
    /// been saved before the copy was made.
    #[must_use]
    pub fn in_copy(self, epoch: u64) -> Self {
        Self { epoch, ..self }
    }

    /// The position at which this reader continues, if the commits after `last` were lost.
    #[doc(hidden)]
    #[must_use]
    pub fn before_fork(self, last: i64) -> Self {
        Self::start(self.epoch, last).at(self.offset.min(last))
    }

    /// The same reader's position after the change at `offset`.
    #[must_use]
    pub fn at(self, offset: i64) -> Self {
        Self {
            offset,
            began: self.began.max(offset),
            ..self
        }
    }
}

impl fmt::Display for LogPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}-{}", self.epoch, self.offset)?;
        if self.began > self.offset {
            write!(f, "-{}", self.began)?;
        }
        Ok(())
    }
}

/// The error for text that is not a valid [`LogPosition`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a valid change log position; expected a value such as 5f3c8a90b1d2e4f6-1204")]
pub struct NoPosition(String);

impl FromStr for LogPosition {
    type Err = NoPosition;

    fn from_str(text: &str) -> Result<Self, NoPosition> {
        let parse = || {
            let mut parts = text.split('-');
            let epoch = parts.next().filter(|epoch| epoch.len() == 16)?;
            // Parses the next part. The result is `Some(None)` if there is none, and `None` if it is malformed.
            let mut offset = || match parts.next() {
                None => Some(None),
                Some(digits) if digits.bytes().all(|digit| digit.is_ascii_digit()) => {
                    digits.parse::<i64>().ok().map(Some)
                }
                Some(_) => None,
            };

            let position = Self::new(u64::from_str_radix(epoch, 16).ok()?, offset()??);
            let began = offset()?.unwrap_or(position.offset);
            (began >= position.offset && parts.next().is_none()).then_some(Self { began, ..position })
        };
        parse().ok_or_else(|| NoPosition(text.to_owned()))
    }
}

/// One page of the change log.
#[derive(Debug, Clone)]
pub enum LogPage {
    /// The next changes.
    Changes {
        /// The changes, in order. An event that was removed before it was read is omitted, and ephemeral events
        /// never appear in the log.
        changes: Vec<Change>,
        /// The position after these changes.
        next: LogPosition,
        /// True if these were the newest changes.
        is_end: bool,
    },
    /// The log cannot be read from this position. The reader must start over with a fresh copy of the data it
    /// needs.
    StartAgain(Gap),
}

/// Why a reader of the log has to start over.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Gap {
    /// The position is older than the removals that the store still keeps.
    #[error("the position is too old: the change log keeps removals only for a limited time")]
    Forgotten,
    /// The position belongs to another store, to the store that this one was copied from, or to commits that were lost in
    /// a fail-over ([`ChangeLog::fork`]).
    #[error(
        "the position is from another store, or the store was restored from a backup or lost commits in a fail-over"
    )]
    OtherLog,
}

/// The change log of a store (STORE-L01 to L03).
///
/// An accepted event stays in the log while it is stored, but a removal only for a limited time. A *consumer* is a
/// reader that saves its position in the store under a name.
pub trait ChangeLog: Send + Sync {
    /// Reads the change log after a position, or from its start (STORE-L02). Only the event and byte limits apply.
    fn changes(
        &self,
        after: Option<LogPosition>,
        limits: PageLimits,
    ) -> BoxFuture<'_, Result<LogPage, Error>>;

    /// Reads the accepted events at these offsets, which must be ascending. It stops once their JSON reaches `bytes`.
    /// Removed events are omitted (STORE-L07).
    fn accepted_at(&self, offsets: Vec<i64>, bytes: usize) -> BoxFuture<'_, Result<Vec<Change>, Error>> {
        Box::pin(async move {
            // This default reads one change from just before each offset. If the event at that offset was removed, the
            // read finds a later change, which `retain` discards.
            let end = self.end().await?;
            let one = PageLimits {
                events: 1,
                ..PageLimits::default()
            };

            let mut found = Vec::new();
            let mut read = 0;
            for offset in offsets {
                let before = LogPosition::new(end.epoch(), offset.saturating_sub(1)).without_removals(end);
                let mut changes = match self.changes(Some(before), one).await? {
                    LogPage::Changes { changes, .. } => changes,
                    LogPage::StartAgain(gap) => return Err(Error::Engine(Box::new(gap))),
                };
                changes.retain(|change| {
                    matches!(change, Change::Accepted(_)) && change.offset() == Some(offset)
                });

                read += changes.iter().map(Change::json_bytes).sum::<usize>();
                found.append(&mut changes);
                if read >= bytes.max(1) {
                    break;
                }
            }
            Ok(found)
        })
    }

    /// The position after the newest change.
    fn end(&self) -> BoxFuture<'_, Result<LogPosition, Error>>;

    /// The position that a consumer has saved (STORE-L03).
    fn position_of(&self, consumer: String) -> BoxFuture<'_, Result<Option<LogPosition>, Error>>;

    /// Saves a consumer's position. Within a log, the position never moves back: saving an earlier one has no
    /// effect (STORE-L03).
    fn save(&self, consumer: String, position: LogPosition) -> BoxFuture<'_, Result<(), Error>>;

    /// Removes a consumer and returns whether it existed.
    fn forget(&self, consumer: String) -> BoxFuture<'_, Result<bool, Error>>;

    /// Resolves when the change at this offset is durable (STORE-L08). Queries and observers see a change before that,
    /// so wait for this before you save an offset that they have reported.
    fn flushed(&self, offset: i64) -> BoxFuture<'_, Result<(), Error>>;

    /// Tells the store of a position that a reader has saved elsewhere, such as in a search index. If the log ends
    /// before that position, the store has lost commits, and makes its offsets jump (STORE-L05).
    fn resume_after(&self, seen: LogPosition) -> BoxFuture<'_, Result<(), Error>>;

    /// Returns the position at the fork if a reader at this position has seen lost commits, and otherwise `None`. From
    /// the fork, the reader gets every later change (STORE-L05).
    fn fork(&self, position: LogPosition) -> BoxFuture<'_, Result<Option<LogPosition>, Error>>;

    /// The state that a reader has saved under this name (STORE-L06).
    fn state_of(&self, name: String) -> BoxFuture<'_, Result<Option<Vec<u8>>, Error>>;

    /// Saves the state of a reader that needs more than a position to resume. `None` removes it (STORE-L06).
    fn save_state(&self, name: String, state: Option<Vec<u8>>) -> BoxFuture<'_, Result<(), Error>>;

    /// Returns the next saved states whose names begin with the prefix and sort after `after`, in the database's order
    /// of names. The result is empty only at the end (STORE-L06).
    fn states_after(&self, prefix: String, after: String) -> BoxFuture<'_, Result<States, Error>>;
}

/// Saved states with their names.
pub type States = Vec<(String, Vec<u8>)>;

#[cfg(test)]
mod tests {
    use super::LogPosition;

    #[test]
    fn store_l02_a_position_survives_as_text() {
        let start = LogPosition::start(0x00ab, 9000);
        for (position, text) in [
            (start, "00000000000000ab-0-9000"),
            (start.at(1204), "00000000000000ab-1204-9000"),
            (start.at(9000), "00000000000000ab-9000"),
            (
                LogPosition::new(u64::MAX, i64::MAX),
                "ffffffffffffffff-9223372036854775807",
            ),
        ] {
            assert_eq!(position.to_string(), text);
            assert_eq!(text.parse(), Ok(position));
        }
        assert_eq!(start.at(1204).removals_after(), 9000);
        assert_eq!(start.at(9001).removals_after(), 9001);
    }

    #[test]
    fn store_l02_other_text_is_refused() {
        for text in [
            "",
            "1204",
            "ab-1204",
            "00000000000000ab",
            "00000000000000ab-",
            "00000000000000ab--1",
            "00000000000000ab-+1",
            "00000000000000ab-5-4",
            "00000000000000ab-5-6-7",
            "00000000000000ab-9223372036854775808",
            "00000000000000xy-1",
        ] {
            assert!(text.parse::<LogPosition>().is_err(), "{text}");
        }
    }
}
