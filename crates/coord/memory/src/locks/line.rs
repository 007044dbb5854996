//! The lines in which the waiters for locks take turns (CL-05).
//!
//! [`LockRequest`] and its module describe the rules. A waiter's position in `LockRow::line` is its ticket.

use esker_coord_api::{
    Channel, LocalName, LockAttempt, LockReply, LockRequest, MAX_WAITERS_AHEAD, Name, WAITER_TTL_S,
    lock_channel,
};

use super::{Holder, LockRow, Locks};

#[derive(Clone)]
pub(super) struct Waiter {
    id: i64,
    /// When the waiter loses its place, unless it asks again.
    expires_at: i64,
    /// Set when a waiter has overtaken others. An absent waiter keeps its place, but blocks nobody until it asks
    /// again.
    is_absent: bool,
}

impl Waiter {
    fn is_present(&self, now: i64) -> bool {
        !self.is_absent && self.expires_at > now
    }
}

impl LockRow {
    fn live_holder(&self, now: i64) -> Option<&Holder> {
        self.holder.as_ref().filter(|holder| holder.expires_at > now)
    }

    /// Wakes the line, if a waiter is present.
    pub(super) fn wake_line(&self, name: &Name, now: i64, wakes: &mut Vec<Channel>) {
        if self.line.iter().any(|waiter| waiter.is_present(now)) {
            wakes.push(lock_channel(name));
        }
    }

    /// Appends a waiter or renews its place, and returns the number of present waiters ahead of it.
    fn join_line(&mut self, id: i64, now: i64) -> u32 {
        let present = Waiter {
            id,
            expires_at: now.saturating_add(WAITER_TTL_S),
            is_absent: false,
        };
        match self.line.iter_mut().find(|waiter| waiter.id == id) {
            Some(waiter) => *waiter = present,
            None => self.line.push(present),
        }
        self.line.retain(|waiter| waiter.expires_at > now);

        let earlier = self.line.iter().take_while(|waiter| waiter.id != id);
        let ahead = earlier.filter(|waiter| waiter.is_present(now)).count();
        u32::try_from(ahead).unwrap_or(u32::MAX).min(MAX_WAITERS_AHEAD)
    }
}

impl Locks {
    fn row(&mut self, name: &Name) -> &mut LockRow {
        self.0.entry(name.clone()).or_default()
    }

    /// Gives the waiter the lock if it is free, and the waiter is first or may overtake. Otherwise the waiter stays
    /// in the line.
    pub(super) fn request(&mut self, request: &LockRequest, now: i64, wakes: &mut Vec<Channel>) -> LockReply {
        let row = self.row(&request.name);
        let ahead = row.join_line(request.waiter, now);
        let is_free = row.live_holder(now).is_none();
        let last_fence = row.fence;
        // `has_turn` holds for the first waiter. It also holds for one that asks to overtake, if the fence shows that
        // nobody has taken the lock since that waiter saw it reserved.
        if is_free && !request.has_turn(ahead, last_fence) {
            return LockReply::Reserved { last_fence, ahead };
        }

        match self.take(&request.name, request.owner.clone(), request.ttl, now) {
            LockAttempt::HeldByOther(expiry) => LockReply::HeldByOther { expiry, ahead },
            LockAttempt::Held { fence, until } => {
                let row = self.row(&request.name);
                row.line.retain(|waiter| waiter.id != request.waiter);
                // The waiter has overtaken others. All are absent until they ask again, which the wake makes them do.
                if is_free && ahead > 0 {
                    row.wake_line(&request.name, now, wakes);
                    row.line.iter_mut().for_each(|waiter| waiter.is_absent = true);
                }
                LockReply::Held { fence, until }
            }
        }
    }

    /// Removes a waiter from the line, and releases the lock if `holder` has it.
    pub(super) fn cancel_request(
        &mut self,
        name: &Name,
        waiter: i64,
        holder: Option<&LocalName>,
        now: i64,
        wakes: &mut Vec<Channel>,
    ) {
        let row = self.row(name);
        let waiters = row.line.len();
        row.line.retain(|other| other.id != waiter);
        // The cancelled request may already have got the lock for `holder`.
        let released = row.holder.take_if(|held| Some(&held.owner) == holder);

        let has_changed = released.is_some() || row.line.len() < waiters;
        if has_changed && row.live_holder(now).is_none() {
            row.wake_line(name, now, wakes);
        }
    }
}
