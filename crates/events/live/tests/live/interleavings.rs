//! Stored and live events in each interleaving (LIVE-10): the tests try every order in which the query, the writer
//! and the dispatcher can take their steps, then run the same races with threads.

use std::{
    collections::{BTreeSet, VecDeque},
    sync::{Arc, LazyLock},
    thread,
};

use esker_live::{Dispatcher, Options, Outbound, Registration, Sink, Subscription};
use esker_nostr::Event;
use esker_testing::thorough::scaled;

use crate::support::{Store, all, brake, eose, event, kind_event, kinds, message, outbound, sent};

/// The steps of a query, in order.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Query {
    Register,
    Snapshot,
    FirstPage,
    SecondPage,
    Done,
}

const QUERY: [Query; 5] = [
    Query::Register,
    Query::Snapshot,
    Query::FirstPage,
    Query::SecondPage,
    Query::Done,
];

/// The events of all interleavings. The second is ephemeral.
static EVENTS: LazyLock<[Arc<Event>; 3]> = LazyLock::new(|| [event(1), kind_event(20_001, 2), event(3)]);
const OFFSETS: [Option<i64>; 3] = [Some(1), None, Some(2)];

/// One `REQ` while it is being served.
struct Req {
    subscription: Arc<Subscription>,
    steps: usize,
    registered: bool,
    snapshot: usize,
}

/// The state in the middle of an interleaving. Commits and registrations share the dispatcher's queue.
struct World {
    events: usize,
    closed: bool,
    outbound: Arc<Outbound>,
    reqs: Vec<Req>,
    // The limit of each query.
    limit: usize,
    // The last offset that was dispatched.
    past: Option<i64>,
    committed: usize,
    queued: usize,
    queue: VecDeque<Queued>,
    // For each event, the subscriptions that were registered when it was queued. It must reach all of them.
    due: Vec<Vec<usize>>,
}

#[derive(Clone, Copy)]
enum Queued {
    Register(usize),
    Event(usize),
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Query(usize),
    Commit,
    Enqueue,
    Dispatch,
}

impl World {
    fn new(events: usize) -> Self {
        Self {
            events,
            closed: false,
            outbound: outbound(),
            reqs: Vec::new(),
            limit: usize::MAX,
            past: None,
            committed: 0,
            queued: 0,
            queue: VecDeque::new(),
            due: Vec::new(),
        }
    }

    fn open(&mut self) {
        let subscription = Arc::new(Subscription::new("s", Arc::clone(&self.outbound)));
        self.reqs.push(Req {
            subscription,
            steps: 0,
            registered: false,
            snapshot: 0,
        });
    }

    fn possible(&self) -> Vec<Step> {
        let mut steps = Vec::new();
        for (index, req) in self.reqs.iter().enumerate() {
            if req.steps < QUERY.len() && !self.closed && !req.subscription.is_cancelled() {
                steps.push(Step::Query(index));
            }
        }
        if self.committed < self.events {
            steps.push(Step::Commit);
        }
        if self.queued < self.committed {
            steps.push(Step::Enqueue);
        }
        if !self.queue.is_empty() {
            steps.push(Step::Dispatch);
        }
        steps
    }

    fn take(&mut self, step: Step) {
        match step {
            Step::Query(index) => self.query(index),
            Step::Commit => self.committed += 1,
            Step::Enqueue => {
                self.queue.push_back(Queued::Event(self.queued));
                let registered = |index: &usize| self.reqs[*index].steps > 0;
                self.due.push((0..self.reqs.len()).filter(registered).collect());
                self.queued += 1;
            }
            Step::Dispatch => match self.queue.pop_front().unwrap() {
                Queued::Register(index) => {
                    self.reqs[index].registered = true;
                    self.reqs[index].subscription.on_registered(self.past);
                }
                Queued::Event(n) => {
                    for req in self.reqs.iter().filter(|req| req.registered) {
                        req.subscription.deliver(OFFSETS[n], EVENTS[n].json());
                    }
                    self.past = OFFSETS[n].or(self.past);
                }
            },
        }
    }

