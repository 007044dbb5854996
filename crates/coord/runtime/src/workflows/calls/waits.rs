//! The methods with which a job's handler sleeps or waits for a signal (CP-03, CP-04, CP-09).
//!
//! Each wait is a step with a deadline. A handler may race several waits, and the wait that won in one run must win in
//! every later run. So a value in the store is not returned at once, but after a permit. The values that earlier runs
//! have had rank first, by their order ([`Rank::Recorded`]). New values follow, by the time of their arrival
//! ([`Rank::Arrived`]).
//!
//! A join uses `await_value` and `within` too. Its step has `children`: the counts of the children that have ended, and
//! the number of those that are still live.

use std::{pin::pin, time::Duration};

use futures_util::future::{Either, select};
use serde::de::DeserializeOwned;

use super::{names::NameReservation, run_holding_back_error, step_name, wrong_step_kind};
use crate::{
    Name, Payload, Step, StepAction, StepReply, Timer, ceil_seconds, timeout_of,
    worker::{attempt::Attempt, error::JobError},
    workflows::replay::{rank::Rank, sequencer::Call},
};

/// The deadline that a step gets if it has neither one nor a value yet.
#[derive(Clone, Copy)]
pub(super) struct StepDeadline {
    seconds: i64,
    /// `None` if the step waits for a signal or for children.
    timer: Option<Timer>,
}

impl StepDeadline {
    /// For a step that has its value already.
    pub(super) const UNUSED: Self = Self {
        seconds: 0,
        timer: None,
    };
    pub(super) const NEVER: Self = Self {
        seconds: i64::MAX,
        timer: None,
    };
}

impl Attempt {
    /// Sleeps for `duration`, counted from the first call (CP-03). Like the timeouts of waits, it is rounded up to whole
    /// seconds.
    ///
    /// Once no other step runs, the handler is dropped. The sleeping job occupies no worker and uses no
    /// attempt. When it wakes, the handler runs again from the start.
    pub async fn sleep(&self, name: &str, duration: Duration) -> Result<(), JobError> {
        self.count_call();
        self.run_sleep(name, ceil_seconds(duration)).await
    }

    /// Like [`sleep`](Self::sleep), but without `count_call`, for a sleep that is not a new request of the handler.
    pub(crate) async fn run_sleep(&self, name: &str, seconds: i64) -> Result<(), JobError> {
        let name = step_name(name)?;
        let reserved = self.reserve(&name)?;
        let deadline = StepDeadline {
            seconds,
            timer: Some(Timer::Sleep),
        };
        self.wait_step(&name, Some(reserved), deadline, |_| Ok(())).await
    }

    /// Returns the value of the [signal](crate::Queue::signal) with this name, or `None` if none arrives
    /// within `timeout` of the first call (CP-04). Meanwhile the job [sleeps](Self::sleep).
    pub async fn wait<T: DeserializeOwned>(
        &self,
        name: &str,
        timeout: Duration,
    ) -> Result<Option<T>, JobError> {
        self.count_call();
        let name = step_name(name)?;
        let reserved = self.reserve(&name)?;
        let deadline = StepDeadline {
            seconds: ceil_seconds(timeout),
            timer: None,
        };
        self.wait_step(&name, Some(reserved), deadline, |value| {
            self.decode_unless_empty(&name, value)
        })
        .await
    }

    /// Like [`wait`](Self::wait), but may be called again with the same name. Each call returns the next value that was
    /// [sent](crate::Queue::send), and has its own timeout (CP-09).
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use esker_coord_runtime::{Attempt, JobError};
    /// # async fn remind() -> std::io::Result<()> { Ok(()) }
    /// async fn collect(job: &Attempt) -> Result<(), JobError> {
    ///     for day in 1..=7 {
    ///         if job.receive::<bool>("paid", Duration::from_hours(24)).await? == Some(true) {
    ///             return Ok(());
    ///         }
    ///         job.step(&format!("remind {day}"), async || Ok(remind().await?)).await?;
    ///     }
    ///     Err(JobError::fail("not paid"))
    /// }
    /// ```
    pub async fn receive<T: DeserializeOwned>(
        &self,
        name: &str,
        timeout: Duration,
    ) -> Result<Option<T>, JobError> {
        self.count_call();
        // Each call uses two steps. One receives the value: the first free name among `name`, `name#2` and so on. The
        // other stores the call's timeout.
        let (value_step, reserved) = self.reserve_next(step_name(name)?.as_str());
        let timer = self.next_timeout(name);

        let call = self.sequencer.enter();
        let found = call.run(self.reach_step(&call, &value_step)).await?;
        drop(call);

        // A value that is already there needs no timeout. But if an earlier run has saved a timeout, it may have won
        // the race, so this run repeats the race.
        let needs_timer =
            found.is_none_or(|step| step.value.is_none()) || self.replay().get(&timer).is_some();

        // The step that receives the value never expires, so after a timeout the next call can wait on it.
        let value = self.wait_step(&value_step, Some(reserved), StepDeadline::NEVER, |value| {
            self.decode_unless_empty(&value_step, value)
        });
        if needs_timer {
            Ok(self.within(&timer, timeout, value).await?.flatten())
        } else {
            value.await
        }
    }

    /// Reserves the step name for a call's timeout. Each call gets a new name, even if the previous call was
    /// dropped.
    pub(super) fn next_timeout(&self, name: &str) -> Name {
        self.replay().reserve_next(&timeout_of(name))
    }

