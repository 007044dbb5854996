//! One budget for all the memory that connections hold.
//!
//! Everything that a client can make the process keep has a [`Charge`]: incomplete messages, filters, waiting
//! events and frames. A charge counts for the [`Account`] of its connection, and all accounts for one
//! [`Budget`]. When the budget is exceeded, the connections that hold the most are closed.

use std::sync::{
    Arc, Mutex, MutexGuard, PoisonError, Weak,
    atomic::{AtomicBool, AtomicUsize, Ordering},
};

use bytes::Bytes;
use tokio::sync::Notify;

/// The memory that all connections may hold together.
#[derive(Debug)]
pub struct Budget {
    limit: usize,
    used: AtomicUsize,
    /// Notified when more is used than the limit.
    exceeded: Notify,
    /// All accounts, and some that have ended.
    accounts: Mutex<Vec<Weak<Account>>>,
}

impl Budget {
    /// A budget of `limit` bytes.
    pub fn new(limit: usize) -> Arc<Self> {
        Arc::new(Self {
            limit,
            used: AtomicUsize::new(0),
            exceeded: Notify::new(),
            accounts: Mutex::default(),
        })
    }

    /// Opens the account of a connection.
    pub fn open(self: &Arc<Self>) -> Arc<Account> {
        let account = Arc::new(Account {
            budget: Arc::clone(self),
            held: AtomicUsize::new(0),
            is_revoked: AtomicBool::new(false),
            revoked: Notify::new(),
        });

        // Ended accounts are pruned only when the list is full, which keeps the amortised cost constant.
        let mut accounts = self.lock();
        if accounts.len() == accounts.capacity() {
            accounts.retain(|account| account.strong_count() > 0);
            let living = accounts.len();
            accounts.reserve(living.max(16));
        }
        accounts.push(Arc::downgrade(&account));
        account
    }

    /// The bytes that all connections hold.
    pub fn used(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }

    /// Returns when more is used than the limit.
    pub async fn exceeded(&self) {
        while self.used() <= self.limit {
            self.exceeded.notified().await;
        }
    }

    /// Revokes the accounts that hold the most, until the others hold at most seven eighths of the limit. The
    /// margin keeps the next allocation from exceeding the budget again.
    pub fn revoke_largest(&self) {
        let accounts: Vec<_> = self.lock().iter().filter_map(Weak::upgrade).collect();
        let (revoked, mut others): (Vec<_>, Vec<_>) = accounts
            .into_iter()
            .map(|account| (account.held(), account))
            .partition(|(_, account)| account.is_revoked());

        // Accounts that are already revoked will free their memory soon, so no other has to end for it.
        let leaving: usize = revoked.iter().map(|(held, _)| held).sum();
        let mut used = self.used().saturating_sub(leaving);
        if used <= self.limit {
            return;
        }

        others.sort_unstable_by_key(|(held, _)| std::cmp::Reverse(*held));
        for (held, account) in others {
            if used <= self.limit - self.limit / 8 {
                break;
            }
            account.revoke();
            used = used.saturating_sub(held);
        }
    }

    /// Wraps a body so that it counts once in the budget, until its last clone is dropped.
    pub(crate) fn share(self: &Arc<Self>, body: Bytes) -> Bytes {
        let bytes = body.len();
        self.add(bytes);
        let budget = Arc::clone(self);
        Bytes::from_owner(ChargedBody {
            body,
            _guard: SharedCharge { budget, bytes },
        })
    }

    fn add(&self, bytes: usize) {
        let before = self.used.fetch_add(bytes, Ordering::Relaxed);
        if before.saturating_add(bytes) > self.limit {
            self.exceeded.notify_one();
        }
    }

