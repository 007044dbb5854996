//! Locks and their fences. The last fence of each name is never forgotten.
//!
//! Waiters take turns in a line, which `line.rs` manages.

mod engine;
mod line;

use std::collections::BTreeMap;

use esker_coord_api::{Channel, LocalName, LockAttempt, Name, NextTime, channels, cut_lease};

/// The locks by name.
#[derive(Clone, Default)]
pub(crate) struct Locks(BTreeMap<Name, LockRow>);

#[derive(Clone, Default)]
struct LockRow {
    /// The last fence of this name.
    fence: i64,
    holder: Option<Holder>,
    /// The waiters, in the order of their arrival.
    line: Vec<line::Waiter>,
}

/// The owner of a lock, which may have expired.
#[derive(Clone)]
pub(crate) struct Holder {
    pub(crate) owner: LocalName,
    pub(crate) fence: i64,
    /// The first second in which another owner can take the lock.
    pub(crate) expires_at: i64,
    /// The seconds for which the lock was last taken or renewed.
    ttl: i64,
}

impl Locks {
    /// Takes the lock if it is free or has expired, ignoring the line. An owner that already holds it gets its
    /// current fence, and no extension.
    pub(crate) fn take(&mut self, name: &Name, owner: LocalName, ttl: i64, now: i64) -> LockAttempt {
        let row = self.0.entry(name.clone()).or_default();
        if let Some(holder) = row.holder.as_mut().filter(|holder| holder.expires_at > now) {
            // If the clock was set back, the lock must not last longer than its ttl (CX-14).
            holder.expires_at = cut_lease(holder.expires_at, holder.ttl, now).unwrap_or(holder.expires_at);

            let until = NextTime::new(holder.expires_at, now);
            return if holder.owner == owner {
                LockAttempt::Held {
                    fence: holder.fence,
                    until,
                }
            } else {
                LockAttempt::HeldByOther(until)
            };
        }

        row.fence += 1;
        let fence = row.fence;
        let expires_at = now.saturating_add(ttl);
        row.holder = Some(Holder {
            owner,
            fence,
            expires_at,
            ttl,
        });

        let until = NextTime::new(expires_at, now);
        LockAttempt::Held { fence, until }
    }

    /// Lets the lock expire in `ttl` seconds. Returns `false` if it is no longer held under this fence.
    pub(crate) fn renew(&mut self, name: &Name, fence: i64, ttl: i64, now: i64) -> bool {
        let Some(row) = self.0.get_mut(name) else {
            return false;
        };
        match &mut row.holder {
            Some(holder) if holder.fence == fence && holder.expires_at > now => {
                holder.expires_at = now.saturating_add(ttl);
                holder.ttl = ttl;
                true
            }
            _ => false,
        }
    }

    /// Frees the lock if it is held under this fence, and returns whether it was. It adds the channels of the lock's
    /// waiters to `wakes`, the list of channels that the caller notifies afterwards.
    pub(crate) fn release(&mut self, name: &Name, fence: i64, now: i64, wakes: &mut Vec<Channel>) -> bool {
        let held = self.is_held(name, fence, now);
        if held && let Some(row) = self.0.get_mut(name) {
            row.holder = None;
            wakes.extend(channels::released(name));
            row.wake_line(name, now, wakes);
        }
        held
    }

    /// Returns `true` if the lock is still held under this fence.
    pub(crate) fn is_held(&self, name: &Name, fence: i64, now: i64) -> bool {
        self.held(now)
            .any(|(held, holder)| held == name && holder.fence == fence)
    }

    /// The locks that are held now.
    pub(crate) fn held(&self, now: i64) -> impl Iterator<Item = (&Name, &Holder)> {
        let holders = self
            .0
            .iter()
            .filter_map(|(name, row)| Some((name, row.holder.as_ref()?)));
        holders.filter(move |(_, holder)| holder.expires_at > now)
    }
}
