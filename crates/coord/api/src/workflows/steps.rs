//! Steps: the named values of a job, each written once (CP-*). This module has their stored form, and the requests
//! (`StepCall`) and replies (`StepReply`) with which an engine, or database backend, reads and writes them.
//!
//! Each run of a job starts its handler from the top, and saved steps return their values at once: this is a *replay*.
//! A value that the handler gets is an *answer*. A step is one of these:
//!
//! - The result of some work.
//! - A *wait*, which has a deadline. Its value is a *signal* that another program sends, or is empty after the
//!   deadline.
//! - A *spawn*, which has child jobs. Its value is their *join*: the counts of how they have ended.
//! - A *note*, which Esker saves for itself, and which the handler never asks for.
//!
//! A `Claim` is a worker's expiring right to run a job. A handler's writes carry it, so a worker that has lost the job
//! cannot change its steps. A job that has failed permanently is *dead*, and keeps its steps. A *redrive* makes it pending
//! again.
//!
//! A replay must return the answers of concurrent steps in their original sequence. So each job has a counter, whose
//! values are called *orders*. A step stores the order at which the handler began it, and the order of its answer.

use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{ChangedTo, Claim, Error, Name, Outcome, Payload, Result};

/// The most bytes of a step's value, as JSON.
pub const MAX_STEP_BYTES: usize = 1 << 20;

/// A step of a job, from `Queue::steps`.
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

/// An operation on a step, for [`step`](crate::WorkflowEngine::step). One that carries an invalid claim is
/// [`Refused`](StepReply::Refused).
///
/// The replies below are variants of `StepReply`. A signal can be stored in two ways: `Signal` is for a name that gets
/// one value (`Queue::signal`), and `Send` is for a name that gets a series of values (`Queue::send`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StepAction {
    /// Reads the step. Replies `Value`, `Open` or `Missing`.
    Read,
    /// Creates the step with a value, and replies `Stored`. If the step exists, this acts as `Read`.
    Save(Claim, Payload),
    /// Like `Save`, but creates a spawn, which has no value yet. The reply has the job's *serial key*, the key that
    /// makes it run in order with other jobs.
    Spawn(Claim),
    /// Makes the new jobs with these ids the children of the step. It follows `Spawn` in the same transaction, and
    /// replies `Stored`.
    Adopt(Vec<i64>),
    /// Stores a signal in the step, and wakes the job if it sleeps on that step. Replies `Refused` if the job has
    /// ended, or if the step has a value or children or has passed its deadline.
    Signal(Payload),
    /// Begins or checks a wait, without blocking. Replies `Value` or `Open`.
    ///
    /// A step without a deadline gets one, this many seconds from now. Then a value that is due is stored: an empty one
    /// after the deadline or, for a spawn, the [`Joined`] once all children have ended.
    Wait(Claim, i64),
    /// Returns the job to its queue, where it *sleeps* until the step reaches its deadline, has a value, or has no live
    /// child left. Replies `Stored`.
    Sleep(Claim),
    /// Stores a signal in the first of the steps `name`, `name#2`, … that can take one. A dead job keeps it for its
    /// redrive, so the reply is `Refused` only if the job is done or cancelled.
    Send(Payload),
    /// Clears the step's `answer_order`, so that the handler gets a new answer from it. A spawn also loses its join,
    /// and a timeout loses its value and its deadline. Replies `Stored`.
    Reopen(Claim),
    /// Sets `Step::is_unreadable`, so that a `Signal` may replace the value, even in a dead job. Replies `Stored`.
    MarkUnreadable(Claim),
}

/// An action on the step of a job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StepCall {
    /// The job's queue.
    pub queue: Name,
    /// The job's id.
    pub job: i64,
    /// The step's name.
    pub name: Name,
    /// The operation to perform.
    pub action: StepAction,
    /// The order that becomes [`Step::begin_order`], unless the step has one. `None` means the job's next order.
    #[doc(hidden)]
    pub order: Option<i64>,
    /// True if the value of this `Save` or `Wait` goes to the handler. A step with a value then gets `order` as its
    /// [`Step::answer_order`], unless it has one, and its `is_unreadable` is cleared.
    #[doc(hidden)]
    pub is_answer: bool,
    /// The `Step::timer` of a step that a `Wait` creates.
    #[doc(hidden)]
    pub timer: Option<Timer>,
    /// For a `Sleep`: the steps besides `name` that wake the job.
    #[doc(hidden)]
    pub also_awaited: Vec<Name>,
}

