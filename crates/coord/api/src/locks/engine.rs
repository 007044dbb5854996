//! The calls of an engine for locks: the line in which waiters take turns (CL-05).
//!
//! The line only decides who may try. The lock itself is taken as by [`try_lock`](crate::LockEngine::try_lock), so a wrong
//! line can delay a waiter, but cannot give a lock two holders.
//!
//! Each waiter has a ticket, one higher than the highest in its line. It is *present* until its entry expires or it
//! is marked as absent. Its next request makes it present again, with the same ticket.
//!
//! A free lock is *reserved* for the present waiters with earlier tickets. If they do not take it in time, a later waiter
//! *overtakes* them. An unchanged fence shows that nobody has taken the lock meanwhile.

use esker_db_api::{Channel, RESERVED};

use crate::{BoxFuture, LocalName, Name, NextTime, Result};

/// The seconds after which a waiter's entry expires. A request extends it once half of them have passed.
pub const WAITER_TTL_S: i64 = 60;

/// The most waiters that a request counts ahead of its own.
pub const MAX_WAITERS_AHEAD: u32 = 100;

/// The most expired entries, of any lock, that a request deletes when it writes its own (CL-11).
pub const MAX_PRUNED_WAITERS: u32 = 16;

/// The channel that wakes the waiters of a lock.
pub fn lock_channel(lock: &Name) -> Channel {
    Channel::new(format!("{RESERVED}lock:{lock}"))
}

/// A waiter's request for a lock.
#[derive(Debug, Clone)]
pub struct LockRequest {
    /// The lock.
    pub name: Name,
    /// The name under which the waiter will hold the lock.
    pub owner: LocalName,
    /// The seconds after which the lock expires unless it is renewed.
    pub ttl: i64,
    /// A random number that identifies the waiter in the line.
    pub waiter: i64,
    /// `true` until the waiter has had a reply. Such a request must take the lock or join the line, so an engine does
    /// not try to answer it with a read.
    pub is_first: bool,
    /// Set once the waiter has seen the lock reserved for others for too long, to the lock's fence at that time
    /// (CL-06). The waiter may overtake as long as the fence is still the same.
    pub overtakes_after: Option<i64>,
}

impl LockRequest {
    /// Returns `true` if the waiter may take a free lock. `ahead` counts the present waiters with earlier tickets, and
    /// `last_fence` is the fence of the lock's last holder.
    pub fn has_turn(&self, ahead: u32, last_fence: i64) -> bool {
        ahead == 0 || self.overtakes_after == Some(last_fence)
    }
}

/// The answer to a [`LockRequest`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LockReply {
    /// The owner holds the lock, and the waiter has left the line.
    Held {
        /// The lock's fence.
        fence: i64,
        /// When the lock expires.
        until: NextTime,
    },
    /// Another owner holds the lock.
    HeldByOther {
        /// When the lock expires unless it is renewed.
        expiry: NextTime,
        /// The present waiters with earlier tickets.
        ahead: u32,
    },
    /// The lock is free, but it is another waiter's turn.
    Reserved {
        /// The fence of the last holder.
        last_fence: i64,
        /// The present waiters with earlier tickets.
        ahead: u32,
    },
}

/// The answer for a waiter that has nobody ahead.
impl From<LockAttempt> for LockReply {
    fn from(attempt: LockAttempt) -> Self {
        match attempt {
            LockAttempt::Held { fence, until } => Self::Held { fence, until },
            LockAttempt::HeldByOther(expiry) => Self::HeldByOther { expiry, ahead: 0 },
        }
    }
}

/// The part of an [`Engine`](crate::Engine) for locks.
///
/// Every release wakes the [`lock_channel`] if a waiter is present.
pub trait LockEngine: Send + Sync {
    /// Acquires a free lock, with a fence greater than every earlier fence for this name. If this owner already
    /// holds the lock, nothing changes (CL-01 to CL-03).
    fn try_lock(&self, name: Name, owner: LocalName, ttl: i64) -> BoxFuture<'_, Result<LockAttempt>>;

    /// Gives a lock a full new ttl, if it is still held under this fence (CL-01).
    fn renew_lock(&self, name: Name, fence: i64, ttl: i64) -> BoxFuture<'_, Result<bool>>;

    /// Releases a lock, if it is still held under this fence (CL-01). The store remembers the fence.
    ///
    /// The release of the scheduler's lock wakes a [channel](crate::wakes::channels::released).
    fn release_lock(&self, name: Name, fence: i64) -> BoxFuture<'_, Result<bool>>;

    /// Takes a free lock if the waiter [has its turn](LockRequest::has_turn), and otherwise keeps the waiter in the line.
    ///
    /// A waiter that overtakes others marks the whole line as absent, and wakes it. So any number of frozen waiters
    /// cause one delay.
    fn request_lock(&self, request: LockRequest) -> BoxFuture<'_, Result<LockReply>>;

    /// Removes a waiter from the line, and releases the lock if `holder` has it. Wakes the line if the lock is free.
    fn cancel_lock_request(
        &self,
        name: Name,
        waiter: i64,
        holder: Option<LocalName>,
    ) -> BoxFuture<'_, Result<()>>;

    /// Like [`release_lock`](Self::release_lock), but a power cut may undo it (CL-10).
    fn release_lock_unflushed(&self, name: Name, fence: i64) -> BoxFuture<'_, Result<bool>>;
}

/// The result of an attempt to take a lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LockAttempt {
    /// The owner holds the lock.
    Held {
        /// The lock's fence.
        fence: i64,
        /// When the lock expires. If the same owner already held the lock, its ttl is not reset (CL-02).
        until: NextTime,
    },
    /// Another owner holds the lock, which expires at this time unless it is renewed.
    HeldByOther(NextTime),
}
