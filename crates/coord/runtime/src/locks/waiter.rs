//! Waiting in a lock's line (CL-05 to CL-07).
//!
//! A waiter repeats its request as the line moves, at the holder's expiry, and at a polling interval. A free lock is
//! *reserved* for the waiters ahead. If they do not take it in time, they seem to be frozen, and this waiter
//! *overtakes* them.
//!
//! Invariants:
//! - The first waiter polls more often than any reservation lasts, so a lost wake never costs it its turn.
//! - A waiter overtakes only at the fence for which it has waited. Each new holder begins a new reservation.
//! - A waiter that is dropped or fails frees the lock only if no other waiter uses the same owner.

use std::{pin::pin, time::Duration};

use esker_db_api::{Instant, random, sleep};
use futures_util::{FutureExt as _, select_biased};
use tokio::runtime::Handle;

use super::cleanup::{self, CLEANUP_WAIT, Cleanup, within};
use crate::{
    BoxFuture, Error, LocalName, Lock, LockReply, LockRequest, Name, NextTime, Outcome, Result, Store,
    WakeReceiver, lock_channel, wakes::wait::until,
};

/// The longest time between two requests, because a wake can be lost.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The polling interval of the first waiter. It is shorter than every [`reservation_time`], so a lost wake costs no
/// turn.
const FIRST_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The time between two requests for a lock that is about to expire.
const EXPIRY_PAUSE: Duration = Duration::from_millis(10);

/// The time without a wake, for each waiter ahead, after which the line counts as standing still.
const STANDSTILL_PER_WAITER: Duration = Duration::from_millis(2);

/// The time for which a waiter leaves a free lock to those ahead: 600 ms with one waiter ahead, 675 ms with two, and
/// always at most 750 ms. It grows with `ahead`, so that the earliest waiter overtakes first.
fn reservation_time(ahead: u32) -> Duration {
    Duration::from_millis(750 - 150 / u64::from(ahead.max(1)))
}

/// Resolves when the line has moved half of the way to a waiter, or has moved and then stands still.
///
/// Every release wakes the whole line, so a request at each wake would cost the square of its length. The count is
/// only an estimate, because wakes can merge, and waiters can leave without one. A standstill covers both cases.
async fn line_has_moved(wakes: &mut WakeReceiver, ahead: u32) -> Result<()> {
    wakes.recv().await.ok_or(Error::Closed)?;
    for _ in 0..ahead / 2 {
        match within(STANDSTILL_PER_WAITER * ahead, wakes.recv()).await {
            Some(wake) => drop(wake.ok_or(Error::Closed)?),
            None => break,
        }
    }
    Ok(())
}

/// Whether other waiters may use the same owner name. If they may, this waiter never frees the lock.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum OwnerKind {
    Unique,
    Shared,
}

/// A free lock that is left to the waiters ahead.
#[derive(Clone, Copy)]
struct Reservation {
    last_fence: i64,
    /// The time at which this waiter first saw the reservation.
    since: Instant,
}

/// The time between two requests of a waiter.
struct Pause {
    /// The number of waiters ahead, which decides how many wakes end the pause.
    ahead: u32,
    longest: Duration,
    /// The expiry of the holder's lock, which ends the pause too.
    expiry: Option<NextTime>,
}

/// One caller's wait for a lock. If it is dropped in a tokio runtime, it leaves the line. It also frees the lock if a
/// request has taken it, but the caller has not received it.
pub(crate) struct Waiter {
    pub(super) store: Store,
    pub(super) request: LockRequest,
    owner_kind: OwnerKind,
    /// The request that is under way. The cleanup waits for its answer, so that the cancellation cannot arrive first.
    in_flight: Option<BoxFuture<'static, Result<LockReply>>>,
    last_reply: Option<LockReply>,
    reservation: Option<Reservation>,
    /// True if a request is *in doubt*: it has failed, but may have taken effect or may still do so.
    pub(super) is_in_doubt: bool,
    /// `true` if the store may have this waiter in the line or as the holder.
    needs_cleanup: bool,
    /// The receiver for the lock's wakes. `None` until listening has succeeded.
    wakes: Option<WakeReceiver>,
    /// The runtime for the cleanup. Without one, a dropped waiter's entry and lock are left to expire.
    runtime: Option<Handle>,
}

