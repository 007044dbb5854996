//! Added policies: the client that they see, and lookups in both stages, which must not hold up other clients.

use std::{
    net::{IpAddr, Ipv4Addr},
    sync::{Arc, Mutex},
};

use esker_events_api::EventStore as _;
use esker_nostr::{Event, EventFields, Keys};
use esker_relay::{
    Limits, Policy, Refusal,
    policy::{Answer, OfferedEvent, Stage, Verdict},
};
use esker_testing::poll_while;
use serde_json::json;
use tokio::sync::{mpsc, oneshot};

use crate::{
    gated::Gated,
    support::{Client, NOW, Raw, TestRelay, id, memory, note, patiently, text},
};

const STAGES: [Stage; 2] = [Stage::BeforeSignature, Stage::AfterSignature];

fn limits() -> Limits {
    Limits {
        verify_threads: 1,
        ..Limits::default()
    }
}

fn relay(policies: Vec<Arc<dyn Policy>>) -> TestRelay {
    TestRelay::with_policies(limits(), Arc::new(memory()), policies)
}

fn blocked() -> Verdict {
    Verdict::Refuse {
        reason: Refusal::Policy,
        message: "blocked: not on the list".into(),
    }
}

/// Looks up each event whose content begins with "slow". The test decides when a lookup ends, and how.
#[derive(Debug)]
struct Lookups {
    stage: Stage,
    begun: mpsc::UnboundedSender<(String, oneshot::Sender<Verdict>)>,
}

struct Begun(mpsc::UnboundedReceiver<(String, oneshot::Sender<Verdict>)>);

fn lookups(stage: Stage) -> (Arc<dyn Policy>, Begun) {
    let (begun, receiver) = mpsc::unbounded_channel();
    (Arc::new(Lookups { stage, begun }), Begun(receiver))
}

impl Begun {
    /// The next lookup, which must be for this content.
    async fn next(&mut self, content: &str) -> oneshot::Sender<Verdict> {
        let (begun, decide) = patiently(self.0.recv()).await.unwrap();
        assert_eq!(begun, content);
        decide
    }
}

impl Policy for Lookups {
    fn stage(&self) -> Stage {
        self.stage
    }

    fn check(&self, offered: &OfferedEvent<'_>) -> Answer {
        let content = offered.event.content();
        if !content.starts_with("slow") {
            return Answer::ACCEPT;
        }
        let (decide, decided) = oneshot::channel();
        self.begun.send((content.into_owned(), decide)).unwrap();
        Answer::Pending(Box::pin(async {
            decided.await.expect("the test dropped this lookup, on purpose")
        }))
    }
}

async fn offer(client: &mut Client, event: &Event) {
    client.say(format!("[\"EVENT\",{}]", text(event))).await;
}

/// Records the addresses of the clients, and refuses one of them.
#[derive(Debug)]
struct Addresses {
    stage: Stage,
    seen: Mutex<Vec<IpAddr>>,
    refused: IpAddr,
}

impl Policy for Addresses {
    fn stage(&self) -> Stage {
        self.stage
    }

    fn check(&self, offered: &OfferedEvent<'_>) -> Answer {
        let address = offered.client.unwrap().address();
        self.seen.lock().unwrap().push(address);
        if address == self.refused {
            Answer::Decided(blocked())
        } else {
            Answer::ACCEPT
        }
    }
}

#[tokio::test]
async fn relay_02_a_policy_sees_the_address_that_a_client_connected_from() {
    let addresses = [2, 3].map(|last| Ipv4Addr::new(127, 0, 0, last));
    for stage in STAGES {
        let policy = Arc::new(Addresses {
            stage,
            seen: Mutex::default(),
            refused: addresses[1].into(),
        });
        let relay = relay(vec![Arc::clone(&policy) as _]);
        for (author, address) in (1..).zip(addresses) {
            let mut client = Raw::upgrade_from(&relay, address).await;
            let event = note(author, 0, "hello");
            client
                .frame(0x81, format!("[\"EVENT\",{}]", text(&event)).as_bytes())
                .await;
            let ok = client.hear().await;
            assert_eq!(ok[2], address == addresses[0], "{ok}");
        }
        assert_eq!(*policy.seen.lock().unwrap(), addresses.map(IpAddr::from));
        assert_eq!(relay.counters.refused(Refusal::Policy).get(), 1);
    }
}

#[tokio::test]
async fn relay_02_a_lookup_holds_up_no_other_client() {
    for stage in STAGES {
        let (policy, mut begun) = lookups(stage);
        let relay = relay(vec![policy]);
        let (mut waiting, mut other) = (relay.connect().await, relay.connect().await);
        let slow = note(1, 0, "slow");
        offer(&mut waiting, &slow).await;
        let decide = begun.next("slow").await;
        for n in 0..200 {
            assert!(other.publish(&note(2, n, "quick")).await.0);
        }
        // The relay still answers the waiting client's queries.
        waiting.lives().await;
        assert_eq!(relay.counters.events_stored.get(), 200);
        decide.send(Verdict::Accept).unwrap();
        assert_eq!(waiting.hear().await, json!(["OK", id(&slow), true, ""]));
    }
}