    fn query(&mut self, index: usize) {
        let committed = self.committed;
        let req = &mut self.reqs[index];
        // The newest event comes first, on a page of its own; the second page has the rest. The ephemeral one is
        // not stored.
        let stored: Vec<_> = (0..req.snapshot)
            .rev()
            .filter_map(|n| Some((OFFSETS[n]?, EVENTS[n].json().clone())))
            .take(self.limit)
            .collect();
        let first = stored.len().min(1);
        match QUERY[req.steps] {
            Query::Register => self.queue.push_back(Queued::Register(index)),
            Query::Snapshot => req.snapshot = committed,
            Query::FirstPage => assert!(req.subscription.stored(stored[..first].to_vec())),
            Query::SecondPage => assert!(req.subscription.stored(stored[first..].to_vec())),
            Query::Done => assert!(req.subscription.stored_done(None)),
        }
        self.reqs[index].steps += 1;
    }

    /// The messages that a `REQ` must have got: the newest stored events, `EOSE`, then in commit order each event
    /// that was dispatched while it was registered and was not among the stored ones.
    fn wanted(&self, index: usize) -> Vec<String> {
        let snapshot = self.reqs[index].snapshot;
        let text = |n: usize| message("s", &EVENTS[n]);
        let stored: Vec<_> = (0..snapshot)
            .rev()
            .filter(|n| OFFSETS[*n].is_some())
            .take(self.limit)
            .collect();
        let live = (0..self.events)
            .filter(|n| !stored.contains(n) && self.due[*n].contains(&index))
            .map(text);
        let stored = stored.iter().map(|n| text(*n));
        stored.chain([eose("s")]).chain(live).collect()
    }
}

/// Tries every order of the steps, and calls `check` at the end of each. `at` is called before each step and may
/// add one.
fn explore(events: usize, at: &dyn Fn(&mut World, usize), check: &dyn Fn(&World)) -> usize {
    let mut interleavings = 0;
    // For each step, the choice that was taken and the number of choices.
    let mut choices: Vec<(usize, usize)> = Vec::new();
    loop {
        let mut world = World::new(events);
        world.open();
        let mut taken = 0;
        loop {
            at(&mut world, taken);
            let possible = world.possible();
            if possible.is_empty() {
                break;
            }
            if choices.len() == taken {
                choices.push((0, possible.len()));
            }
            world.take(possible[choices[taken].0]);
            taken += 1;
        }
        check(&world);
        interleavings += 1;
        while choices.last().is_some_and(|(choice, of)| choice + 1 == *of) {
            choices.pop();
        }
        match choices.last_mut() {
            Some((choice, _)) => *choice += 1,
            None => return interleavings,
        }
    }
}

#[test]
#[ignore = "slow"]
fn live_10_each_event_once_in_every_interleaving() {
    let seen = std::cell::RefCell::new(BTreeSet::new());
    let interleavings = explore(3, &|_, _| {}, &|world| {
        let (frames, closing) = sent(&world.outbound);
        assert_eq!(frames, world.wanted(0));
        assert_eq!(closing, None);
        seen.borrow_mut().insert(frames);
    });
    assert!(interleavings > 100_000, "{interleavings}");
    // Each case has occurred: no stored event, one, or all, and the ephemeral one before or after the registration.
    assert_eq!(seen.into_inner().len(), 5);
}

#[test]
fn live_10_a_limit_cuts_stored_events_and_never_live_ones() {
    for limit in [0, 1] {
        let at = |world: &mut World, _: usize| world.limit = limit;
        explore(scaled(2, 3), &at, &|world| {
            assert_eq!(sent(&world.outbound).0, world.wanted(0));
        });
    }
}

