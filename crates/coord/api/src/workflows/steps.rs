//! The stored form of a job's steps and children (CP-*).

use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{ChangedTo, Error, Name, Payload, Result};

/// The most bytes of a step's value, as JSON.
pub const MAX_STEP_BYTES: usize = 1 << 20;

/// A step of a job, from `Queue::steps`: a named value that is written once.
///
/// Each run of a job starts its handler from the top, and saved steps return their values at once: this is a *replay*. A dead job
/// keeps its steps. A step is one of these:
///
/// - The result of some work.
/// - A *wait*, which has a deadline. Its value is a *signal* that another program sends, or is empty after the deadline.
/// - A *spawn*, which has child jobs. Its value is their *join*: the counts of how they have ended.
/// - A *note*, which Esker saves for itself, and which the handler never asks for.
///
/// A replay must return the values of concurrent steps in their original sequence. So each job has a counter, whose values are
/// called *orders*. A step stores the order at which the handler began it, and the order at which the handler got its value.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Step {
    /// Its name.
    pub name: String,
    /// When it was first written, in unix seconds.
    pub created_at: i64,
    /// Its value as JSON. `None` while it is awaited, and empty if that wait has ended without a signal.
    pub value: Option<Payload>,
    /// When its wait ends, if it was awaited.
    pub deadline: Option<i64>,
    /// For a spawn: the counts of the children that have ended, and the number of those that have not.
    pub children: Option<(Joined, u64)>,
    /// When it got its value, if that is known.
    pub answered_at: Option<i64>,
    /// True if the job has died because it could not decode the value. A signal then corrects it (CP-10).
    pub is_unreadable: bool,
    /// The order at which the handler began the step. `None` for a signal that the handler has not asked for yet.
    #[doc(hidden)]
    pub begin_order: Option<i64>,
    /// The order at which the handler first got the value (CP-07).
    #[doc(hidden)]
    pub answer_order: Option<i64>,
    /// For a signal: its number in the sequence in which the job's signals arrived. This is a separate counter.
    #[doc(hidden)]
    pub signal_order: Option<i64>,
    /// Set if it waits only for its deadline.
    #[doc(hidden)]
    pub timer: Option<Timer>,
}

/// Returns the name of the step that stores the time limit of a `receive` or a join on the step `name`. If the handler
/// repeats that operation, the names of the later timeouts have a number appended.
pub fn timeout_of(name: &str) -> String {
    format!("{name} (timeout)")
}

/// The names of the steps that hold repeated signals: `name`, `name#2`, `name#3` and so on.
pub fn numbered(name: &str) -> impl Iterator<Item = String> {
    (1..u64::MAX).map(move |number| numbered_name(name, number))
}

/// Returns the name of the step that holds the signal with this number. The numbers start at 1.
pub fn numbered_name(name: &str, number: u64) -> String {
    if number == 1 {
        name.to_owned()
    } else {
        format!("{name}#{number}")
    }
}

/// The purpose of a step that waits only for its deadline.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Timer {
    /// A sleep, which an operator can end.
    Sleep,
    /// The timeout of a `receive` or a join.
    Timeout,
}

impl Timer {
    /// The text in a database.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Sleep => "sleep",
            Self::Timeout => "timeout",
        }
    }

    /// Parses the result of [`as_str`](Self::as_str).
    pub fn named(text: Option<&str>) -> Option<Self> {
        [Self::Sleep, Self::Timeout]
            .into_iter()
            .find(|timer| Some(timer.as_str()) == text)
    }
}

/// A child of a job, from `Attempt::children`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Child {
    /// Its id.
    pub id: i64,
    /// Its queue, as long as the store has the job.
    pub queue: Option<String>,
    /// [`Done`](ChangedTo::Done), [`Dead`](ChangedTo::Dead) or [`Cancelled`](ChangedTo::Cancelled), or `None` while it lives.
    pub ended: Option<ChangedTo>,
    /// The last value that its handler has reported, as JSON.
    pub result: Option<Payload>,
}

impl Child {
    /// Decodes the result of a child that is done and has reported one.
    pub fn result_as<T: DeserializeOwned>(&self) -> Result<Option<T>> {
        let result = self
            .result
            .as_ref()
            .filter(|_| self.ended == Some(ChangedTo::Done));
        result.map(Payload::decode).transpose()
    }

