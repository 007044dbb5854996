//! A client with a key, which sets live events aside while it waits for an answer.

use std::{
    collections::VecDeque,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

use esker_events_api::Clock;
use esker_nostr::{Event, EventFields, Keys};
use serde_json::{Value, json};

use crate::support::{Client, TestRelay, id, value};

pub(super) struct Person {
    pub(super) client: Client,
    keys: Keys,
    clock: Clock,
    live: VecDeque<Event>,
}

fn event(json: &Value) -> Event {
    Event::parse(json.to_string().as_bytes()).unwrap()
}

/// The tags with this name, each without it, and with its elements joined by spaces.
pub(super) fn tags(event: &Event, name: &str) -> Vec<String> {
    let named = event.tags().filter(|tag| tag.name() == name);
    named
        .map(|tag| tag.elements().skip(1).collect::<Vec<_>>().join(" "))
        .collect()
}

pub(super) fn sorted<T: Ord>(items: impl IntoIterator<Item = T>) -> Vec<T> {
    let mut items: Vec<_> = items.into_iter().collect();
    items.sort();
    items
}

impl Person {
    pub(super) async fn connect(relay: &TestRelay, seeds: &[u64], clock: Clock) -> Self {
        let mut client = relay.connect_at_once().await;
        let challenge = client.hear().await[1].as_str().unwrap().to_owned();
        let keys = Keys::from_seed(seeds.first().copied().unwrap_or(999));
        if !seeds.is_empty() {
            let tags = [
                vec!["relay", "ws://localhost:7447"],
                vec!["challenge", &challenge],
            ];
            let proof = value(&keys.sign(22242, clock.now(), &tags, ""));
            assert_eq!(client.ask(json!(["AUTH", proof]).to_string()).await[2], true);
        }
        Self {
            client,
            keys,
            clock,
            live: VecDeque::new(),
        }
    }

    /// Signs an event that differs from all others. Each tag has its elements between spaces.
    pub(super) fn sign(&self, kind: u16, tags: &[&str]) -> Event {
        self.sign_ago(0, kind, tags)
    }

    pub(super) fn sign_ago(&self, ago: i64, kind: u16, tags: &[&str]) -> Event {
        static NUMBER: AtomicU64 = AtomicU64::new(0);
        let tags: Vec<Vec<&str>> = tags.iter().map(|tag| tag.split(' ').collect()).collect();
        self.keys.sign(
            kind,
            self.clock.now() - ago,
            &tags,
            &format!("heron {}", NUMBER.fetch_add(1, Relaxed)),
        )
    }

    async fn answer(&mut self) -> Value {
        loop {
            let message = self.client.hear().await;
            match (message[0].as_str().unwrap(), message[1].as_str()) {
                ("AUTH", _) => {}
                ("EVENT", Some("live")) => self.live.push_back(event(&message[2])),
                _ => return message,
            }
        }
    }

    /// Sends events without waiting in between. Returns the text of each `OK`, as an error if it is a refusal.
    pub(super) async fn send_all(&mut self, events: &[Event]) -> Vec<Result<String, String>> {
        for event in events {
            self.client.say(json!(["EVENT", value(event)]).to_string()).await;
        }
        let mut answers = Vec::new();
        for event in events {
            let ok = self.answer().await;
            assert_eq!((&ok[0], &ok[1]), (&json!("OK"), &json!(id(event))));
            let text = ok[3].as_str().unwrap().to_owned();
            answers.push(if ok[2] == true { Ok(text) } else { Err(text) });
        }
        answers
    }

    pub(super) async fn send(&mut self, event: &Event) -> Result<String, String> {
        self.send_all(std::slice::from_ref(event)).await.remove(0)
    }

    /// Sends an event that must be accepted.
    pub(super) async fn does(&mut self, kind: u16, tags: &[&str]) -> Event {
        let event = self.sign(kind, tags);
        assert_eq!(self.send(&event).await.map(drop), Ok(()), "{event:?}");
        event
    }

    /// Sends an event that must be refused with a text that contains these words.
    pub(super) async fn cannot(&mut self, kind: u16, tags: &[&str], words: &str) {
        let event = self.sign(kind, tags);
        let answer = self.send(&event).await;
        assert!(
            answer.as_ref().is_err_and(|text| text.contains(words)),
            "{answer:?} for {event:?}"
        );
    }

    async fn request(&mut self, name: &str, filter: Value) -> Result<Vec<Event>, String> {
        self.client.say(json!(["REQ", name, filter]).to_string()).await;
        let mut events = Vec::new();
        loop {
            let message = self.answer().await;
            match message[0].as_str().unwrap() {
                "EVENT" => events.push(event(&message[2])),
                "EOSE" => return Ok(events),
                _ => return Err(message[2].as_str().unwrap().to_owned()),
            }
        }
    }

    /// The stored events that a filter finds, or the reason for its refusal.
    pub(super) async fn find(&mut self, filter: Value) -> Result<Vec<Event>, String> {
        static NUMBER: AtomicU64 = AtomicU64::new(0);
        let name = NUMBER.fetch_add(1, Relaxed).to_string();
        let found = self.request(&name, filter).await;
        self.client.say(json!(["CLOSE", name]).to_string()).await;
        // Live events of the closed subscription come before this answer.
        self.client
            .say(json!(["COUNT", "closed", { "ids": [] }]).to_string())
            .await;
        while self.answer().await[1] != "closed" {}
        found
    }

    /// The one list of this kind that the relay has signed for a room, or about itself.
    pub(super) async fn list(&mut self, kind: u16, name: &str) -> Event {
        let mut found = self.find(json!({ "kinds": [kind], "#d": [name] })).await.unwrap();
        assert_eq!(found.len(), 1, "{found:?}");
        found.remove(0)
    }

    pub(super) async fn count(&mut self, filter: Value) -> Value {
        self.client
            .say(json!(["COUNT", "count", filter]).to_string())
            .await;
        self.answer().await[2].clone()
    }

    /// The events of the change log.
    pub(super) async fn changes(&mut self) -> Vec<Event> {
        self.client.say(json!(["CHANGES", "log", {}]).to_string()).await;
        let mut events = Vec::new();
        loop {
            let message = self.answer().await;
            match message[2].as_str().unwrap() {
                "EVENT" => events.push(event(&message[4])),
                "EOSE" => return events,
                _ => panic!("{message}"),
            }
        }
    }

    /// Subscribes to new events.
    pub(super) async fn watch(&mut self, mut filter: Value) {
        filter["limit"] = 0.into();
        self.request("live", filter).await.unwrap();
    }

    /// The live events that arrive before this one.
    pub(super) async fn live_before(&mut self, last: &Event) -> Vec<Event> {
        let mut events = Vec::new();
        loop {
            let next = match self.live.pop_front() {
                Some(next) => next,
                None => event(&self.client.hear().await[2]),
            };
            if next.id() == last.id() {
                return events;
            }
            events.push(next);
        }
    }
}
