//! One line of the relay's health report, or of the command `esker doctor` (RELAY-107).

use serde::{Deserialize, Serialize};

/// The severity of a finding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    /// All is well.
    Ok,
    /// It works, but less well or less safely than it could.
    Warning,
    /// Clients or data are affected.
    Problem,
    /// The check does not apply, or could not be made.
    Skipped,
}

/// The result of a check.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Finding {
    /// The name of the check.
    pub check: String,
    /// Its severity.
    pub status: Level,
    /// What the check has found, as a sentence.
    pub found: String,
    /// The next step for the operator.
    pub remedy: Option<String>,
    /// The name, the help and the value of a metric.
    #[serde(skip)]
    pub gauge: Option<(&'static str, &'static str, u64)>,
}

impl Level {
    /// A finding of this severity.
    pub fn of(self, check: &str, found: impl Into<String>) -> Finding {
        Finding {
            check: check.to_owned(),
            status: self,
            found: found.into(),
            remedy: None,
            gauge: None,
        }
    }
}

impl Finding {
    /// Adds the next step.
    #[must_use]
    pub fn remedy(mut self, remedy: impl Into<String>) -> Self {
        self.remedy = Some(remedy.into());
        self
    }

    /// Adds a metric.
    #[must_use]
    pub fn gauge(mut self, name: &'static str, help: &'static str, value: u64) -> Self {
        self.gauge = Some((name, help, value));
        self
    }

    /// True for a warning or a problem.
    pub fn needs_attention(&self) -> bool {
        matches!(self.status, Level::Warning | Level::Problem)
    }
}