impl StepCall {
    /// An action on a step.
    pub fn new(queue: Name, job: i64, name: Name, action: StepAction) -> Self {
        Self {
            queue,
            job,
            name,
            action,
            order: None,
            is_answer: false,
            timer: None,
            also_awaited: Vec::new(),
        }
    }

    /// Returns the names of all steps that wake the job from a `Sleep`, one per line.
    #[doc(hidden)]
    pub fn sleeps_on(&self) -> String {
        let names: Vec<_> = self
            .also_awaited
            .iter()
            .chain([&self.name])
            .map(Name::as_str)
            .collect();
        names.join("\n")
    }

    /// The claim that the action needs.
    pub fn claim(&self) -> Option<&Claim> {
        match &self.action {
            StepAction::Save(claim, _)
            | StepAction::Spawn(claim)
            | StepAction::Wait(claim, _)
            | StepAction::Sleep(claim)
            | StepAction::Reopen(claim)
            | StepAction::MarkUnreadable(claim) => Some(claim),
            StepAction::Read | StepAction::Adopt(_) | StepAction::Signal(_) | StepAction::Send(_) => None,
        }
    }

    /// Encodes the call as one JSON parameter for an engine's SQL. The value and the worker's name are hex-encoded.
    pub fn to_json(&self, now: i64) -> String {
        let mut call = serde_json::json!({ "queue": self.queue.as_str(), "job": self.job, "name": self.name.as_str(), "now": now });
        if let Some(claim) = self.claim() {
            call["token"] = claim.token.into();
            call["worker"] = const_hex::encode(claim.worker.as_str()).into();
        }
        call["order"] = self.order.into();
        call["is_answer"] = self.is_answer.into();
        call["timer"] = self.timer.map(Timer::as_str).into();

        match &self.action {
            StepAction::Sleep(_) => {
                let names = self.sleeps_on();
                call["awaited"] = names.split('\n').collect();
                call["sleeps_on"] = names.as_str().into();
            }
            StepAction::Save(_, value) | StepAction::Signal(value) | StepAction::Send(value) => {
                call["value"] = const_hex::encode(value.as_bytes()).into();
            }
            StepAction::Adopt(children) => call["children"] = children.as_slice().into(),
            StepAction::Wait(_, seconds) => call["seconds"] = (*seconds).into(),
            StepAction::Read
            | StepAction::Spawn(_)
            | StepAction::Reopen(_)
            | StepAction::MarkUnreadable(_) => {}
        }
        call.to_string()
    }
}

/// An engine's reply to a [`StepCall`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StepReply {
    /// Nothing was done.
    Refused,
    /// The step does not exist.
    Missing,
    /// The step has no value yet.
    Open,
    /// The step has this value.
    Value(Payload),
    /// The action was done. After `StepAction::Adopt`, this has a serial key that a child shares with an ancestor, if any.
    Stored(Option<String>),
}

impl StepReply {
    /// Parses the reply of an engine's SQL: the variant in lower case, and after a colon any bytes in hexadecimal, as
    /// in `open` or `value:3432`. `None` means `Missing`.
    pub fn parse(text: Option<&str>) -> Result<Self> {
        let text = text.unwrap_or("missing");
        let (word, bytes) = text
            .split_once(':')
            .map_or((text, None), |(word, hex)| (word, const_hex::decode(hex).ok()));
        Ok(match (word, bytes) {
            ("refused", _) => Self::Refused,
            ("missing", _) => Self::Missing,
            ("open", _) => Self::Open,
            ("value", Some(bytes)) => Self::Value(Payload::new(bytes)),
            ("stored", key) => Self::Stored(key.and_then(|key| String::from_utf8(key).ok())),
            _ => {
                return Err(Error::database(
                    format!("unknown answer about a step: {word}"),
                    Outcome::Unknown,
                ));
            }
        })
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
