//! Decides which of a queue's workers reacts to a wake: only one, and one with little load (CW-10 to CW-12).
//!
//! To *look* is to poll the queue or to claim from it. A *rival* is another worker of the queue.
//!
//! Every worker of a queue gets each wake, and only one gets the job. A worker that keeps finding nothing
//! therefore *stands by*: it waits for a short random time before it looks. A worker that has looked, and
//! has left nothing to do, *announces* that on a second channel, and those that still wait drop the wake.
//!
//! No worker knows how many others exist. A full, frozen or dead worker announces nothing, and neither does one
//! with a backlog, so the others look when their waits end. A worker that looks then, or gets a job, stops standing by.
//!
//! Each wait grows with the worker's own load. A *busy* worker *yields* for a moment before it claims, so it loses a
//! race against an idle one. It also waits before it announces, so the least loaded worker takes over between two jobs.
//! A worker that never loses seems to be alone, and yields only now and then, to notice a new rival.
//!
//! [`QueueRole`] makes these decisions for one queue. This file has the channels and the timers.
//!
//! Three invariants keep a dropped wake from hiding a job:
//!
//! 1. An announcement cancels only the wakes that have arrived before it.
//! 2. A queue is announced only if nothing in it becomes due within the safety interval. The workers that
//!    have not looked learn later times from their safety polls.
//! 3. A job may arrive between a poll and its announcement, which then cancels the job's wake. So the announcer is
//!    *on duty*: it drops no wake, and repeats one that it cannot act on. If it dies in that moment, the wake is lost
//!    as in CW-05.

mod role;
mod wait;

use std::{
    future::ready,
    sync::Arc,
    task::{Context, Poll, Waker},
    time::Duration,
};

use esker_db_api::{RECONNECTED, sleep};
use futures_util::{FutureExt as _, StreamExt as _, future::try_join_all};

use self::{role::QueueRole, wait::draw_wait};
use super::alarms::Wakes;
use crate::{BoxFuture, Engine, Name, NextTime, Result, channels};

/// The reason why a worker waits before it looks.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Deferral {
    /// The worker is busy, and gives idle workers a few milliseconds to claim first.
    Yield,
    /// The worker leaves the wake to another. An announcement cancels this wait.
    Standby,
}

/// A worker's roles for all queues that it serves.
pub(super) struct Standby {
    engine: Arc<dyn Engine>,
    queues: Vec<Name>,
    roles: Vec<QueueRole>,
    /// Yields the index of each queue that another worker announces.
    announcements: Wakes,
    /// For each kind of deferral, the timer that ends it for all queues. The index is the `Deferral`.
    timers: [Option<BoxFuture<'static, ()>>; 2],
    /// The duration of the latest poll, which serves as the time of a round trip to the database.
    pub(super) round_trip: Duration,
}

impl Standby {
    /// Listens for the queues' announcements, if the engine supports them.
    pub(super) async fn listen(engine: Arc<dyn Engine>, queues: Vec<Name>) -> Result<Self> {
        let mut announcements = Wakes::new();
        if engine.shares_wakes() {
            let listening: Vec<_> = queues
                .iter()
                .map(|queue| engine.listen(channels::idle(queue)))
                .collect();
            for (queue, receiver) in try_join_all(listening).await?.into_iter().enumerate() {
                // Every receiver gets a `RECONNECTED` wake after a lost connection. That is not an announcement.
                let genuine = receiver.filter(|wake| ready(wake.channel != RECONNECTED));
                announcements.push(genuine.map(move |_| queue).boxed());
            }
        }

        Ok(Self {
            roles: vec![QueueRole::default(); queues.len()],
            timers: [None, None],
            round_trip: Duration::ZERO,
            engine,
            queues,
            announcements,
        })
    }

    /// Reads the announcements. For invariant 1, call this between receiving wakes and noting them.
    pub(super) fn receive(&mut self, cx: &mut Context<'_>) {
        while let Poll::Ready(Some(queue)) = self.announcements.poll_next_unpin(cx) {
            self.roles[queue].hear_announcement();
        }

        // Drop the timer once no queue stands by, so that a later wake gets a whole wait of its own.
        let stands_by = |role: &QueueRole| role.deferral() == Some(Deferral::Standby);
        self.timers[Deferral::Standby as usize].take_if(|_| !self.roles.iter().any(stands_by));
    }

    /// Notes a wake, and returns whether a worker with this many running jobs should look at once.
    pub(super) fn note_wake(&mut self, queue: usize, running: usize) -> bool {
        let role = &mut self.roles[queue];
        role.note_wake(running);
        role.deferral().is_none()
    }

    /// Returns the queues with this deferral once their wait is over, and ends the deferral. The first call starts the
    /// timer, so call this before the worker sleeps. `cut_short` ends the wait at once, for a worker that is about to
    /// go to the database anyway.
    pub(super) fn take_due(
        &mut self,
        cx: &mut Context<'_>,
        deferral: Deferral,
        running: usize,
        cut_short: bool,
    ) -> Vec<usize> {
        let is_deferred = |role: &QueueRole| role.deferral() == Some(deferral);
        if self.roles.iter().any(is_deferred) && !cut_short {
            let round_trip = self.round_trip;
            let timer = self.timers[deferral as usize]
                .get_or_insert_with(|| sleep(draw_wait(deferral, running, round_trip)).boxed());
            if timer.poll_unpin(cx).is_pending() {
                return Vec::new();
            }
        }

        self.timers[deferral as usize] = None;
        let due = self
            .roles
            .iter_mut()
            .enumerate()
            .filter(|(_, role)| is_deferred(role));
        due.map(|(queue, role)| {
            role.end_deferral();
            queue
        })
        .collect()
    }

    /// Notes that a claim has got a job.
    pub(super) fn note_job(&mut self, queue: usize) {
        self.roles[queue].note_job();
    }

    /// Notes that a poll has found nothing to do before `next`.
    pub(super) fn note_idle(&mut self, queue: usize, next: Option<NextTime>, running: usize) {
        // Another worker may have announced the queue during the poll. A no-op waker suffices, because the worker calls
        // `receive` with its real waker before it sleeps.
        self.receive(&mut Context::from_waker(Waker::noop()));

        let safety_interval = self.engine.safety_interval().unwrap_or(Duration::MAX);
        let is_due_soon = next.is_some_and(|next| next.wait <= safety_interval);
        let role = &mut self.roles[queue];
        let since_idle = role.note_empty_poll();
        // See invariant 2.
        if !is_due_soon && role.try_begin_duty(since_idle, running) {
            self.engine.wake_others(channels::idle(&self.queues[queue]));
        }
    }

    /// Ends the duty for a queue that may have a job which this worker cannot take now. It repeats the wake, because
    /// the other workers may have dropped theirs (invariant 3).
    pub(super) fn hand_over(&mut self, queue: usize) {
        if self.roles[queue].end_duty() {
            self.engine.wake_others(channels::queue(&self.queues[queue]));
        }
    }

    /// Ends all duties, because the worker will not claim for a while.
    pub(super) fn hand_over_all(&mut self) {
        for queue in 0..self.roles.len() {
            self.hand_over(queue);
        }
    }
}

impl Drop for Standby {
    fn drop(&mut self) {
        self.hand_over_all();
    }
}
