//! The unique key and the serial key of a job (CJ-12).

use serde::{Deserialize, Serialize};

/// What happens to a new job when another job in the queue has the same unique key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Repeat {
    /// The new job is discarded if the existing job is waiting for a worker.
    #[default]
    Skip,
    /// The new job is discarded if the existing job is waiting or running, that is, until that job is done or dead.
    SkipUntilDone,
    /// The new job replaces the existing job, unless that job is running.
    Replace,
    /// The new job is discarded, and the existing job keeps its payload but takes on the new start time and expiry.
    /// This does not apply if the existing job is running.
    Postpone,
}

impl Repeat {
    /// Returns the value used in SQL.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Skip => "skip",
            Self::SkipUntilDone => "skip_until_done",
            Self::Replace => "replace",
            Self::Postpone => "postpone",
        }
    }
}

/// The keys of a new job, named as in SQL (CJ-04).
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct JobKeys {
    /// A key that only one job in the queue can hold.
    pub unique_key: Option<String>,
    /// What happens if the unique key is already taken.
    pub on_repeat: Repeat,
    /// Jobs with this key and this limit run in order.
    pub serial_key: Option<String>,
    /// How many jobs with the serial key may run concurrently. It is 0 if neither a key nor a limit is given.
    pub serial_limit: i64,
}

impl JobKeys {
    /// The unique key, and whether the job keeps it while it runs.
    pub fn unique(&self) -> Option<(&str, bool)> {
        let key = self.unique_key.as_deref()?;
        Some((key, self.on_repeat == Repeat::SkipUntilDone))
    }

    /// The serial key and its limit.
    pub fn serial(&self) -> Option<(&str, i64)> {
        Some((self.serial_key.as_deref()?, self.serial_limit))
    }

    /// The keys as JSON, or `None` if there are no keys and no options for them.
    pub fn to_json(&self) -> Option<String> {
        (*self != Self::default())
            .then(|| serde_json::to_string(self).expect("text and numbers can be encoded"))
    }

    /// Parses the output of [`to_json`](Self::to_json). Returns `None` if it is damaged.
    pub fn from_json(json: Option<&str>) -> Option<Self> {
        json.map_or(Some(Self::default()), |json| serde_json::from_str(json).ok())
    }
}
