//! What a worker knows about its rivals for one queue, and what it therefore does with a wake. [The parent
//! module](super) has the terms and the invariants.

use std::{mem::take, time::Duration};

use esker_db_api::Instant;

use super::Deferral;

/// A worker stands by after this many *misses*: wakes in a row without a job. A single miss may be a delayed job's wake.
const MISSES_BEFORE_STANDBY: u32 = 2;

/// A worker that hears nobody else stops announcing after this many announcements.
const MAX_LONE_ANNOUNCEMENTS: u32 = 100;

/// A worker with this many running jobs is busy. One job is too few, because the worker may just have claimed it.
const BUSY_JOBS: usize = 2;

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

/// What has happened since the worker last found a queue idle.
#[derive(Clone, Copy, Default)]
pub(super) struct SinceIdle {
    wake: PendingWake,
    has_stood_by: bool,
    has_claimed: bool,
}

/// A worker's part in reacting to the wakes of one queue.
#[derive(Clone, Default)]
pub(super) struct QueueRole {
    since_idle: SinceIdle,
    /// Set while the worker puts off a wake.
    deferral: Option<Deferral>,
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
    pub(super) fn hear_announcement(&mut self) {
        self.has_rival = true;
        self.unopposed_wakes = 0;
        self.announcements_left = MAX_LONE_ANNOUNCEMENTS;
        if self.since_idle.wake == PendingWake::Unannounced {
            self.since_idle.wake = PendingWake::Announced;
        }
        if self.on_duty_since.is_none() {
            self.deferral = None;
        }
    }

    /// Notes a wake, and defers it if a rival should go first.
    pub(super) fn note_wake(&mut self, running: usize) {
        let is_busy = running >= BUSY_JOBS;
        self.unopposed_wakes += u64::from(is_busy && self.since_idle.wake == PendingWake::None);
        let may_have_rival = self.unopposed_wakes < MAX_UNOPPOSED_YIELDS
            || self.unopposed_wakes.is_multiple_of(MAX_UNOPPOSED_YIELDS);

        self.since_idle.wake = PendingWake::Unannounced;
        self.deferral = if self.has_rival && self.misses >= MISSES_BEFORE_STANDBY {
            Some(Deferral::Standby)
        } else {
            (is_busy && may_have_rival).then_some(Deferral::Yield)
        };
    }

    pub(super) fn deferral(&self) -> Option<Deferral> {
        self.deferral
    }

    /// Notes that the wait is over, so that the worker looks itself.
    pub(super) fn end_deferral(&mut self) {
        self.since_idle.has_stood_by |= self.deferral.take() == Some(Deferral::Standby);
    }

    /// Notes that a claim has got a job.
    pub(super) fn note_job(&mut self) {
        self.since_idle.has_claimed = true;
        self.has_rival = false;
        self.misses = 0;
    }

    /// Notes a poll without a ready job, and returns what has happened since the previous one.
    pub(super) fn note_empty_poll(&mut self) -> SinceIdle {
        let since_idle = take(&mut self.since_idle);
        let SinceIdle {
            wake,
            has_stood_by,
            has_claimed,
        } = since_idle;

        if wake != PendingWake::None && !has_claimed {
            self.misses = self.misses.saturating_add(1);
            self.unopposed_wakes = 0;
        }
        // If the worker had to look itself after standing by, its rival is full or gone.
        if wake == PendingWake::Unannounced && has_stood_by {
            self.has_rival = false;
        }
        since_idle
    }

    /// Decides after an empty poll whether to announce the queue. If it returns `true`, a duty has begun, and the caller
    /// must send the announcement.
    pub(super) fn try_begin_duty(&mut self, since_idle: SinceIdle, running: usize) -> bool {
        // The duty ends once a poll finds nothing after the announcement was delivered (invariant 3).
        self.on_duty_since
            .take_if(|since| since.elapsed() > DELIVERY_TIME);

        // Repeated misses suggest that there are other workers, which learn of this one by its announcement.
        let has_audience = self.announcements_left > 0 || self.misses >= MISSES_BEFORE_STANDBY;
        // Announce only a wake that no rival has announced, and only if another worker may be listening.
        if since_idle.wake != PendingWake::Unannounced || !has_audience {
            return false;
        }

        // A busy worker stands by before it announces, so that a less loaded one can announce first and take over.
        if running >= BUSY_JOBS && !since_idle.has_stood_by {
            self.since_idle.wake = PendingWake::Unannounced;
            self.deferral = Some(Deferral::Standby);
            // With this count, the worker also stands by for later wakes, once it has heard a rival.
            self.misses = MISSES_BEFORE_STANDBY;
            return false;
        }

        self.announcements_left = self.announcements_left.saturating_sub(1);
        self.on_duty_since = Some(Instant::now());
        true
    }

    /// Returns whether the worker was on duty.
    pub(super) fn end_duty(&mut self) -> bool {
        self.on_duty_since.take().is_some()
    }
}
