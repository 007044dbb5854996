//! Steps: the named values of a job, each written once (CP-*). This is the part that engines and other processes see.

use serde::{Deserialize, Serialize};

use crate::{Claim, Effects, Error, Name, Outcome, Payload, Queue, Result};

/// The most bytes of a step's value, as JSON.
pub const MAX_STEP_BYTES: usize = 1 << 20;

/// A step of a job, from [`Queue::steps`].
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
    /// The children that have ended, and the number of those that have not, if the step has spawned any.
    pub children: Option<(Joined, u64)>,
}

impl Step {
    /// Its state in a few words, for people.
    pub fn state(&self) -> String {
        match (&self.value, self.children) {
            (
                _,
                Some((
                    Joined {
                        done,
                        dead,
                        cancelled,
                    },
                    live,
                )),
            ) => format!("children: {live} live, {done} done, {dead} dead, {cancelled} cancelled"),
            (None, None) => "waiting".to_owned(),
            (Some(value), None) if value.as_bytes().is_empty() => "time has passed".to_owned(),
            (Some(_), None) => "saved".to_owned(),
        }
    }
}

/// How the children of a step have ended, from [`Attempt::join`](crate::Attempt::join).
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
    /// These counts.
    pub fn new(done: u64, dead: u64, cancelled: u64) -> Self {
        Self {
            done,
            dead,
            cancelled,
        }
    }
}

/// An operation on a step, for [`Engine::step`](crate::Engine::step). One that carries an invalid claim is
/// [`Refused`](StepReply::Refused).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum StepAction {
    /// Gives the step's value, or `Open`, or `Missing`.
    Read,
    /// Stores a value, and gives `Stored`. If the step exists, it acts as `Read`.
    Save(Claim, Payload),
    /// As `Save`, for a step that gets children. `Stored` has the job's serial key.
    Spawn(Claim),
    /// Makes new jobs the children of the step that this transaction has spawned. Gives `Stored`.
    Adopt(Vec<i64>),
    /// Stores a value, and wakes the job if it sleeps on the step. `Refused` if the job has ended, or if the step has a value or
    /// children or has passed its deadline.
    Signal(Payload),
    /// Gives the step a deadline in so many seconds unless it has one, and then its value or `Open`. It first stores the value that is
    /// due: an empty one after the deadline, or the [`Joined`] of children that have all ended.
    Wait(Claim, i64),
    /// Snoozes the job until the step's deadline, or until it has a value or all its children have ended. Gives `Stored`.
    Sleep(Claim),
}

/// An action on the step of a job.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct StepCall {
    /// The job's queue.
    pub queue: Name,
    /// The job's id.
    pub job: i64,
    /// The step's name.
    pub name: Name,
    /// The operation to perform.
    pub action: StepAction,
}

impl StepCall {
    /// An action on a step.
    pub fn new(queue: Name, job: i64, name: Name, action: StepAction) -> Self {
        Self {
            queue,
            job,
            name,
            action,
        }
    }

    /// The claim that the action needs.
    pub fn claim(&self) -> Option<&Claim> {
        match &self.action {
            StepAction::Save(claim, _)
            | StepAction::Spawn(claim)
            | StepAction::Wait(claim, _)
            | StepAction::Sleep(claim) => Some(claim),
            StepAction::Read | StepAction::Adopt(_) | StepAction::Signal(_) => None,
        }
    }

    /// The call as one parameter of a statement. The value and the worker are in hexadecimal digits.
    pub fn to_json(&self, now: i64) -> String {
        let mut call = serde_json::json!({ "queue": self.queue.as_str(), "job": self.job, "name": self.name.as_str(), "now": now });
        if let Some(claim) = self.claim() {
            (call["token"], call["worker"]) = (
                claim.token.into(),
                const_hex::encode(claim.worker.as_str()).into(),
            );
        }
        match &self.action {
            StepAction::Save(_, value) | StepAction::Signal(value) => {
                call["value"] = const_hex::encode(value.as_bytes()).into();
            }
            StepAction::Adopt(children) => call["children"] = children.as_slice().into(),
            StepAction::Wait(_, seconds) => call["seconds"] = (*seconds).into(),
            StepAction::Read | StepAction::Spawn(_) | StepAction::Sleep(_) => {}
        }
        call.to_string()
    }

    /// The error of an engine that does not know the action.
    pub fn unknown(&self) -> Error {
        Error::option("the step", format!("the engine cannot do {:?}", self.action))
    }
}

/// The answer to a [`StepCall`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum StepReply {
    /// Nothing was done.
    Refused,
    /// The step does not exist.
    Missing,
    /// The step has no value yet.
    Open,
    /// The step has this value.
    Value(Payload),
    /// The action was done.
    Stored(Option<String>),
}

impl StepReply {
    /// Reads the form in which a database answers: the variant in lower case, and after a colon its bytes in hexadecimal digits.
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
pub(crate) fn encode<T: Serialize + ?Sized>(value: &T) -> Result<Payload> {
    let value = Payload::json(value)?;
    if value.as_bytes().len() > MAX_STEP_BYTES {
        return Err(Error::PayloadTooLarge {
            limit: MAX_STEP_BYTES,
        });
    }
    Ok(value)
}

impl Queue {
    /// Sends a value to the job that [waits](crate::Attempt::wait) for it, now or later (CP-04).
    ///
    /// Returns `false` if it comes too late: the job has ended, an earlier signal has this name, or the wait has timed out.
    pub async fn signal<T: Serialize + ?Sized>(&self, job: i64, name: &str, value: &T) -> Result<bool> {
        let call = self.signal_call(job, name, value)?;
        Ok(self.engine.step(call).await? != StepReply::Refused)
    }

    /// Like [`signal`](Self::signal), inside a transaction.
    pub async fn signal_in<T: Serialize + ?Sized>(
        &self,
        effects: &mut Effects<'_>,
        job: i64,
        name: &str,
        value: &T,
    ) -> Result<bool> {
        let call = self.signal_call(job, name, value)?;
        Ok(effects.engine().step(call).await? != StepReply::Refused)
    }

    fn signal_call<T: Serialize + ?Sized>(&self, job: i64, name: &str, value: &T) -> Result<StepCall> {
        Ok(StepCall::new(
            self.name.clone(),
            job,
            Name::new(name)?,
            StepAction::Signal(encode(value)?),
        ))
    }

    /// Returns the steps of a live or dead job, the oldest first. Those of one second are ordered by name.
    pub async fn steps(&self, job: i64) -> Result<Vec<Step>> {
        let mut steps: Vec<Step> = Vec::new();
        loop {
            let after = steps.last().map(|step| step.name.clone()).unwrap_or_default();
            let page = self.engine.steps(self.name.clone(), job, after).await?;
            if page.is_empty() {
                steps.sort_by_key(|step| step.created_at);
                return Ok(steps);
            }
            steps.extend(page);
        }
    }
}
