//! The requests and replies with which an engine reads and writes a [`Step`](crate::Step) (CP-01 to CP-06).
//!
//! A handler's writes carry its [`Claim`], so a worker that has lost the job cannot change its steps.

use crate::{Claim, Error, Name, Outcome, Payload, Result, Timer};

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
    /// Like `Save`, but creates a spawn, which has no value yet.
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
    /// after the deadline or, for a spawn, the [`Joined`](crate::Joined) once all children have ended.
    Wait(Claim, i64),
    /// Returns the job to its queue, where it *sleeps* until the step reaches its deadline, has a value, or has no live
    /// child left. Replies `Stored`.
    Sleep(Claim),
    /// Stores a signal in the first of the steps `name`, `name#2`, … that can take one. A dead job keeps it for its
    /// redrive, so the reply is `Refused` only if the job is done or cancelled.
    Send(Payload),
    /// Clears the step's `answer_order`, so that the handler gets its value anew. A spawn also loses its join,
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
    /// The order that becomes [`Step::begin_order`](crate::Step::begin_order), unless the step has one. `None` means the job's next order.
    #[doc(hidden)]
    pub order: Option<i64>,
    /// True if the value of this `Save` or `Wait` goes to the handler. A step with a value then gets `order` as its
    /// [`Step::answer_order`](crate::Step::answer_order), unless it has one, and its `is_unreadable` is cleared.
    #[doc(hidden)]
    pub delivers_value: bool,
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
            delivers_value: false,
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
        call["is_answer"] = self.delivers_value.into();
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