    /// Its state in a word: `live`, `done`, `dead` or `cancelled`.
    #[doc(hidden)]
    pub fn state(&self) -> &'static str {
        match self.ended {
            Some(ChangedTo::Done) => "done",
            Some(ChangedTo::Dead) => "dead",
            Some(ChangedTo::Cancelled) => "cancelled",
            _ => "live",
        }
    }

    /// Builds a child from the columns of its row. `ended` is `done`, `dead`, `cancelled`, or `None` while it lives.
    #[doc(hidden)]
    pub fn stored(id: i64, queue: Option<String>, ended: Option<&str>, result: Option<Vec<u8>>) -> Self {
        let ended = ended.map(|ended| match ended {
            "done" => ChangedTo::Done,
            "dead" => ChangedTo::Dead,
            _ => ChangedTo::Cancelled,
        });
        Self {
            id,
            queue,
            ended,
            result: result.map(Payload::new),
        }
    }
}

impl Step {
    /// A step without a value.
    #[doc(hidden)]
    pub fn named(name: &Name) -> Self {
        Self {
            name: name.to_string(),
            ..Self::default()
        }
    }

    /// Returns the order at which a replay returns the step's value, or `None` if the handler has not had it yet.
    ///
    /// A value that an earlier release of Esker has saved has no orders. It gets 0, and so comes first.
    #[doc(hidden)]
    pub fn recorded_as(&self) -> Option<i64> {
        let is_old = self.value.is_some() && self.begin_order.is_none() && self.signal_order.is_none();
        self.answer_order.or(is_old.then_some(0))
    }

    /// True if it is a signal that no wait has asked for.
    #[doc(hidden)]
    pub fn is_unread_signal(&self) -> bool {
        self.begin_order.is_none() && self.signal_order.is_some()
    }

    /// Returns its value if that is not a signal, and the handler has never had it. This is how notes are read.
    pub(crate) fn unasked_value(&self) -> Option<&Payload> {
        let is_unasked = self.answer_order.is_none() && self.signal_order.is_none();
        self.value.as_ref().filter(|_| is_unasked)
    }

    /// True if it stores the time limit of a `receive` or a join on the step `name`.
    #[doc(hidden)]
    pub fn is_timeout_of(&self, name: &str) -> bool {
        self.timer == Some(Timer::Timeout) && self.name.starts_with(&timeout_of(name))
    }

    /// True if the step is a signal. Earlier releases stored no `signal_order`, so a wait with a non-empty value counts
    /// too.
    #[doc(hidden)]
    pub fn is_signal(&self) -> bool {
        let has_value = self
            .value
            .as_ref()
            .is_some_and(|value| !value.as_bytes().is_empty());
        self.signal_order.is_some() || has_value && self.deadline.is_some() && self.children.is_none()
    }

    /// True if a dead child was redriven after the join was saved, so that fewer children are dead than the join says.
    #[doc(hidden)]
    pub fn has_revived_children(&self) -> bool {
        let saved = self
            .value
            .as_ref()
            .and_then(|value| value.decode::<Joined>().ok());
        saved
            .zip(self.children)
            .is_some_and(|(saved, (now, _))| now.dead < saved.dead)
    }

    /// Its state in a few words, for people.
    pub fn state(&self) -> String {
        if let Some((ended, live)) = self.children {
            let Joined {
                done,
                dead,
                cancelled,
            } = ended;
            return format!("children: {live} live, {done} done, {dead} dead, {cancelled} cancelled");
        }

        match &self.value {
            None => "waiting".to_owned(),
            Some(_) if self.is_unreadable => "cannot be read".to_owned(),
            Some(value) if value.as_bytes().is_empty() => "time has passed".to_owned(),
            Some(_) => "saved".to_owned(),
        }
    }
}

/// How the children of a step have ended, from `Attempt::join`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Joined {
    /// Children that were acknowledged.
    pub done: u64,
    /// Children that failed permanently or expired.
    pub dead: u64,
    /// Children that were cancelled.
    pub cancelled: u64,
}

impl Joined {
    /// Creates the counts.
    pub fn new(done: u64, dead: u64, cancelled: u64) -> Self {
        Self {
            done,
            dead,
            cancelled,
        }
    }
}

/// The value of a step as JSON.
pub fn encode<T: Serialize + ?Sized>(value: &T) -> Result<Payload> {
    let value = Payload::json(value)?;
    if value.as_bytes().len() > MAX_STEP_BYTES {
        return Err(Error::PayloadTooLarge {
            limit: MAX_STEP_BYTES,
        });
    }
    Ok(value)
}