    /// Races `wait` against the timeout step `timer`. Returns `None` if `timeout` passes first.
    pub(super) async fn within<T>(
        &self,
        timer: &Name,
        timeout: Duration,
        wait: impl Future<Output = Result<T, JobError>>,
    ) -> Result<Option<T>, JobError> {
        let deadline = StepDeadline {
            seconds: ceil_seconds(timeout),
            timer: Some(Timer::Timeout),
        };
        let timeout = self.wait_step(timer, None, deadline, |_| Ok(()));
        match select(pin!(wait), pin!(timeout)).await {
            Either::Left((value, _)) => value.map(Some),
            Either::Right((elapsed, _)) => elapsed.map(|()| None),
        }
    }

    /// Runs a sleep, a timeout or a wait for a signal as one call, and decodes its value.
    ///
    /// The name stays `reserved` once the step has a value, and is free again if the call is dropped before that.
    async fn wait_step<T>(
        &self,
        name: &Name,
        reserved: Option<NameReservation<'_>>,
        deadline: StepDeadline,
        decode: impl FnOnce(&Payload) -> Result<T, JobError>,
    ) -> Result<T, JobError> {
        let call = self.sequencer.enter();
        let body = async {
            let step = self.reach_step(&call, name).await?;

            // The wait is new if its step is missing, or was only created by an early signal. A new step may mean that
            // the handler's code has changed, so check that the code still fits the job's saved steps.
            if step.as_ref().is_none_or(Step::is_unread_signal) {
                self.admit_new_step(&call, name).await?;
            }

            let step = step.unwrap_or_else(|| Step::named(name));
            // The name belongs to a step that has spawned child jobs.
            if step.children.is_some() {
                return Err(wrong_step_kind(name));
            }

            let value = self.await_value(&call, step, deadline).await?;
            if let Some(reserved) = reserved {
                reserved.keep();
            }
            decode(&value)
        };
        run_holding_back_error(&call, body).await
    }

    /// Returns a step's value once the sequencer permits it. The job sleeps until the step has a value.
    pub(super) async fn await_value(
        &self,
        call: &Call<'_>,
        mut step: Step,
        deadline: StepDeadline,
    ) -> Result<Payload, JobError> {
        let name = Name::trusted(step.name.as_str());

        // If an earlier run has had this value, the cached value is replayed at its recorded order. The exception is a
        // value that the handler could not decode (`is_unreadable`), because a signal may have replaced it since.
        if let (Some(order), Some(value), false) = (step.recorded_as(), &step.value, step.is_unreadable) {
            call.wait_for_permit(Rank::Recorded(order)).await;
            self.sequencer.note_returned_value(step.begin_order, order);
            return Ok(value.clone());
        }

        // Each round sends a `Wait` to the store, which creates the step if needed and returns its value if it has one.
        // Only a round that has had a permit (`rank.is_some()`) may return that value. So a new wait that finds a value
        // takes two rounds: the first learns of the value, and the second gets the permit and saves the value's order.
        loop {
            let rank = self.rank_of_value(&step);
            match rank {
                Some(rank) => call.wait_for_permit(rank).await,
                // The wait is stored and has no value, so the job may be suspended here.
                None if step.deadline.is_some() => call.wait_for(name.clone()).await,
                // The wait is new, and the request below stores it.
                None => {}
            }

            // The store saves `order` as the step's `begin_order`, and with `delivers_value` as its `answer_order`, unless
            // the step has them already. `step` gets the same changes, because it goes into the cache.
            let order = self.replay().next_order();
            let mut wait = self.step_call(
                &name,
                StepAction::Wait(self.handle.claim.clone(), deadline.seconds),
            );
            wait.order = Some(order);
            wait.delivers_value = rank.is_some();
            wait.timer = deadline.timer;
            step.begin_order.get_or_insert(order);
            step.is_unreadable = false;

            if let StepReply::Value(value) = self.write_step(wait).await? {
                step.value = Some(value.clone());

                // The value of a join holds the counts of the ended children, and no child is live.
                step.children = step.children.map(|_| (value.decode().unwrap_or_default(), 0));
                if rank.is_some() {
                    let answer_order = *step.answer_order.get_or_insert(order);
                    self.sequencer.note_returned_value(step.begin_order, answer_order);
                    self.replay().remember(&name, step);
                    return Ok(value);
                }
            } else {
                // The store has the real deadline and counts. These placeholders only make `rank_of_value` treat the
                // step as open.
                step.value = None;
                step.deadline = Some(i64::MAX);
                step.children = step.children.map(|(ended, live)| (ended, live.max(1)));
                self.replay().remember(&name, step.clone());
            }
        }
    }

    /// Returns the rank with which the step asks for a permit, or `None` if this run knows of no value.
    fn rank_of_value(&self, step: &Step) -> Option<Rank> {
        if let Some(order) = step.recorded_as() {
            return Some(Rank::Recorded(order));
        }

        // New values rank by the time of their arrival. Within one second, signals rank by their sequence number.
        let time = match (&step.value, step.children) {
            // A join has its value once no child is live, and ranks first.
            (_, Some((_, live))) => (live == 0 || step.value.is_some()).then_some(i64::MIN)?,
            // A value whose time is unknown ranks last.
            (Some(_), None) => step.answered_at.unwrap_or(i64::MAX),
            // A deadline that had passed when the worker claimed the job for this run gives an empty value.
            (None, None) => step
                .deadline
                .filter(|deadline| Some(*deadline) <= self.claimed_at)?,
        };
        Some(Rank::Arrived(time, step.signal_order.unwrap_or(0)))
    }
}
