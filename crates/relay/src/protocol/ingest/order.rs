//! Makes numbered items pass one point in order: all chunks, or the delayed events of one connection.
//!
//! An item *enters* with its number, waits in `reach` until no smaller number is left, does its work, and then
//! *passes*. Numbers may have gaps.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tokio::sync::oneshot;

/// The items that have entered and not passed, by number, each with the means to wake its task.
#[derive(Default)]
pub(super) struct Order(Mutex<BTreeMap<u64, Option<oneshot::Sender<()>>>>);

impl Order {
    /// Returns `true` while an earlier item has not passed.
    pub(super) fn is_behind(&self, number: u64) -> bool {
        self.0
            .lock()
            .first_key_value()
            .is_some_and(|(first, _)| *first < number)
    }

    /// Makes later items wait until this one [passes](Self::pass).
    pub(super) fn enter(&self, number: u64) {
        self.0.lock().insert(number, None);
    }

    /// Returns when all earlier items have passed. This item must have entered.
    pub(super) async fn reach(&self, number: u64) {
        let first = {
            let mut waiting = self.0.lock();
            if waiting
                .first_key_value()
                .is_none_or(|(first, _)| *first >= number)
            {
                return;
            }
            let (sender, receiver) = oneshot::channel();
            waiting.insert(number, Some(sender));
            receiver
        };

        // `pass` wakes this task when its item has become the first.
        let _ = first.await;
    }

    /// Removes an item, and wakes the first of the rest. Passing twice is harmless.
    pub(super) fn pass(&self, number: u64) {
        let mut waiting = self.0.lock();
        waiting.remove(&number);
        if let Some(mut first) = waiting.first_entry()
            && let Some(sender) = first.get_mut().take()
        {
            // Sending fails only if the waiting task has ended.
            let _ = sender.send(());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{
        pin::pin,
        task::{Context, Waker},
    };

    use super::Order;

    #[test]
    fn relay_02_events_that_wait_go_on_in_the_order_in_which_they_came() {
        let order = Order::default();
        assert!(!order.is_behind(7));
        for number in [1, 3, 2] {
            order.enter(number);
        }
        assert!(order.is_behind(2) && !order.is_behind(1) && !order.is_behind(0));
        let cx = &mut Context::from_waker(Waker::noop());
        let (mut first, mut second, mut third) =
            (pin!(order.reach(1)), pin!(order.reach(2)), pin!(order.reach(3)));
        assert!(third.as_mut().poll(cx).is_pending());
        assert!(second.as_mut().poll(cx).is_pending());
        assert!(first.as_mut().poll(cx).is_ready());
        // One that is refused leaves from the middle.
        order.pass(2);
        assert!(third.as_mut().poll(cx).is_pending());
        order.pass(1);
        assert!(third.as_mut().poll(cx).is_ready());
        order.pass(3);
        assert!(!order.is_behind(u64::MAX));
    }
}