impl Waiter {
    pub(crate) fn new(store: &Store, name: Name, owner: LocalName, ttl: i64, owner_kind: OwnerKind) -> Self {
        Self {
            store: store.clone(),
            request: LockRequest {
                name,
                owner,
                ttl,
                waiter: random(|rng| rng.i64(..)),
                is_first: true,
                overtakes_after: None,
            },
            owner_kind,
            in_flight: None,
            last_reply: None,
            reservation: None,
            is_in_doubt: false,
            needs_cleanup: false,
            wakes: None,
            runtime: Handle::try_current().ok(),
        }
    }

    /// Waits for the lock. The first error ends the wait.
    pub(crate) async fn wait(mut self) -> Result<Lock> {
        loop {
            if let Some(lock) = self.request().await? {
                self.disable_cleanup();
                return Ok(lock);
            }
            self.pause().await?;
        }
    }

    /// Takes the lock if it is this waiter's turn, and otherwise stands in the line.
    pub(super) async fn request(&mut self) -> Result<Option<Lock>> {
        let engine = self.store.engine.clone();
        let request = self.request.clone();
        self.send(Box::pin(async move { engine.request_lock(request).await }))
            .await
    }

    /// Takes the lock if it is free, whoever waits for it.
    pub(super) async fn request_out_of_turn(&mut self) -> Result<Option<Lock>> {
        let engine = self.store.engine.clone();
        let request = self.request.clone();
        let attempt = async move { engine.try_lock(request.name, request.owner, request.ttl).await };
        let lock = self
            .send(Box::pin(attempt.map(|attempt| Ok(attempt?.into()))))
            .await?;

        // A refused attempt has not joined the line.
        self.needs_cleanup = lock.is_some();
        Ok(lock)
    }

    /// Awaits a request, notes its reply, and returns the lock if the waiter holds it.
    async fn send(&mut self, request: BoxFuture<'static, Result<LockReply>>) -> Result<Option<Lock>> {
        let requested_at = Instant::now();
        let reply = self.in_flight.insert(request).await;
        self.in_flight = None;

        let is_unknown = has_unknown_outcome(&reply);
        self.is_in_doubt |= is_unknown;
        self.needs_cleanup |= is_unknown || reply.is_ok();

        let reply = reply?;
        let was_holder = matches!(self.last_reply.replace(reply), Some(LockReply::Held { .. }));
        self.request.is_first = false;

        let LockReply::Held { fence, until } = reply else {
            return Ok(None);
        };

        let name = self.request.name.clone();
        let ttl = self.request.ttl;
        // A request also returns `Held` if the owner had the lock already, and does not extend it then. So the whole
        // ttl is left only if no other waiter, no request in doubt and no earlier request can have taken the lock.
        // Otherwise the time left is the one that the store reports.
        let is_new = self.owner_kind == OwnerKind::Unique && !self.is_in_doubt && !was_holder;
        let left = if is_new {
            Duration::from_secs(ttl.unsigned_abs())
        } else {
            until.wait
        };
        Ok(Some(Lock::new(
            self.store.engine.clone(),
            name,
            fence,
            ttl,
            requested_at,
            left,
        )))
    }

    /// Call this when the caller gets the lock, and so becomes responsible for releasing it.
    pub(super) fn disable_cleanup(&mut self) {
        self.needs_cleanup = false;
    }

    /// Waits until the next request may have another answer.
    pub(super) async fn pause(&mut self) -> Result<()> {
        if self.wakes.is_none() && self.try_listen().await {
            // The lock may have been released before the listening began.
            return Ok(());
        }

        let Some(Pause {
            ahead,
            longest,
            expiry,
        }) = self.plan_pause()
        else {
            return Ok(());
        };

        let timer = sleep(longest);
        let expired = until(&*self.store.engine, expiry);
        let woken = async {
            match &mut self.wakes {
                Some(wakes) => line_has_moved(wakes, ahead).await,
                None => std::future::pending().await,
            }
        };
        select_biased! {
            woken = pin!(woken.fuse()) => woken?,
            () = expired.fuse() => {}
            () = pin!(timer.fuse()) => {}
        }

        // Once the reservation is over, the next request overtakes the waiters ahead.
        if let Some(LockReply::Reserved { last_fence, ahead }) = self.last_reply
            && self.track_reservation(last_fence, ahead).is_zero()
        {
            self.request.overtakes_after = Some(last_fence);
        }
        Ok(())
    }

