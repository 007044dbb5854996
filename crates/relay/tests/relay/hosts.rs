//! Several relays behind one port.

use std::{sync::Arc, time::Duration};

use esker_events_api::EventStore as _;
use esker_nostr::{EventFields as _, Filter};
use esker_relay::{Builder, Error};

use crate::support::{TestRelay, builder, memory, note, until};

fn with_url(url: &str) -> Builder {
    builder().rules(|rules| rules.info.url = url.into())
}

#[tokio::test]
async fn relay_33_each_client_gets_the_relay_of_the_host_that_it_names() {
    let (ours, theirs) = (Arc::new(memory()), Arc::new(memory()));
    let mut server = with_url("wss://one.example").build(ours.clone()).unwrap();
    with_url("wss://two.example/nostr")
        .add_to(&mut server, theirs.clone())
        .unwrap();
    for url in ["", "wss://ONE.example:8443/x", "wss://two.example"] {
        let refused = with_url(url).add_to(&mut server, Arc::new(memory()));
        assert!(matches!(refused, Err(Error::Host { .. })), "{url}");
    }
    let mut relay = TestRelay::run(server, ours);
    let mut one = relay.connect_to("ws://one.example/").await.unwrap();
    // A proxy may have another port.
    let mut two = relay.connect_to("ws://Two.example:8443/nostr").await.unwrap();
    assert!(relay.connect_to("ws://two.example/").await.is_err());
    let (here, there) = (note(1, 1, "here"), note(1, 2, "there"));
    assert!(two.req("live", r#"{"kinds":[1]}"#).await.is_empty());
    assert!(one.publish(&here).await.0 && two.publish(&there).await.0);
    assert_eq!(two.hear().await[2]["content"], "there");
    // Hosts that no other relay has belong to the first one.
    let mut elsewhere = relay.connect_to("ws://three.example/").await.unwrap();
    for (client, event) in [(&mut one, &here), (&mut elsewhere, &here), (&mut two, &there)] {
        let found = client.req("all", &Filter::default().to_string()).await;
        assert_eq!(found, [event.id().to_string()]);
    }

    relay.stop();
    for mut client in [one, two] {
        assert_eq!(u16::from(client.closed().await.code), 1001);
    }
    until(async || relay.running.is_finished()).await;
}

#[tokio::test]
async fn relay_211_a_relay_without_its_store_closes_only_its_own_connections() {
    let stores = [Arc::new(memory()), Arc::new(memory())];
    let mut server = with_url("wss://one.example").build(stores[0].clone()).unwrap();
    with_url("wss://two.example")
        .add_to(&mut server, stores[1].clone())
        .unwrap();
    server.set_store_check_interval(Duration::from_millis(5));
    let relay = TestRelay::run(server, stores[0].clone());
    let mut one = relay.connect_to("ws://one.example/").await.unwrap();
    let mut two = relay.connect_to("ws://two.example/").await.unwrap();

    stores[1].close().await;
    assert_eq!(u16::from(two.closed().await.code), 1013);
    one.lives().await;
}