    fn remove(&self, bytes: usize) {
        self.used.fetch_sub(bytes, Ordering::Relaxed);
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Weak<Account>>> {
        self.accounts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The memory that one connection holds.
#[derive(Debug)]
pub struct Account {
    budget: Arc<Budget>,
    /// Everything that the connection keeps alive, also what others keep too.
    held: AtomicUsize,
    is_revoked: AtomicBool,
    revoked: Notify,
}

impl Account {
    /// The bytes that the connection keeps alive.
    pub fn held(&self) -> usize {
        self.held.load(Ordering::Relaxed)
    }

    /// A copy of some bytes. It is charged for as long as anybody keeps it.
    pub fn copy(self: &Arc<Self>, bytes: &[u8]) -> Bytes {
        let mut charge = Charge::new(self);
        charge.set(bytes.len());
        Bytes::from_owner(ChargedBody {
            body: Bytes::copy_from_slice(bytes),
            _guard: charge,
        })
    }

    /// Returns when the connection has to end, because it holds the most while the budget is exceeded.
    pub async fn revoked(&self) {
        loop {
            let revoked = self.revoked.notified();
            if self.is_revoked() {
                return;
            }
            revoked.await;
        }
    }

    fn is_revoked(&self) -> bool {
        self.is_revoked.load(Ordering::Acquire)
    }

    fn revoke(&self) {
        self.is_revoked.store(true, Ordering::Release);
        self.revoked.notify_waiters();
    }
}

/// Memory that counts for an account until this is dropped.
pub struct Charge {
    account: Arc<Account>,
    /// The bytes that only this connection keeps. They count for the account and for the budget.
    own: usize,
    /// The bytes of event bodies that several connections keep. They count for each account, but the budget counts
    /// them once, through `Budget::share`.
    shared: usize,
}

impl Charge {
    /// A charge of zero bytes.
    pub fn new(account: &Arc<Account>) -> Self {
        Self {
            account: Arc::clone(account),
            own: 0,
            shared: 0,
        }
    }

    /// The account that is charged.
    pub fn account(&self) -> &Arc<Account> {
        &self.account
    }

    /// The number of bytes that are charged.
    pub fn bytes(&self) -> usize {
        self.own + self.shared
    }

    /// Sets the number of bytes that are charged.
    pub fn set(&mut self, bytes: usize) {
        self.set_with_shared(bytes, 0);
    }

    /// Like `set`, but `shared` bytes count only for the account: [`Budget::share`] has charged the budget.
    pub(crate) fn set_with_shared(&mut self, own: usize, shared: usize) {
        let Account { budget, held, .. } = &*self.account;

        let before = self.own + self.shared;
        let now = own + shared;
        if now > before {
            held.fetch_add(now - before, Ordering::Relaxed);
        } else if now < before {
            held.fetch_sub(before - now, Ordering::Relaxed);
        }

        if own > self.own {
            budget.add(own - self.own);
        } else if own < self.own {
            budget.remove(self.own - own);
        }

        self.own = own;
        self.shared = shared;
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.set(0);
    }
}

/// The owner of a body. Its guard releases the memory when the last user drops the body.
struct ChargedBody<G> {
    body: Bytes,
    _guard: G,
}

impl<G> AsRef<[u8]> for ChargedBody<G> {
    fn as_ref(&self) -> &[u8] {
        &self.body
    }
}

/// The guard of a body that several connections may keep.
struct SharedCharge {
    budget: Arc<Budget>,
    bytes: usize,
}

impl Drop for SharedCharge {
    fn drop(&mut self) {
        self.budget.remove(self.bytes);
    }
}

#[cfg(test)]
mod tests {
    use std::{
        pin::pin,
        sync::Arc,
        task::{Context, Waker},
    };

    use bytes::Bytes;

    use super::{Account, Budget, Charge};

    fn is_ready(future: impl Future) -> bool {
        pin!(future)
            .poll(&mut Context::from_waker(Waker::noop()))
            .is_ready()
    }

    /// Connections that hold so many bytes.
    fn connections<const N: usize>(budget: &Arc<Budget>, held: [usize; N]) -> [Charge; N] {
        held.map(|bytes| {
            let mut charge = Charge::new(&budget.open());
            charge.set(bytes);
            charge
        })
    }

    fn revoked(charges: &[Charge]) -> Vec<bool> {
        charges
            .iter()
            .map(|charge| is_ready(Account::revoked(charge.account())))
            .collect()
    }

    #[test]
    fn live_17_charges_count_for_their_account_and_the_budget_until_they_are_dropped() {
        let budget = Budget::new(100);
        let [mut first, second] = connections(&budget, [10, 20]);
        let mut other = Charge::new(first.account());
        other.set(5);
        assert_eq!((first.account().held(), budget.used()), (15, 35));
        first.set(3);
        assert_eq!((first.account().held(), first.bytes(), budget.used()), (8, 3, 28));
        drop((first, second));
        assert_eq!((other.account().held(), budget.used()), (5, 5));
        drop(other);
        assert_eq!(budget.used(), 0);
    }

    #[test]
    fn live_17_the_largest_holders_have_to_end_when_the_budget_is_exceeded() {
        let budget = Budget::new(800);
        let mut charges = connections(&budget, [100, 300, 50, 200, 150]);
        budget.revoke_largest();
        assert!(!is_ready(budget.exceeded()));
        assert_eq!(revoked(&charges), [false; 5], "800 are allowed");
        charges[2].set(51);
        assert!(is_ready(budget.exceeded()));
        budget.revoke_largest();
        assert_eq!(revoked(&charges), [false, true, false, false, false]);
        // No other has to end while the first is on its way.
        budget.revoke_largest();
        assert_eq!(revoked(&charges), [false, true, false, false, false]);
        // The rest may hold 700, so that some free space is left.
        charges[0].set(450);
        budget.revoke_largest();
        assert_eq!(revoked(&charges), [true, true, false, false, false]);
        drop(charges);
        assert!(!is_ready(budget.exceeded()));
    }

    #[test]
    fn live_17_a_shared_body_counts_once_in_the_budget_and_for_each_that_keeps_it() {
        let budget = Budget::new(1000);
        let body = budget.share(Bytes::from(vec![b'x'; 100]));
        let mut charges = connections(&budget, [1, 2]);
        for (charge, body) in charges.iter_mut().zip([body.clone(), body.clone()]) {
            charge.set_with_shared(charge.bytes(), body.len());
        }
        assert_eq!(budget.used(), 103);
        assert_eq!(
            charges.each_ref().map(|charge| charge.account().held()),
            [101, 102]
        );
        drop(charges);
        assert_eq!(budget.used(), 100);
        drop(body);
        assert_eq!(budget.used(), 0);
    }

    #[test]
    fn live_17_a_copy_is_charged_until_its_last_user_drops_it() {
        let budget = Budget::new(1000);
        let account = budget.open();
        let copy = account.copy(b"twelve bytes");
        let slice = copy.slice(7..);
        drop(copy);
        assert_eq!(
            (&slice[..], account.held(), budget.used()),
            (&b"bytes"[..], 12, 12)
        );
        drop(slice);
        assert_eq!((account.held(), budget.used()), (0, 0));
    }

    #[test]
    fn live_17_ended_accounts_are_forgotten() {
        let budget = Budget::new(1000);
        let kept: Vec<_> = (0..10).map(|_| budget.open()).collect();
        for _ in 0..1000 {
            budget.open();
        }
        assert!(budget.lock().len() <= 64, "{}", budget.lock().len());
        drop(kept);
    }
}
