//! Tests that a busy session cannot starve other connections of the dispatcher, its runtime thread or memory.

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

use super::{Session, queries::PendingRead};
use crate::{
    client::Client,
    node::Node,
    policy::{Policies, ReadPolicy},
    protocol::Relay,
    settings::{FixedSettings, Rules, Settings},
};

/// A sink that blocks the dispatcher until the test drops its side.
struct Brake(Mutex<Receiver<()>>);

impl Sink for Brake {
    fn deliver(&self, _: Option<i64>, _: &Bytes) {
        let _ = self.0.lock().unwrap().recv();
    }
}

fn session_on(store: &Arc<MemoryStore>) -> Session {
    session_with_read_policies(store, Vec::new())
}

fn session_with_read_policies(store: &Arc<MemoryStore>, read_policies: Vec<Arc<dyn ReadPolicy>>) -> Session {
    let node = Node::in_memory(
        Arc::clone(store) as _,
        Settings::new(FixedSettings::default(), Rules::default()),
    );
    let policies = Arc::new(Policies::new(&node, Vec::new()));
    let relay = Relay::start(
        &crate::handlers::Handlers::new(&node, Vec::new(), Vec::new()),
        policies,
        read_policies,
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

/// Answers the messages of all reconciliations.
async fn finish_reconciling(session: &Session) {
    loop {
        let Some(PendingRead::Reconciliation(next)) = session.lock().reads.pop_front() else {
            return;
        };
        session.reconcile(next).await;
    }
}

#[tokio::test]
async fn relay_18_each_message_of_a_reconciliation_counts_until_it_is_answered() {
    // One range with 1,000 ids of 32 bytes each. The rest of the connection's memory is far smaller.
    let message = format!("610000028768{}", "ab".repeat(32_000));

    for filter in ["{}", r#"{"kinds":[1]}"#] {
        let session = session_on(&Arc::new(MemoryStore::open(Options::default())));
        let messages_held = || session.outbound.account().held() / 32_000;

        let open = format!(r#"["NEG-OPEN","s",{filter},"{message}"]"#);
        let next = format!(r#"["NEG-MSG","s","{message}"]"#);
        for (number, text) in [open, next].iter().enumerate() {
            session.handle(text.as_bytes()).await;
            assert_eq!(messages_held(), 1, "message {number} for {filter}");

            finish_reconciling(&session).await;
            assert_eq!(messages_held(), 0, "message {number} for {filter}");
            assert!(session.lock().reconciliations.contains_key("s"));
        }
    }
}

/// A session with one read plugin for each action. Every reply has a `ttl`, and is just over 10,000 bytes long.
#[cfg(unix)]
fn session_with_plugins(actions: &[&str]) -> Session {
    let plugins = actions.iter().map(|action| {
        let command = format!(
            r#"while IFS='"' read -r _ _ _ _ _ _ _ id _; do
                 printf '{{"id":"%s","action":"{action}","ttl":3600%10000s}}\n' "$id" ''
               done"#
        );
        crate::policy::Plugin::start(&command, esker_testing::polling::MAX_WAIT) as _
    });
    session_with_read_policies(
        &Arc::new(MemoryStore::open(Options::default())),
        plugins.collect(),
    )
}

#[cfg(unix)]
#[tokio::test]
async fn relay_18_the_cached_replies_of_a_read_plugin_count_but_their_filters_do_not() {
    for action in ["accept", "reject"] {
        let session = session_with_plugins(&[action]);

        for (kind, replies) in [(1, 1), (2, 2), (1, 2)] {
            let authors = (0..=255).map(|byte| esker_nostr::PublicKey([byte; 32]));
            let mut filters = vec![Filter::default().kinds([kind]).authors(authors)];

            assert_eq!(session.admit(&mut filters).await.is_ok(), action == "accept");
            assert_eq!(session.outbound.account().held() / 10_000, replies, "{action}");
        }
    }
}

#[cfg(unix)]
#[tokio::test]
async fn relay_31_the_cached_reply_of_one_plugin_does_not_answer_for_another() {
    let session = session_with_plugins(&["accept", "reject"]);

    for _ in 0..2 {
        let reason = session.admit(&mut vec![Filter::default()]).await.unwrap_err();
        assert_eq!(
            reason.message(),
            "restricted: the relay's read policy refused this request"
        );
    }
}