#[test]
fn live_10_nothing_is_sent_after_a_close_in_mid_query() {
    // The number of steps before the CLOSE.
    for close in 0..12 {
        let at = |world: &mut World, taken: usize| {
            if taken == close {
                world.reqs[0].subscription.cancel();
                world.closed = true;
                sent(&world.outbound);
            }
        };
        let closed = std::cell::Cell::new(0);
        explore(2, &at, &|world| {
            if world.closed {
                closed.set(closed.get() + 1);
                let subscription = &world.reqs[0].subscription;
                assert!(!subscription.stored([(1, EVENTS[0].json().clone())]));
                assert!(!subscription.stored_done(None));
                assert_eq!(sent(&world.outbound).0, Vec::<String>::new());
            }
        });
        assert!(closed.get() > 1);
    }
}

#[test]
fn live_10_the_same_id_in_mid_query_serves_the_new_one_alone_and_whole() {
    // The number of steps before the second REQ, and the number of events.
    for (replaced, events) in (0..8).map(|steps| (steps, 1)).chain(scaled(None, Some((4, 2)))) {
        let at = |world: &mut World, taken: usize| {
            if taken == replaced {
                world.reqs[0].subscription.cancel();
                sent(&world.outbound);
                world.open();
            }
        };
        let interleavings = explore(events, &at, &|world| {
            if world.reqs.len() == 2 {
                assert_eq!(sent(&world.outbound).0, world.wanted(1));
            }
        });
        assert!(interleavings > 100);
    }
}

#[test]
fn live_10_without_a_query_all_events_since_the_registration_are_live() {
    let outbound = outbound();
    let subscription = Subscription::new("s", Arc::clone(&outbound));
    subscription.deliver(Some(7), event(1).json());
    assert!(subscription.stored_done(None));
    assert_eq!(sent(&outbound).0, [eose("s"), message("s", &event(1))]);
}

