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
//! Three invariants keep a dropped wake from hiding a job:
//!
//! 1. An announcement cancels only the wakes that have arrived before it.
//! 2. A queue is announced only if nothing in it becomes due within the safety interval. The workers that
//!    have not looked learn later times from their safety polls.
//! 3. A job may arrive between a poll and its announcement, which then cancels the job's wake. So the announcer is
//!    *on duty*: it drops no wake, and repeats one that it cannot act on. If it dies in that moment, the wake is lost
//!    as in CW-05.

use std::{
    future::ready,
    mem::take,
    sync::Arc,
    task::{Context, Poll, Waker},
    time::Duration,
};

use esker_db_api::{Instant, RECONNECTED, random, sleep};
use futures_util::{FutureExt as _, StreamExt as _, future::try_join_all};

use super::alarms::Wakes;
use crate::{BoxFuture, Engine, Name, NextTime, Result, channels};

/// A worker stands by after this many *misses*: wakes in a row without a job. A single miss may be a delayed job's wake.
const MISSES_BEFORE_STANDBY: u32 = 2;

/// A worker that hears nobody else stops announcing after this many announcements.
const MAX_LONE_ANNOUNCEMENTS: u32 = 100;

/// The fixed part of a standby, in round trips to the database. It gives the worker that looks at once the time for its
/// claim, its poll and its announcement.
const HEAD_START_ROUND_TRIPS: u32 = 3;
const MIN_HEAD_START: Duration = Duration::from_millis(10);
const MAX_HEAD_START: Duration = Duration::from_millis(100);

/// The range of the random part of a standby, in round trips. It is wide enough that the first worker to look can
/// usually announce before the other waits end.
const SPREAD_ROUND_TRIPS: u32 = 20;
const MIN_SPREAD: Duration = Duration::from_millis(100);
const MAX_SPREAD: Duration = Duration::from_millis(400);

/// A worker with this many running jobs is busy. One job is too few, because the worker may just have claimed it.
const BUSY_JOBS: usize = 2;

/// A worker's load grows from 0 towards 1 with its running jobs, and is 0.5 with this many.
const HALF_LOAD_JOBS: usize = 4;

/// A load of 1 adds this multiple of the spread to a wait, so that chance rarely puts a loaded worker first.
const BUSY_SPREADS: f64 = 2.0;

/// The longest time for which a busy worker yields.
const MAX_YIELD: Duration = Duration::from_millis(10);

/// After this many yields in a row without a loss, a worker yields only at one of this many wakes.
const MAX_UNOPPOSED_YIELDS: u64 = 8;

/// The time after which an announcement counts as delivered, so that the next empty poll ends the duty.
const DELIVERY_TIME: Duration = Duration::from_millis(250);

/// The state of the wakes that a worker has got since it last found a queue idle.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum PendingWake {
    #[default]
    None,
    /// No other worker has announced the queue since the latest wake.
    Unannounced,
    /// Another worker has announced the queue since then.
    Announced,
}

/// The reason why a worker waits before it looks.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Deferral {
    /// The worker is busy, and gives idle workers a few milliseconds to claim first.
    Yield,
    /// The worker leaves the wake to another. An announcement cancels this wait.
    Standby,
}

/// A worker's part in reacting to the wakes of one queue.
#[derive(Clone, Default)]
struct QueueRole {
    wake: PendingWake,
    /// Set while the worker puts off a wake.
    deferral: Option<Deferral>,
    /// True if the worker has stood by since it last found the queue idle.
    has_stood_by: bool,
    /// True if the worker has got a job since it last found the queue idle.
    has_claimed: bool,
    /// True if another worker has announced the queue since this one has last looked after a wake.
    has_rival: bool,
    /// The wakes in a row for which the worker got no job.
    misses: u32,
    /// The wakes that have found the worker busy since it last missed a job or heard a rival.
    unopposed_wakes: u64,
    /// The announcements that it still makes without hearing of another worker.
    announcements_left: u32,
    /// The time of its latest announcement, while it is on duty (invariant 3).
    on_duty_since: Option<Instant>,
}

impl QueueRole {
    /// Notes another worker's announcement. It cancels a deferred wake, unless this worker is on duty (invariant 3).
    fn hear_announcement(&mut self) {
        self.has_rival = true;
        self.unopposed_wakes = 0;
        self.announcements_left = MAX_LONE_ANNOUNCEMENTS;
        if self.wake == PendingWake::Unannounced {
            self.wake = PendingWake::Announced;
        }
        if self.on_duty_since.is_none() {
            self.deferral = None;
        }
    }

