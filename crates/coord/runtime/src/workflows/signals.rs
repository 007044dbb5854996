//! Signals: named values that any program sends to a job, whose handler waits for them (CP-04, CP-09).
//!
//! A signal is stored as a step, so it may arrive before the handler asks for it. `signal` delivers a single value for
//! each name, and refuses a second. `send` delivers any number of values under one name, which the handler receives in
//! order.

use serde::Serialize;
use serde_json::value::RawValue;

use crate::{Effects, Name, Payload, Queue, Result, StepAction, StepCall, StepReply, encode};

impl Queue {
    /// Sends a value to the job that [waits](crate::Attempt::wait) for it, now or later (CP-04).
    ///
    /// Returns `false` if it comes too late: the job has ended, an earlier signal has this name, or the wait has timed
    /// out. If the job died because it could not read the value under this name, the signal corrects that value
    /// (CP-10).
    pub async fn signal<T: Serialize + ?Sized>(&self, job: i64, name: &str, value: &T) -> Result<bool> {
        let call = self.signal_call(job, name, value, StepAction::Signal)?;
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
        let call = self.signal_call(job, name, value, StepAction::Signal)?;
        Ok(effects.engine().step(call).await? != StepReply::Refused)
    }

    /// Sends a signal that may be repeated, and that a dead job keeps until its redrive (CP-09). Each call of
    /// [`receive`](crate::Attempt::receive) gets the next one. A [`wait`](crate::Attempt::wait) gets the first.
    ///
    /// Returns `false` if the job is done or was cancelled.
    pub async fn send<T: Serialize + ?Sized>(&self, job: i64, name: &str, value: &T) -> Result<bool> {
        let call = self.signal_call(job, name, value, StepAction::Send)?;
        Ok(self.engine.step(call).await? != StepReply::Refused)
    }

    /// Like [`send`](Self::send), inside a transaction.
    pub async fn send_in<T: Serialize + ?Sized>(
        &self,
        effects: &mut Effects<'_>,
        job: i64,
        name: &str,
        value: &T,
    ) -> Result<bool> {
        let call = self.signal_call(job, name, value, StepAction::Send)?;
        Ok(effects.engine().step(call).await? != StepReply::Refused)
    }

    fn signal_call<T: Serialize + ?Sized>(
        &self,
        job: i64,
        name: &str,
        value: &T,
        action: fn(Payload) -> StepAction,
    ) -> Result<StepCall> {
        Ok(StepCall::new(
            self.name.clone(),
            job,
            Name::new(name)?,
            action(encode(value)?),
        ))
    }
}

/// Validates JSON that an operator has typed. Its numbers keep all their digits (CI-35).
pub fn parse_signal(text: &str) -> serde_json::Result<Box<RawValue>> {
    serde_json::from_str::<serde_json::Value>(text)?;
    // Valid JSON has line breaks only between tokens. The worker protocol needs a single line.
    RawValue::from_string(text.replace(['\n', '\r'], " "))
}
