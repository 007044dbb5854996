//! The result of a check.

use std::fmt;

pub(super) use esker_relay::internal::Level as Status;
use serde::Serialize;

use crate::{output::printable, secrets::hide};

/// A check, by its name.
#[derive(Debug, Clone, Copy)]
pub(super) struct Check(pub(super) &'static str);

/// What a check has found. Its texts have no secrets, since people paste them into bug reports.
#[derive(Debug, Serialize)]
pub(super) struct Finding {
    pub(super) check: String,
    pub(super) status: Status,
    found: String,
    remedy: Option<String>,
}

impl Check {
    pub(super) fn needs_linux(self) -> Finding {
        self.skipped("this check needs Linux")
    }

    pub(super) fn ok(self, found: impl AsRef<str>) -> Finding {
        self.ends(Status::Ok, found)
    }

    pub(super) fn warning(self, found: impl AsRef<str>) -> Finding {
        self.ends(Status::Warning, found)
    }

    pub(super) fn problem(self, found: impl AsRef<str>) -> Finding {
        self.ends(Status::Problem, found)
    }

    pub(super) fn skipped(self, reason: impl AsRef<str>) -> Finding {
        self.ends(Status::Skipped, reason)
    }

    pub(super) fn ends(self, status: Status, found: impl AsRef<str>) -> Finding {
        Finding {
            check: self.0.to_owned(),
            status,
            found: hide(found.as_ref()),
            remedy: None,
        }
    }
}

impl Finding {
    pub(super) fn remedy(mut self, remedy: impl AsRef<str>) -> Self {
        self.remedy = Some(hide(remedy.as_ref()));
        self
    }
}

impl From<esker_relay::internal::Finding> for Finding {
    fn from(reported: esker_relay::internal::Finding) -> Self {
        Self {
            check: printable(&reported.check),
            status: reported.status,
            found: hide(&reported.found),
            remedy: reported.remedy.as_deref().map(hide),
        }
    }
}

/// One line, and the remedy below it.
impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let status = format!("{:?}", self.status).to_lowercase();
        write!(f, "{status:8} {:15} {}", self.check, printable(&self.found))?;
        let mut remedy = self.remedy.iter();
        remedy.try_for_each(|remedy| write!(f, "\n{:25}-> {}", "", printable(remedy)))
    }
}
