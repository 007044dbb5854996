//! What a program adds to a relay with its builder.

use std::{
    future::pending,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::SeqCst},
    },
};

use esker_nostr::EventFields;
use esker_relay::{
    Config, Node, Service,
    axum::{Router, extract::State, routing::get},
    policy::{ReadRequest, ReadVerdict},
};
use serde_json::{Value, json};

use crate::{
    administration::{OPERATOR, ask, coordination, node, send},
    gated::Gated,
    support::{TestRelay, config, id, key, note, sign, talkative, until, value},
    work::sign_in,
};

#[tokio::test]
async fn relay_43_a_service_starts_again_after_an_error_or_a_panic_and_signs_as_the_relay() {
    let starts = Arc::new(AtomicU32::new(0));
    let service = Service::on_every_node("greeter", move |node| {
        let start = starts.fetch_add(1, SeqCst);
        async move {
            assert!(start != 0, "a service that panics, on purpose");
            if start == 1 {
                return Err("not yet".into());
            }
            let note = node.signer().await?.sign(1, &[] as &[Vec<&str>], "hello");
            node.store().insert(Arc::new(note)).await;
            pending().await
        }
    });
    let relay = TestRelay::built(
        talkative()
            .config(config())
            .service(service.status(|| "has greeted".into())),
    );
    let (_, document) = send(&relay, "GET / HTTP/1.1\r\nAccept: application/nostr+json", "").await;
    let own = format!(
        r#"{{"authors":[{}]}}"#,
        serde_json::from_str::<Value>(&document).unwrap()["self"]
    );
    until(async || relay.connect().await.req("s", &own).await.len() == 1).await;
    let cookie = sign_in(&relay, OPERATOR).await;
    let (_, page) = send(&relay, &format!("GET /admin/work HTTP/1.1\r\n{cookie}"), "").await;
    assert!(page.contains("greeter") && page.contains("has greeted"), "{page}");
}

#[tokio::test]
async fn relay_43_a_service_for_the_leader_runs_on_one_node_and_no_term_leaves_an_observer_behind() {
    let (coordination, events, running) = (coordination(), Gated::new(), Arc::new(()));
    let start = || {
        let token = Arc::downgrade(&running);
        let service = Service::on_leader("counted", move |_| {
            let token = token.upgrade();
            async move {
                pending::<()>().await;
                drop(token);
                Ok(())
            }
        });
        let config = Config {
            coordination: Some(coordination.clone()),
            ..config()
        };
        let server = talkative()
            .config(config)
            .service(service)
            .build(Arc::clone(&events) as _);
        TestRelay::run(server.unwrap(), Arc::clone(&events) as _)
    };
    let mut leader = start();
    for _ in 0..3 {
        until(async || Arc::strong_count(&running) == 2).await;
        let next = start();
        next.connect().await.lives().await;
        assert_eq!(Arc::strong_count(&running), 2);
        leader.stop();
        (&mut leader.running).await.unwrap();
        leader = next;
    }
    assert!(events.observers.load(SeqCst) > 0);
    leader.stop();
    (&mut leader.running).await.unwrap();
    until(async || events.observers.load(SeqCst) == 0).await;
}

#[tokio::test]
async fn relay_43_mounted_routes_get_the_node_and_replace_none_of_the_relays() {
    let size = async |State(node): State<Arc<Node>>| node.store().stats().await.unwrap().events.to_string();
    let routes = Router::new()
        .route("/size", get(size))
        .route("/healthz", get(async || "mine"));
    let relay = TestRelay::built(talkative().config(config()).routes(routes));
    relay.store(&[note(1, 0, "")]).await;
    for (path, body) in [("/size", "1"), ("/healthz", "ok\n")] {
        assert_eq!(send(&relay, &format!("GET {path} HTTP/1.1"), "").await.1, body);
    }
    assert!(
        send(&relay, "GET /other HTTP/1.1", "")
            .await
            .0
            .starts_with("HTTP/1.1 404 ")
    );
}

#[tokio::test]
async fn relay_31_a_read_policy_refuses_or_narrows_and_cannot_reveal_private_events() {
    let policy = |request: ReadRequest<'_>| match request.filters[0].limit {
        Some(1) => ReadVerdict::Refuse("restricted: not one".into()),
        Some(2) => panic!("a policy that panics, on purpose"),
        _ => ReadVerdict::Narrow(vec![
            esker_nostr::Filter::default().authors([note(1, 0, "").pubkey()]),
        ]),
    };
    let relay = TestRelay::built(talkative().config(config()).read_policy(policy));
    let public = note(1, 1, "");
    relay
        .store(&[
            public.clone(),
            note(2, 1, ""),
            sign(1, 4, &[vec!["p", &key(2)]], ""),
        ])
        .await;
    let mut client = relay.connect().await;
    assert_eq!(
        client.ask(r#"["REQ","s",{"limit":1}]"#).await[2],
        "restricted: not one"
    );
    assert!(
        client.ask(r#"["REQ","s",{"limit":2}]"#).await[2]
            .as_str()
            .unwrap()
            .starts_with("error: ")
    );
    assert_eq!(client.req("s", "{}").await, [id(&public)]);
    let (head, body) = send(&relay, "GET /changes?live=false HTTP/1.0", "").await;
    assert!(
        head.contains(" 200 ") && body.matches("data: {").count() == 1,
        "{body}"
    );
    assert!(body.contains(value(&public)["sig"].as_str().unwrap()));
}

#[tokio::test(flavor = "multi_thread")]
async fn relay_30_calls_are_answered_during_reloads() {
    let builder = talkative().config(config());
    let builder = builder.rules(|rules| {
        rules
            .operators
            .push(esker_nostr::Keys::from_seed(OPERATOR).public());
    });
    let events = Gated::new();
    let server = builder.build(Arc::clone(&events) as _).unwrap();
    let (reloader, relay) = (server.reloader(), TestRelay::run(server, events));
    let reloading = tokio::spawn(async move {
        for kind in (1..=2).cycle() {
            reloader
                .update(|rules| rules.lists.kinds.allowed = [kind].into_iter().collect())
                .await
                .unwrap();
            tokio::task::yield_now().await;
        }
    });
    for _ in 0..50 {
        let kinds = ask(&relay, "listallowedkinds", json!([])).await;
        assert!(kinds.as_array().unwrap().len() <= 1, "{kinds}");
    }
    reloading.abort();
}

#[tokio::test]
async fn relay_35_in_a_store_without_a_quarantine_a_ban_deletes_and_says_so() {
    let events = Gated::new();
    events.lacks_quarantine.store(true, SeqCst);
    let relay = node(&coordination(), &(events as _));
    relay.store(&[note(1, 1, ""), note(1, 2, "")]).await;
    ask(&relay, "banpubkey", json!([key(1)])).await;
    let page = format!(
        "GET /admin/changes HTTP/1.1\r\n{}",
        sign_in(&relay, OPERATOR).await
    );
    until(async || {
        send(&relay, &page, "")
            .await
            .1
            .contains("2 events hidden. They are deleted")
    })
    .await;
    assert_eq!(relay.store.stats().await.unwrap().events, 0);
}