    /// Returns the pause that the last reply calls for, or `None` if the next request can follow at once.
    fn plan_pause(&mut self) -> Option<Pause> {
        match self.last_reply? {
            LockReply::Held { .. } => None,
            LockReply::HeldByOther { expiry, ahead } if expiry.wait.is_zero() => Some(Pause {
                ahead,
                longest: EXPIRY_PAUSE,
                expiry: None,
            }),
            LockReply::HeldByOther { expiry, ahead } => Some(Pause {
                ahead,
                longest: if ahead == 0 {
                    FIRST_POLL_INTERVAL
                } else {
                    POLL_INTERVAL
                },
                expiry: Some(expiry),
            }),
            LockReply::Reserved { last_fence, ahead } => Some(Pause {
                ahead,
                longest: self.track_reservation(last_fence, ahead),
                expiry: None,
            }),
        }
    }

    /// Returns whether listening has begun. Without it, the waiter polls.
    async fn try_listen(&mut self) -> bool {
        let listening = self.store.engine.listen(lock_channel(&self.request.name));
        self.wakes = within(FIRST_POLL_INTERVAL, listening).await.and_then(Result::ok);
        self.wakes.is_some()
    }

    /// Returns the time for which the lock stays reserved for those ahead. The first call with a new fence starts that
    /// time.
    fn track_reservation(&mut self, last_fence: i64, ahead: u32) -> Duration {
        let known = self.reservation.filter(|known| known.last_fence == last_fence);
        let since = known.map_or_else(Instant::now, |known| known.since);
        self.reservation = Some(Reservation { last_fence, since });
        reservation_time(ahead).saturating_sub(since.elapsed())
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        let in_flight = self.in_flight.take();
        let needs_cleanup = self.needs_cleanup || in_flight.is_some();
        let Some(runtime) = self.runtime.as_ref().filter(|_| needs_cleanup) else {
            return;
        };

        let abandoned = AbandonedWait {
            store: self.store.clone(),
            request: self.request.clone(),
            owner_kind: self.owner_kind,
            in_flight,
            last_reply: self.last_reply,
            is_in_doubt: self.is_in_doubt,
        };
        let under_way = self.store.cleanups.begin(&self.request.name);
        cleanup::spawn(runtime, abandoned.clean_up(under_way));
    }
}

/// What a dropped [`Waiter`] leaves to its cleanup.
struct AbandonedWait {
    store: Store,
    request: LockRequest,
    owner_kind: OwnerKind,
    in_flight: Option<BoxFuture<'static, Result<LockReply>>>,
    last_reply: Option<LockReply>,
    is_in_doubt: bool,
}

impl AbandonedWait {
    /// Leaves the line, and frees the lock if this waiter may have taken it. A new request for the lock can wait until
    /// `under_way` is dropped.
    async fn clean_up(mut self, under_way: Cleanup) {
        self.await_in_flight().await;

        let may_free_lock = self.owner_kind == OwnerKind::Unique;
        let may_hold = self.is_in_doubt || matches!(self.last_reply, Some(LockReply::Held { .. }));
        let store = &self.store;
        let request = &self.request;
        // With a `holder`, the cancellation also releases the lock. That is worth retries, because the lock would
        // otherwise stay taken until it expires.
        let holder = (may_hold && may_free_lock).then(|| request.owner.clone());
        let cancel = || {
            store
                .engine
                .cancel_lock_request(request.name.clone(), request.waiter, holder.clone())
        };
        if holder.is_some() {
            cleanup::retry(&request.name, request.ttl, cancel).await;
        } else {
            // If this fails, the others overtake the waiter.
            let _cancelled = cancel().await;
        }
        drop(under_way);

        // A request in doubt may still reach the store after the cancellation, and take the lock.
        if self.is_in_doubt && may_free_lock {
            cleanup::cancel_repeatedly(store, request).await;
        }
    }

    /// Waits briefly for the answer to the request that is under way. Without an answer, that request is in doubt.
    async fn await_in_flight(&mut self) {
        if let Some(in_flight) = self.in_flight.take() {
            let reply = within(CLEANUP_WAIT, in_flight).await;
            self.is_in_doubt |= reply.as_ref().is_none_or(has_unknown_outcome);
            self.last_reply = reply.and_then(Result::ok).or(self.last_reply);
        }
    }
}

fn has_unknown_outcome(reply: &Result<LockReply>) -> bool {
    reply
        .as_ref()
        .is_err_and(|error| error.outcome() == Outcome::Unknown)
}
