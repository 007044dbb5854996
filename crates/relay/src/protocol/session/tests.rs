//! Tests that a busy session cannot starve other connections of the dispatcher or of its runtime thread.

use std::{
    pin::pin,
    sync::{
        Arc, Mutex,
        mpsc::{Receiver, sync_channel},
    },
    task::{Context, Waker},
};

use bytes::Bytes;
use esker_events_api::{EventStore, Options};
use esker_events_memory::MemoryStore;
use esker_live::{Budget, Outbound, OutboundLimits, Sink};
use esker_nostr::{Filter, Keys};

use super::Session;
use crate::{
    client::Client,
    node::Node,
    policy::Policies,
    protocol::Relay,
    settings::{Fixed, Rules, Settings},
};

/// A sink that blocks the dispatcher until the test drops its side.
struct Brake(Mutex<Receiver<()>>);

impl Sink for Brake {
    fn deliver(&self, _: Option<i64>, _: &Bytes) {
        let _ = self.0.lock().unwrap().recv();
    }
}

fn session_on(store: &Arc<MemoryStore>) -> Session {
    let node = Node::in_memory(
        Arc::clone(store) as _,
        Settings::new(Fixed::default(), Rules::default()),
    );
    let policies = Arc::new(Policies::new(&node, Vec::new()));
    let relay = Relay::start(
        &crate::handlers::Handlers::new(&node, Vec::new()),
        policies,
        Vec::new(),
        Budget::new(1 << 30),
    )
    .unwrap();

    let outbound = Arc::new(Outbound::new(OutboundLimits::default()));
    let client = Arc::new(Client::new([127, 0, 0, 1].into()));
    Session::new(relay, client, outbound)
}

#[tokio::test]
async fn relay_20_a_connection_yields_after_four_pages_in_a_row_and_not_after_a_pause() {
    let session = session_on(&Arc::new(MemoryStore::open(Options::default())));
    let pages = &session.relay.node.counters.pages;
    let mut answering = pin!(session.answer_queries());
    let cx = &mut Context::from_waker(Waker::noop());

    for (burst, requests) in [2_u64, 4, 5].into_iter().enumerate() {
        for number in 0..requests {
            let request = format!(r#"["REQ","{burst}-{number}",{{}}]"#);
            session.handle(request.as_bytes()).await;
        }
        // This renews tokio's own budget, which would otherwise cause a yield.
        tokio::task::yield_now().await;

        let before = pages.get();
        assert!(answering.as_mut().poll(cx).is_pending());
        assert_eq!(pages.get() - before, requests.min(4), "burst {burst}");
    }
}

#[tokio::test]
async fn relay_20_a_connection_has_a_bounded_number_of_reqs_on_their_way_to_the_dispatcher() {
    let store = Arc::new(MemoryStore::open(Options::default()));
    let session = session_on(&store);
    let (release, released) = sync_channel(0);
    let brake = Arc::new(Brake(Mutex::new(released)));
    let _registration = session
        .relay
        .dispatcher
        .register([Filter::default()].into(), brake);
    let event = Keys::from_seed(1).sign(1, 1, &[] as &[Vec<&str>], "");
    store.insert(Arc::new(event)).await;

    let cx = &mut Context::from_waker(Waker::noop());
    for _ in 0..64 {
        assert!(pin!(session.handle(b"[\"REQ\",\"s\",{}]")).poll(cx).is_ready());
    }
    let mut next = pin!(session.handle(b"[\"REQ\",\"s\",{}]"));
    assert!(next.as_mut().poll(cx).is_pending());
    // A CLOSE reduces the work of the dispatcher, and needs no space.
    assert!(pin!(session.handle(b"[\"CLOSE\",\"s\"]")).poll(cx).is_ready());
    drop(release);
    next.await;
}
