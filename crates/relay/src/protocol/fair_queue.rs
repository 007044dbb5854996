//! A queue that serves many clients fairly, however much each of them has in it.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

/// A queue that first serves the client that has used it least (start-time fair queueing).
///
/// Each item has a start time on a virtual clock: that of its client's previous item, plus that item's cost.
/// The earliest item is served first, so a client with one item waits for only one item of each other client.
/// No item starts before the one that was served last, so an idle client saves up no credit.
#[derive(Debug)]
pub(crate) struct FairQueue<T> {
    /// The items by start time, and then by arrival.
    items: BTreeMap<(u64, u64), T>,
    /// The virtual clock: the start time of the item that was served last.
    now: u64,
    /// The number of items that were ever added. It breaks ties between equal start times.
    arrivals: u64,
}

/// The use that one client has made of a queue.
#[derive(Debug, Default)]
pub(crate) struct Share {
    /// The earliest start time of the client's next item.
    next: AtomicU64,
}

impl Share {
    /// Adds the cost of work that has been done.
    pub(crate) fn charge(&self, cost: u64) {
        self.next.fetch_add(cost, Relaxed);
    }

    /// The earliest start time of the client's next item.
    #[cfg(test)]
    pub(crate) fn used(&self) -> u64 {
        self.next.load(Relaxed)
    }
}

impl<T> Default for FairQueue<T> {
    fn default() -> Self {
        Self {
            items: BTreeMap::new(),
            now: 0,
            arrivals: 0,
        }
    }
}

impl<T> FairQueue<T> {
    /// Adds an item of the client with this share. Its items keep their order.
    pub(crate) fn push(&mut self, share: &Share, cost: u64, item: T) {
        let start = share.next.load(Relaxed).max(self.now);
        share.next.store(start.saturating_add(cost), Relaxed);
        self.items.insert((start, self.arrivals), item);
        self.arrivals += 1;
    }

    /// Takes the next item.
    pub(crate) fn pop(&mut self) -> Option<T> {
        let ((start, _), item) = self.items.pop_first()?;
        self.now = start;
        Some(item)
    }

    pub(crate) fn len(&self) -> usize {
        self.items.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.items.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::{FairQueue, Share};

    fn rest(queue: &mut FairQueue<&'static str>) -> Vec<&'static str> {
        std::iter::from_fn(|| queue.pop()).collect()
    }

    #[test]
    fn relay_20_clients_alternate_however_much_each_has_in_the_queue() {
        let mut queue = FairQueue::default();
        let clients = [Share::default(), Share::default(), Share::default()];
        for item in ["a1", "a2", "a3", "a4"] {
            queue.push(&clients[0], 1, item);
        }
        for item in ["b1", "b2"] {
            queue.push(&clients[1], 1, item);
        }
        queue.push(&clients[2], 1, "c1");
        assert_eq!(rest(&mut queue), ["a1", "b1", "c1", "a2", "b2", "a3", "a4"]);
    }

    #[test]
    fn relay_20_an_item_that_costs_more_delays_its_client_longer() {
        let mut queue = FairQueue::default();
        let clients = [Share::default(), Share::default()];
        for item in ["long 1", "long 2", "long 3"] {
            queue.push(&clients[0], 3, item);
        }
        for item in ["1", "2", "3", "4", "5"] {
            queue.push(&clients[1], 1, item);
        }
        let order = ["long 1", "1", "2", "3", "long 2", "4", "5", "long 3"];
        assert_eq!(rest(&mut queue), order);
    }

    #[test]
    fn relay_20_a_cost_that_is_known_later_counts_for_the_next_item() {
        let mut queue = FairQueue::default();
        let clients = [Share::default(), Share::default()];
        queue.push(&clients[0], 0, "first");
        assert_eq!(queue.pop(), Some("first"));
        clients[0].charge(10);
        queue.push(&clients[0], 0, "second");
        queue.push(&clients[1], 0, "of another client");
        assert_eq!(rest(&mut queue), ["of another client", "second"]);
    }

    #[test]
    fn relay_20_an_idle_client_saves_up_no_credit() {
        let mut queue = FairQueue::default();
        let clients = [Share::default(), Share::default()];
        for _ in 0..100 {
            queue.push(&clients[0], 1, "busy");
            queue.pop();
        }
        for item in ["busy 1", "busy 2"] {
            queue.push(&clients[0], 1, item);
        }
        for item in ["idle 1", "idle 2", "idle 3", "idle 4"] {
            queue.push(&clients[1], 1, item);
        }
        let order = ["idle 1", "busy 1", "idle 2", "busy 2", "idle 3", "idle 4"];
        assert_eq!(rest(&mut queue), order);
    }
}