    /// Notes a poll without a ready job, and returns whether to announce the queue.
    ///
    /// `is_due_soon` says that something in the queue becomes due within the safety interval.
    fn note_empty_poll(&mut self, is_due_soon: bool, is_busy: bool) -> bool {
        let wake = take(&mut self.wake);
        let has_claimed = take(&mut self.has_claimed);
        let has_stood_by = take(&mut self.has_stood_by);

        if wake != PendingWake::None && !has_claimed {
            self.misses = self.misses.saturating_add(1);
            self.unopposed_wakes = 0;
        }
        // If the worker had to look itself after standing by, its rival is full or gone.
        if wake == PendingWake::Unannounced && has_stood_by {
            self.has_rival = false;
        }

        // See invariant 2.
        if is_due_soon {
            return false;
        }

        // The duty ends once a poll finds nothing after the announcement was delivered (invariant 3).
        self.on_duty_since
            .take_if(|since| since.elapsed() > DELIVERY_TIME);

        // Repeated misses suggest that there are other workers, which learn of this one by its announcement.
        let has_audience = self.announcements_left > 0 || self.misses >= MISSES_BEFORE_STANDBY;
        // Announce only a wake that no rival has announced, and only if another worker may be listening.
        if wake != PendingWake::Unannounced || !has_audience {
            return false;
        }

        // A busy worker stands by before it announces, so that a less loaded one can announce first and take over.
        if is_busy && !has_stood_by {
            self.wake = PendingWake::Unannounced;
            self.deferral = Some(Deferral::Standby);
            // With this count, the worker also stands by for later wakes, once it has heard a rival.
            self.misses = MISSES_BEFORE_STANDBY;
            return false;
        }

        self.announcements_left = self.announcements_left.saturating_sub(1);
        self.on_duty_since = Some(Instant::now());
        true
    }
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
        let stands_by = |role: &QueueRole| role.deferral == Some(Deferral::Standby);
        self.timers[Deferral::Standby as usize].take_if(|_| !self.roles.iter().any(stands_by));
    }

    /// Notes a wake, and returns whether a worker with this many running jobs should look at once.
    pub(super) fn note_wake(&mut self, queue: usize, running: usize) -> bool {
        let role = &mut self.roles[queue];
        let is_busy = running >= BUSY_JOBS;
        role.unopposed_wakes += u64::from(is_busy && role.wake == PendingWake::None);
        let may_have_rival = role.unopposed_wakes < MAX_UNOPPOSED_YIELDS
            || role.unopposed_wakes.is_multiple_of(MAX_UNOPPOSED_YIELDS);

        role.wake = PendingWake::Unannounced;
        role.deferral = if role.has_rival && role.misses >= MISSES_BEFORE_STANDBY {
            Some(Deferral::Standby)
        } else {
            (is_busy && may_have_rival).then_some(Deferral::Yield)
        };
        role.deferral.is_none()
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
        let is_deferred = |role: &QueueRole| role.deferral == Some(deferral);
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
            role.deferral = None;
            role.has_stood_by |= deferral == Deferral::Standby;
            queue
        })
        .collect()
    }

    /// Notes that a claim has got a job.
    pub(super) fn note_job(&mut self, queue: usize) {
        let role = &mut self.roles[queue];
        role.has_claimed = true;
        role.has_rival = false;
        role.misses = 0;
    }

    /// Notes that a poll has found nothing to do before `next`.
    pub(super) fn note_idle(&mut self, queue: usize, next: Option<NextTime>, running: usize) {
        // Another worker may have announced the queue during the poll. A no-op waker suffices, because the worker calls
        // `receive` with its real waker before it sleeps.
        self.receive(&mut Context::from_waker(Waker::noop()));

        let safety_interval = self.engine.safety_interval().unwrap_or(Duration::MAX);
        let is_due_soon = next.is_some_and(|next| next.wait <= safety_interval);
        if self.roles[queue].note_empty_poll(is_due_soon, running >= BUSY_JOBS) {
            self.engine.wake_others(channels::idle(&self.queues[queue]));
        }
    }

    /// Ends the duty for a queue that may have a job which this worker cannot take now. It repeats the wake, because
    /// the other workers may have dropped theirs (invariant 3).
    pub(super) fn hand_over(&mut self, queue: usize) {
        if self.roles[queue].on_duty_since.take().is_some() {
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

/// Returns the length of a deferral. It grows with the load, and a standby is partly random.
fn draw_wait(deferral: Deferral, running: usize, round_trip: Duration) -> Duration {
    let jobs = |count: usize| f64::from(u32::try_from(count).unwrap_or(u32::MAX));
    let load = jobs(running) / jobs(running + HALF_LOAD_JOBS);

    if deferral == Deferral::Yield {
        return MAX_YIELD.mul_f64(load);
    }

    let head_start = (round_trip * HEAD_START_ROUND_TRIPS).clamp(MIN_HEAD_START, MAX_HEAD_START);
    let spread = (round_trip * SPREAD_ROUND_TRIPS).clamp(MIN_SPREAD, MAX_SPREAD);
    // The square root makes short waits rare, so that the first to look can announce before many follow.
    head_start + spread.mul_f64(BUSY_SPREADS * load + random(|rng| rng.f64().sqrt()))
}

impl Drop for Standby {
    fn drop(&mut self) {
        self.hand_over_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the longest of many waits, in milliseconds and rounded up.
    fn longest_wait_ms(deferral: Deferral, running: usize, round_trip: Duration) -> u128 {
        let waits = (0..2000).map(|_| draw_wait(deferral, running, round_trip));
        waits.max().unwrap().as_micros().div_ceil(1000)
    }

    #[test]
    fn cw_11_the_longest_standby_depends_on_the_load_and_on_the_duration_of_polls() {
        let fast = Duration::from_millis(1);
        let slow = Duration::from_secs(9);
        for (running, round_trip, limit_ms) in [
            (0, fast, 110),
            (0, slow, 500),
            (10_000, fast, 310),
            (10_000, slow, 1300),
        ] {
            let longest = longest_wait_ms(Deferral::Standby, running, round_trip);
            assert!(
                (limit_ms * 98 / 100..=limit_ms).contains(&longest),
                "{longest} of {limit_ms} ms"
            );
        }
    }

    #[test]
    fn cw_12_a_busy_worker_yields_for_3_to_10_ms() {
        assert_eq!(draw_wait(Deferral::Yield, 2, Duration::ZERO).as_millis(), 3);
        assert_eq!(longest_wait_ms(Deferral::Yield, 10_000, Duration::ZERO), 10);
    }
}
