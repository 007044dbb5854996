//! The events that a client publishes itself: they follow their answers (LIVE-18).

use std::{
    pin::pin,
    sync::Arc,
    task::{Context, Waker},
};

use esker_live::{Account, Budget, Dispatcher, Frame, Options, Outbound, OutboundLimits, Sink, Subscription};
use esker_nostr::{Event, EventFields};

use crate::support::{all, brake, change, eose, event, kind_event, kinds, message, now, outbound, sent};

/// A subscription that has sent its stored events.
fn live(id: &str, outbound: &Arc<Outbound>) -> Subscription {
    let subscription = Subscription::new(id, Arc::clone(outbound));
    assert!(subscription.stored([]) && subscription.stored_done(None));
    subscription
}

fn answer(outbound: &Outbound, event: &Event) -> bool {
    outbound.answer(event.id(), Frame::Text("OK".into()))
}

#[test]
fn live_18_an_own_event_follows_its_answer_and_other_events_do_not_wait() {
    let outbound = outbound();
    let subscriptions = ["a", "b"].map(|id| live(id, &outbound));
    let (own, other) = (event(1), event(2));
    outbound.announce(own.id());
    for subscription in &subscriptions {
        subscription.deliver(Some(1), own.json());
        subscription.deliver(Some(2), other.json());
    }
    let others = [eose("a"), eose("b"), message("a", &other), message("b", &other)];
    assert_eq!(sent(&outbound).0, others);
    assert!(answer(&outbound, &own));
    let expected = ["OK".to_owned(), message("a", &own), message("b", &own)];
    assert_eq!(sent(&outbound).0, expected);
    // Nothing waits once it is answered.
    subscriptions[0].deliver(Some(3), own.json());
    assert_eq!(sent(&outbound).0, [message("a", &own)]);
}

#[test]
fn live_18_an_own_event_waits_wherever_it_comes_from() {
    let outbound = outbound();
    let (stored, live) = (event(1), event(2));
    outbound.announce(stored.id());
    outbound.announce(live.id());
    let subscription = Subscription::new("s", Arc::clone(&outbound));
    subscription.deliver(Some(2), live.json());
    assert!(subscription.stored([(1, stored.json().clone())]) && subscription.stored_done(None));
    assert_eq!(sent(&outbound).0, [eose("s")]);
    for event in [live, stored] {
        assert!(answer(&outbound, &event));
        assert_eq!(sent(&outbound).0, ["OK".to_owned(), message("s", &event)]);
    }
}

#[test]
fn live_18_an_event_that_is_sent_twice_has_two_answers() {
    let outbound = outbound();
    let subscription = live("s", &outbound);
    let own = event(1);
    outbound.announce(own.id());
    outbound.announce(own.id());
    assert!(answer(&outbound, &own));
    subscription.deliver(Some(1), own.json());
    assert_eq!(sent(&outbound).0, [eose("s"), "OK".into()]);
    assert!(answer(&outbound, &own));
    assert_eq!(sent(&outbound).0, ["OK".to_owned(), message("s", &own)]);
}

#[test]
fn live_18_no_own_event_of_an_earlier_subscription_follows_one_of_a_later() {
    let outbound = outbound();
    let own = event(1);
    outbound.announce(own.id());
    let first = live("s", &outbound);
    first.deliver(Some(1), own.json());
    first.cancel();
    let second = Subscription::new("s", Arc::clone(&outbound));
    assert!(now(Subscription::new("t", Arc::clone(&outbound)).earlier_sent()).is_some());
    let mut earlier = pin!(second.earlier_sent());
    let cx = &mut Context::from_waker(Waker::noop());
    assert!(earlier.as_mut().poll(cx).is_pending());
    assert!(answer(&outbound, &own));
    assert!(earlier.as_mut().poll(cx).is_ready());
}

#[test]
fn live_18_waiting_events_count_against_the_limits_and_in_memory() {
    let budget = Budget::new(usize::MAX);
    let account: Arc<Account> = budget.open();
    let limits = OutboundLimits {
        bytes: 1 << 20,
        frames: 10,
    };
    let outbound = Arc::new(Outbound::new(limits).charged_to(&account));
    let subscription = live("s", &outbound);
    sent(&outbound);
    assert_eq!(account.held(), 0);
    let own = event(1);
    outbound.announce(own.id());
    for offset in 0..10 {
        subscription.deliver(Some(offset), own.json());
    }
    assert!(account.held() > 10 * own.json().len());
    assert!(!outbound.is_closed());
    subscription.deliver(Some(10), own.json());
    assert!(outbound.is_closed());
    assert_eq!(account.held(), 0);
    assert!(!answer(&outbound, &own));
}

#[test]
fn live_19_an_acknowledged_event_may_follow_a_later_eose_and_still_arrives() {
    let (dispatcher, outbound) = (Dispatcher::start(&Options::default()).unwrap(), outbound());
    let (observer, (brake, pedal)) = (dispatcher.observer(), brake());
    let _brake = dispatcher.register(kinds(&[7]), brake);
    observer(&[change(1, &kind_event(7, 1))]);
    pedal.arrived.recv().unwrap();

    // While the dispatcher is busy, an event is committed and acknowledged, and a later `REQ` is answered.
    let _early = dispatcher.register(all(), Arc::new(live("early", &outbound)));
    let own = event(2);
    outbound.announce(own.id());
    observer(&[change(2, &own)]);
    assert!(answer(&outbound, &own));
    let _later = dispatcher.register(all(), Arc::new(live("later", &outbound)));
    assert_eq!(sent(&outbound).0, [eose("early"), "OK".into(), eose("later")]);

    pedal.go_on.send(()).unwrap();
    dispatcher.flush();
    assert_eq!(sent(&outbound).0, [message("early", &own)]);
}
