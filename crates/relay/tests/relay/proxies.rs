//! Clients behind a proxy (RELAY-22).

use std::{
    net::IpAddr,
    sync::{Arc, Mutex},
};

use esker_relay::{
    Config, Limits, Policy, Proxies,
    policy::{Answer, OfferedEvent, Stage},
};

use crate::support::{Raw, TestRelay, config, configured, note, text, until};

/// Notes the addresses of the clients.
#[derive(Debug, Default)]
struct Addresses(Mutex<Vec<IpAddr>>);

impl Policy for Addresses {
    fn stage(&self) -> Stage {
        Stage::BeforeSignature
    }

    fn check(&self, offered: &OfferedEvent<'_>) -> Answer {
        self.0.lock().unwrap().push(offered.client.unwrap().address());
        Answer::ACCEPT
    }
}

/// Asks for a WebSocket as a proxy does, and gives the status.
async fn connect(relay: &TestRelay, client: &str) -> (Raw, String) {
    let mut raw = Raw::open(relay).await;
    let head = raw
        .request(&format!(
            "GET / HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nX-Forwarded-For: {client}\r\n\
             Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n"
        ))
        .await;
    (raw, head.split(' ').nth(1).unwrap().to_owned())
}

#[tokio::test]
async fn relay_22_clients_behind_a_proxy_have_their_own_addresses() {
    for (trusted, counts) in [("127.0.0.0/8", true), ("10.0.0.0/8", false)] {
        let addresses = Arc::new(Addresses::default());
        let config = Config {
            limits: Limits {
                connections_per_ip: 1,
                ..Limits::default()
            },
            proxies: Proxies::new([trusted], "x-forwarded-for").unwrap(),
            ..config()
        };
        let relay = TestRelay::in_memory(configured(config).write_policy(Arc::clone(&addresses)));
        let (mut first, status) = connect(&relay, "203.0.113.7").await;
        assert_eq!(status, "101");
        assert_eq!(first.hear().await[0], "AUTH");
        let event = format!("[\"EVENT\",{}]", text(&note(1, 0, "")));
        first.frame(0x81, event.as_bytes()).await;
        assert_eq!(first.hear().await[2], true);
        let address: IpAddr = if counts { "203.0.113.7" } else { "127.0.0.1" }.parse().unwrap();
        assert_eq!(*addresses.0.lock().unwrap(), [address]);

        let (_, status) = connect(&relay, "203.0.113.7").await;
        assert_eq!(status, if counts { "429" } else { "101" });
        let (_other, status) = connect(&relay, "203.0.113.8").await;
        assert_eq!(status, "101");
        drop(first);
        until(async || relay.counters.sessions_open.get() <= 2).await;
        if counts {
            until(async || relay.counters.connections_open.get() == 1).await;
            assert_eq!(connect(&relay, "203.0.113.7").await.1, "101");
        }
    }
}