#[tokio::test]
async fn relay_02_a_lookup_refuses_with_its_reason_and_is_counted() {
    for stage in STAGES {
        let (policy, mut begun) = lookups(stage);
        let relay = relay(vec![policy]);
        let mut client = relay.connect().await;
        let (slow, next) = (note(1, 0, "slow"), note(1, 0, "next"));
        offer(&mut client, &slow).await;
        offer(&mut client, &next).await;
        begun.next("slow").await.send(blocked()).unwrap();
        let refused = json!(["OK", id(&slow), false, "blocked: not on the list"]);
        assert_eq!(client.hear().await, refused);
        assert_eq!(client.hear().await, json!(["OK", id(&next), true, ""]));
        assert_eq!(relay.counters.refused(Refusal::Policy).get(), 1);
        assert_eq!(relay.counters.refused_in_all(), 1);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn relay_02_the_events_of_a_connection_keep_their_order_behind_a_lookup() {
    for stage in STAGES {
        let (policy, mut begun) = lookups(stage);
        let store = Gated::new();
        let relay = TestRelay::with_policies(limits(), store.clone(), vec![policy]);
        let (mut client, mut reader) = (relay.connect().await, relay.connect().await);
        reader.req("s", "{\"limit\":0}").await;
        // Each profile replaces the one before it. In another order, the older ones would be refused.
        let profiles: Vec<_> = (0..40)
            .map(|n| {
                let content = format!("{} {n}", if n % 3 == 0 { "slow" } else { "quick" });
                Keys::from_seed(1).sign(0, NOW - 100 + n, &[] as &[Vec<&str>], &content)
            })
            .collect();
        for profile in &profiles {
            offer(&mut client, profile).await;
        }
        // All lookups run at the same time. They end in reverse order.
        let mut decisions = Vec::new();
        for n in (0..40).step_by(3) {
            decisions.push(begun.next(&format!("slow {n}")).await);
        }
        store.after_insert.close();
        for decide in decisions.into_iter().rev() {
            decide.send(Verdict::Accept).unwrap();
        }
        // All are inserted before the first is answered. The last ones may come together.
        let last = profiles.last().map(EventFields::created_at);
        patiently(async {
            poll_while!(
                store.stats().await.unwrap().newest != last,
                tokio::task::yield_now().await
            );
        })
        .await;
        store.after_insert.open();
        for profile in &profiles {
            assert_eq!(client.hear().await, json!(["OK", id(profile), true, ""]));
            assert_eq!(reader.hear().await[2]["id"], id(profile));
        }
    }
}

#[tokio::test]
async fn relay_02_forged_events_and_duplicates_do_not_reach_policies_that_concern_a_key() {
    let policies = STAGES.map(|stage| {
        Arc::new(Addresses {
            stage,
            seen: Mutex::default(),
            refused: Ipv4Addr::UNSPECIFIED.into(),
        })
    });
    let relay = relay(policies.iter().map(|policy| Arc::clone(policy) as _).collect());
    let mut client = relay.connect().await;
    let event = note(1, 0, "hello");
    let signature = text(&note(1, 0, "something else"))
        .split_once("\"sig\":\"")
        .unwrap()
        .1
        .to_owned();
    let forged = text(&event);
    let forged = format!(
        "{}\"sig\":\"{signature}",
        forged.split_once("\"sig\":\"").unwrap().0
    );
    let seen = || {
        policies
            .each_ref()
            .map(|policy| policy.seen.lock().unwrap().len())
    };
    let ok = client.ask(format!("[\"EVENT\",{forged}]")).await;
    assert_eq!((&ok[1], &ok[2]), (&json!(id(&event)), &json!(false)), "{ok}");
    assert_eq!(relay.counters.refused(Refusal::Signature).get(), 1);
    assert_eq!(seen(), [1, 0]);
    assert!(client.publish(&event).await.0);
    assert_eq!(seen(), [2, 1]);
    assert!(client.publish(&event).await.1.starts_with("duplicate: "));
    assert_eq!(seen(), [3, 1]);
}

#[tokio::test]
async fn relay_02_a_lookup_that_panics_is_an_error_and_later_events_go_on() {
    for stage in STAGES {
        let (policy, mut begun) = lookups(stage);
        let relay = relay(vec![policy]);
        let mut client = relay.connect().await;
        let (slow, next) = (note(1, 0, "slow"), note(1, 0, "next"));
        offer(&mut client, &slow).await;
        offer(&mut client, &next).await;
        drop(begun.next("slow").await);
        let error = "error: the relay could not process this event";
        assert_eq!(client.hear().await, json!(["OK", id(&slow), false, error]));
        assert_eq!(client.hear().await, json!(["OK", id(&next), true, ""]));
    }
}

#[tokio::test]
async fn relay_12_a_drain_answers_events_whose_policy_still_looks_something_up() {
    for stage in STAGES {
        let (policy, mut begun) = lookups(stage);
        let mut relay = relay(vec![policy]);
        let mut client = relay.connect().await;
        let slow = note(1, 0, "slow");
        offer(&mut client, &slow).await;
        let decide = begun.next("slow").await;
        relay.stop();
        decide.send(Verdict::Accept).unwrap();
        assert_eq!(client.hear().await, json!(["OK", id(&slow), true, ""]));
        assert_eq!(u16::from(client.closed().await.code), 1001);
    }
}
