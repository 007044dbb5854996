//! Checks whether everything that a store keeps agrees with its events (STORE-K06).
//!
//! This file has a check's options and reports. [`compare()`] is the part of a check that all engines share.

mod compare;
mod event;
mod row_balance;

pub use self::{
    compare::{Incomplete, IndexRow, Tables, compare},
    event::{Examined, forbidden},
};
use crate::Reason;

/// The extent of a check.
#[derive(Debug, Clone, Copy)]
pub struct Check {
    /// Repairs everything that can be derived from the events.
    pub repair: bool,
    /// Checks the signature of every event, which takes most of the time.
    pub signatures: bool,
}

/// The parts of a store that a check compares.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Part {
    /// The file of the database.
    File,
    /// The events: their JSON, ids and signatures.
    Events,
    /// The rules: no event is stored that a newer version, or a stored request such as a deletion, excludes.
    Rules,
    /// The index tables.
    Index,
    /// The sums of ids for reconciliations.
    Sums,
    /// The number and size of the events of each kind.
    Figures,
    /// The change log.
    Log,
    /// The search index.
    Search,
}

impl Part {
    /// The part's name.
    pub fn name(self) -> &'static str {
        match self {
            Self::File => "file",
            Self::Events => "events",
            Self::Rules => "rules",
            Self::Index => "index",
            Self::Sums => "sums",
            Self::Figures => "figures",
            Self::Log => "log",
            Self::Search => "search",
        }
    }
}

/// A disagreement that a check found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// The part that is wrong.
    pub part: Part,
    /// A sentence for the operator.
    pub text: String,
    /// True if the check has repaired it.
    pub is_mended: bool,
}

/// A message of a check to its caller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CheckReport {
    /// The check has come this far with a part.
    Progress {
        /// The part.
        part: Part,
        /// The number of rows, pages or offsets that were read.
        done: u64,
        /// The estimated total.
        total: u64,
    },
    /// Something is wrong.
    Found(Finding),
}

/// The receiver of a check's messages.
pub type Reporter<'r> = &'r mut (dyn FnMut(CheckReport) + Send);

/// Reports a disagreement.
pub fn found(report: Reporter<'_>, part: Part, text: impl Into<String>, is_mended: bool) {
    report(CheckReport::Found(Finding {
        part,
        text: text.into(),
        is_mended,
    }));
}

/// A removal in the change log, as a check reads it.
#[derive(Debug, Clone, Copy)]
pub struct LoggedRemoval<'r> {
    /// The id of the removed event, which may be damaged.
    pub id: &'r [u8],
    /// The name of the [`Reason`], which may be damaged.
    pub reason: &'r str,
    /// True if an event has the removal's own offset.
    pub has_offset_of_event: bool,
    /// True if the removed event is still stored, at an earlier offset.
    pub is_stored_before: bool,
}

impl LoggedRemoval<'_> {
    /// Describes what is wrong with the removal, if anything.
    pub fn problem(self) -> Option<&'static str> {
        if self.id.len() != 32 {
            Some("has an incomplete id")
        } else if Reason::named(self.reason).is_none() {
            Some("has an unknown reason")
        } else if self.has_offset_of_event {
            Some("has the offset of an event")
        } else {
            self.is_stored_before
                .then_some("refers to an event that is still stored")
        }
    }
}