#[test]
fn live_10_an_id_is_written_as_json() {
    let outbound = outbound();
    let subscription = Subscription::new("a\"b\\", Arc::clone(&outbound));
    subscription.stored([(1, EVENTS[0].json().clone())]);
    subscription.stored_done(None);
    assert_eq!(subscription.id(), "a\"b\\");
    assert_eq!(
        sent(&outbound).0,
        [message(r#"a\"b\\"#, &EVENTS[0]), eose(r#"a\"b\\"#)]
    );
}

#[test]
fn live_10_an_event_of_the_snapshot_that_is_dispatched_after_eose_is_not_sent_again() {
    let dispatcher = Dispatcher::start(&Options::default()).unwrap();
    let store = Store::new(dispatcher.observer());
    let (brake, pedal) = brake();
    let _brake = dispatcher.register(kinds(&[7]), brake);
    store.commit(&kind_event(7, 0));
    pedal.arrived.recv().unwrap();
    // The dispatcher is blocked. Both events are committed before the query's snapshot, and dispatched after EOSE.
    let outbound = outbound();
    let subscription = Arc::new(Subscription::new("s", Arc::clone(&outbound)));
    let _registration = dispatcher.register(kinds(&[1]), Arc::clone(&subscription) as Arc<dyn Sink>);
    store.commit(&EVENTS[0]);
    store.commit(&EVENTS[2]);
    let stored = store.snapshot();
    assert!(subscription.stored(stored[1..].to_vec()));
    assert!(subscription.stored_done(None));
    let third = event(4);
    store.commit(&third);
    pedal.go_on.send(()).unwrap();
    dispatcher.flush();
    let text = |event: &Event| message("s", event);
    assert_eq!(
        sent(&outbound).0,
        [text(&EVENTS[0]), text(&EVENTS[2]), eose("s"), text(&third)]
    );
    assert_eq!(dispatcher.counters().deliveries.get(), 4);
}

#[test]
fn live_10_an_event_that_is_dispatched_late_reaches_the_replaced_subscription() {
    for first_is_live in [true, false] {
        let dispatcher = Dispatcher::start(&Options::default()).unwrap();
        let store = Store::new(dispatcher.observer());
        let (brake, pedal) = brake();
        let _brake = dispatcher.register(kinds(&[7]), brake);
        let outbound = outbound();
        let first = Arc::new(Subscription::new("s", Arc::clone(&outbound)));
        let registration = dispatcher.register(kinds(&[1]), Arc::clone(&first) as Arc<dyn Sink>);
        if first_is_live {
            assert!(first.stored([]) && first.stored_done(None));
        }
        store.commit(&kind_event(7, 0));
        pedal.arrived.recv().unwrap();
        // The dispatcher is blocked, so the event is committed but not dispatched when the second REQ comes. That
        // one asks for no stored events.
        store.commit(&EVENTS[0]);
        let (in_force, ready) = std::sync::mpsc::channel();
        let second = Subscription::new("s", Arc::clone(&outbound))
            .replacing(Arc::clone(&first))
            .when_in_force(move || in_force.send(()).unwrap());
        let second = Arc::new(second);
        assert!(!first.stored([(9, EVENTS[2].json().clone())]) && !first.stored_done(None));
        let sink = Arc::clone(&second) as Arc<dyn Sink>;
        let _registration = dispatcher.replace(registration, kinds(&[1]), sink);
        store.commit(&EVENTS[2]);
        pedal.go_on.send(()).unwrap();
        ready.recv().unwrap();
        assert!(second.stored([]) && second.stored_done(None));
        dispatcher.flush();
        let text = |event: &Event| message("s", event);
        let first_eose = first_is_live.then(|| eose("s"));
        let expected = first_eose
            .into_iter()
            .chain([text(&EVENTS[0]), eose("s"), text(&EVENTS[2])]);
        assert_eq!(sent(&outbound).0, expected.collect::<Vec<_>>());
    }
}

#[test]
fn live_10_closing_a_successor_also_closes_the_subscription_it_replaces() {
    let outbound = outbound();
    let first = Arc::new(Subscription::new("s", Arc::clone(&outbound)));
    assert!(first.stored([]) && first.stored_done(None));
    let second = Subscription::new("s", Arc::clone(&outbound)).replacing(Arc::clone(&first));
    assert_eq!(sent(&outbound).0, [eose("s")]);
    second.cancel();
    // The dispatcher has not reached the replacement yet.
    first.deliver(Some(1), event(1).json());
    second.on_registered(Some(1));
    assert_eq!(sent(&outbound).0, Vec::<String>::new());
}

#[test]
fn live_10_subscribing_a_thousand_times_while_events_pour_in() {
    let dispatcher = Dispatcher::start(&Options::default()).unwrap();
    let store = Store::new(dispatcher.observer());
    let events: Vec<_> = (0..1000).map(event).collect();
    let mut open: Vec<(Arc<Outbound>, Registration)> = Vec::new();
    thread::scope(|scope| {
        scope.spawn(|| events.iter().for_each(|event| store.commit(event)));
        for _ in 0..1000 {
            let outbound = outbound();
            let subscription = Arc::new(Subscription::new("s", Arc::clone(&outbound)));
            // The oldest events are left out, since the buffer is bounded and they cannot race with live ones.
            let left_out = store.snapshot().len().saturating_sub(20);
            let registration = dispatcher.register(all(), Arc::clone(&subscription) as Arc<dyn Sink>);
            assert!(subscription.stored(store.snapshot()[left_out..].to_vec()));
            assert!(subscription.stored_done(None));
            open.push((outbound, registration));
        }
    });
    dispatcher.flush();
    let messages: Vec<_> = events.iter().map(|event| message("s", event)).collect();
    for (outbound, _registration) in open {
        let (mut frames, closing) = sent(&outbound);
        assert_eq!(closing, None);
        let eose_at = frames.iter().position(|frame| *frame == eose("s")).unwrap();
        frames.remove(eose_at);
        assert_eq!(
            frames,
            messages[messages.len() - frames.len()..],
            "no gap, no double, in order"
        );
        assert!(frames.len() >= eose_at);
    }
}
