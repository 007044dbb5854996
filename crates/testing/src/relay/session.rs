//! One connection of a scripted relay.

use std::{
    collections::{HashMap, VecDeque},
    future::pending,
    sync::Arc,
    time::Duration,
};

use futures_util::{SinkExt as _, StreamExt as _};
use negentropy::{Id, Negentropy, NegentropyStorageVector};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    sync::broadcast,
    time::{Instant, sleep_until},
};
use tokio_tungstenite::tungstenite::Message;

use super::{Auth, Fault, Oversize, Rate, Reconciliation, Script, ScriptedRelay};

const CHALLENGE: &str = "who are you?";
const MINUTE: Duration = Duration::from_mins(1);

struct Session {
    relay: ScriptedRelay,
    script: Script,
    /// The key with which the client has authenticated.
    key: Option<String>,
    subscriptions: HashMap<String, Value>,
    /// The open reconciliations, each with the time of its last use.
    sets: HashMap<String, (NegentropyStorageVector, Instant)>,
    /// The messages that are ready to send.
    out: Vec<String>,
    /// The answers that are not ready yet, each with its time.
    slow: VecDeque<(Instant, String)>,
}

pub(super) async fn serve(
    relay: ScriptedRelay,
    stream: impl AsyncRead + AsyncWrite + Unpin,
    mut live_events: broadcast::Receiver<Option<Arc<Value>>>,
) {
    let Ok(mut socket) = tokio_tungstenite::accept_async(stream).await else {
        return;
    };

    let script = relay.state().script.clone();
    let mut left = script.lifetime.unwrap_or(usize::MAX);
    let mut session = Session {
        relay,
        script,
        key: None,
        subscriptions: HashMap::new(),
        sets: HashMap::new(),
        out: Vec::new(),
        slow: VecDeque::new(),
    };

    if session.script.auth == Auth::ForPrivate {
        session.send(&json!(["AUTH", CHALLENGE]));
    }

    loop {
        for text in std::mem::take(&mut session.out) {
            if left == 0 || socket.send(Message::text(text)).await.is_err() {
                return;
            }
            left -= 1;
        }

        let ready_at = session.slow.front().map(|(time, _)| *time);
        let fault = tokio::select! {
            biased;
            () = sleep_until(ready_at.unwrap_or_else(Instant::now)), if ready_at.is_some() => {
                session.out.extend(session.slow.pop_front().map(|(_, text)| text));
                None
            }
            event = live_events.recv() => match event {
                Ok(Some(event)) => session.pass_on(&event),
                _ => return,
            },
            message = socket.next() => match message {
                Some(Ok(Message::Text(text))) => session.handle_message(&text),
                Some(Ok(_)) => None,
                _ => return,
            },
        };

        match fault {
            Some(Fault::Disconnect) => return,
            Some(Fault::Stall) => pending().await,
            _ => {}
        }
    }
}

impl Session {
    fn send(&mut self, message: &Value) {
        self.out.push(message.to_string());
    }

    /// Holds the last answer back for some time.
    fn hold_answer(&mut self, delay: Duration) {
        if let Some(text) = self.out.pop_if(|_| !delay.is_zero()) {
            self.slow.push_back((Instant::now() + delay, text));
        }
    }

    fn pass_on(&mut self, event: &Value) -> Option<Fault> {
        let matching = self
            .subscriptions
            .iter()
            .filter(|(_, filter)| self.matches(filter, event));
        let messages: Vec<_> = matching
            .map(|(id, _)| json!(["EVENT", id, event]).to_string())
            .collect();
        self.out.extend(messages);
        None
    }

    /// Answers a message, or returns the fault that happens instead.
    fn handle_message(&mut self, text: &str) -> Option<Fault> {
        let message: Value = serde_json::from_str(text).unwrap();

        let fault = {
            let state = &mut *self.relay.state();
            self.script = state.script.clone();
            state.heard.push(message.clone());
            let random = self
                .script
                .random_faults
                .as_ref()
                .filter(|(once_in, _)| state.random.once_in(*once_in));
            self.script
                .faults
                .get(&state.heard.len())
                .cloned()
                .or(random.map(|(_, faults)| state.random.pick(faults)))
        };

        let verb = message[0].as_str().unwrap();
        let id = message[1].as_str().unwrap_or_default();
        match (
            fault,
            self.script.most_bytes.filter(|(most, _)| text.len() > *most),
        ) {
            (_, Some((_, Oversize::Disconnect))) => return Some(Fault::Disconnect),
            (_, Some((_, Oversize::Notice))) => self.send(&json!(["NOTICE", "event exceeded max size"])),
            (Some(Fault::Refuse(reason)), _) if !verb.contains("CLOSE") => {
                self.refuse(&message, &reason, None);
            }
            (Some(fault @ (Fault::Disconnect | Fault::Stall)), _) => return Some(fault),
            (Some(Fault::Ignore), _) if !verb.contains("CLOSE") => {}
            _ => match verb {
                "CLOSE" => drop(self.subscriptions.remove(id)),
                "NEG-CLOSE" => drop(self.sets.remove(id)),
                "AUTH" => self.authenticate(&message[1]),
                "NEG-OPEN" | "NEG-MSG" if self.script.reconciliation != Reconciliation::Supported => {
                    return self.decline_reconciliation(id);
                }
                "NEG-MSG" => self.reconcile(id, &message[2]),
                "COUNT" if !self.script.counts => self.send(&json!(["NOTICE", "could not parse command"])),
                _ if !self.admits(&message) => {}
                "EVENT" => self.accept(&message),
                "REQ" => self.subscribe(id, &message[2]),
                "COUNT" => {
                    self.send(&json!(["COUNT", id, {"count": self.find(&message[2], usize::MAX).len()}]));
                }
                _ => {
                    self.open(&message);
                    self.hold_answer(self.script.reconciliation_delay);
                }
            },
        }
        None
    }

    fn refuse(&mut self, message: &Value, reason: &str, wait: Option<Duration>) {
        let mut refusal = match message[0].as_str().unwrap() {
            "EVENT" | "AUTH" => vec![json!("OK"), message[1]["id"].clone(), json!(false)],
            "REQ" | "COUNT" => vec![json!("CLOSED"), message[1].clone()],
            _ => vec![json!("NEG-ERR"), message[1].clone()],
        };
        refusal.push(json!(reason));
        refusal.extend(wait.map(|wait| json!(wait.as_millis().to_string())));
        self.send(&refusal.into());
    }

    fn authenticate(&mut self, event: &Value) {
        let key = event["pubkey"].as_str().unwrap().to_owned();
        let has_challenge = event["tags"]
            .as_array()
            .unwrap()
            .contains(&json!(["challenge", CHALLENGE]));
        self.send(&json!([
            "OK",
            event["id"],
            has_challenge && event["kind"] == 22_242,
            ""
        ]));
        self.key = has_challenge.then_some(key);
    }

    /// Checks a message against the script's demands and rates. If it returns `false`, it has already sent the refusal.
    fn admits(&mut self, message: &Value) -> bool {
        let script = &self.script;
        let filter = &message[2];
        let is_event = message[0] == "EVENT";
        let longest_list = filter
            .as_object()
            .into_iter()
            .flatten()
            .filter_map(|(name, list)| Some((list.as_array()?.len(), name)))
            .max();
        let is_stranger = |key: &String| !script.members.is_empty() && !script.members.contains(key);

        let (reason, wait) = if script.auth == Auth::OnRefusal && self.key.is_none() {
            self.send(&json!(["AUTH", CHALLENGE]));
            ("auth-required: all requests must be authenticated", None)
        } else if self.key.as_ref().is_some_and(is_stranger) {
            ("restricted: not a member", None)
        } else if !is_event && script.demands_kinds && filter["kinds"].is_null() {
            ("blocked: can't handle empty filters", None)
        } else if script
            .most_limit
            .is_some_and(|most| filter["limit"].as_u64() > Some(most))
        {
            ("invalid: limit too high", None)
        } else if let Some((_, name)) =
            longest_list.filter(|(length, _)| script.most_values.is_some_and(|most| *length > most))
        {
            if message[0] == "REQ" {
                self.send(&json!(["NOTICE", format!("too many {name}")]));
                self.send(&json!(["EOSE", message[1]]));
            } else {
                self.refuse(message, &format!("blocked: too many {name}"), None);
            }
            return false;
        } else if let Some((rate, wait)) = self.over_rate(
            if is_event {
                script.event_rate
            } else {
                script.request_rate
            },
            message,
        ) {
            ("rate-limited: slow down, please", rate.hints.then_some(wait))
        } else {
            return true;
        };

        self.refuse(message, reason, wait);
        false
    }

    /// Counts a message. If it exceeds the rate, returns the rate and the time until a further message would pass.
    fn over_rate(&self, rate: Option<Rate>, message: &Value) -> Option<(Rate, Duration)> {
        let rate = rate?;
        let mut state = self.relay.state();
        let author = message[1]["pubkey"]
            .as_str()
            .map(|author| if rate.is_per_author { author } else { "events" });
        let recent = state
            .recent
            .entry(author.unwrap_or("requests").to_owned())
            .or_default();

        recent.retain(|time| time.elapsed() < MINUTE);
        if recent.len() >= rate.per_minute {
            return Some((
                rate,
                recent
                    .front()
                    .map_or(MINUTE, |oldest| MINUTE.saturating_sub(oldest.elapsed())),
            ));
        }
        recent.push_back(Instant::now());
        None
    }

    fn accept(&mut self, message: &Value) {
        let event = &message[1];
        match self
            .script
            .refusals
            .get(event["content"].as_str().unwrap())
            .cloned()
        {
            Some(reason) => self.refuse(message, &reason, None),
            None => {
                let is_new = self.relay.add(event.to_string().as_bytes());
                self.send(&json!([
                    "OK",
                    event["id"],
                    true,
                    if is_new { "" } else { "duplicate: have this event" }
                ]));
            }
        }
    }

    fn subscribe(&mut self, id: &str, filter: &Value) {
        if self
            .script
            .most_subscriptions
            .is_some_and(|most| self.subscriptions.len() >= most)
        {
            return self.send(&json!(["NOTICE", "ERROR: too many concurrent REQs"]));
        }

        let limit = filter["limit"]
            .as_u64()
            .map_or(usize::MAX, |limit| usize::try_from(limit).unwrap());
        for event in self.find(filter, limit.min(self.script.cap.unwrap_or(usize::MAX))) {
            self.send(&json!(["EVENT", id, *event]));
            self.relay.state().served.push(event);
        }

        self.out.extend(self.script.nonsense.clone());
        self.send(&json!(["EOSE", id]));
        self.subscriptions.insert(id.to_owned(), filter.clone());
    }

    /// Answers a reconciliation message for a script that does not support them.
    fn decline_reconciliation(&mut self, id: &str) -> Option<Fault> {
        match self.script.reconciliation.clone() {
            Reconciliation::Fatal => return Some(Fault::Disconnect),
            Reconciliation::Unknown => self.send(&json!(["NOTICE", "could not parse command"])),
            Reconciliation::Refused(reason) => self.send(&json!(["NEG-ERROR", id, reason])),
            Reconciliation::Faulty => self.send(&json!([
                "NEG-MSG",
                id,
                "6100000100112233445566778899aabbccddeeff"
            ])),
            _ => {}
        }
        None
    }

    /// Handles `NEG-OPEN`.
    fn open(&mut self, message: &Value) {
        let id = message[1].as_str().unwrap();
        let cap = self.script.cap.filter(|_| self.script.caps_sets);
        let events = self.find(&message[2], cap.unwrap_or(usize::MAX));
        if let Some(most) = self.script.set_limit.filter(|most| events.len() > *most) {
            return self.send(&json!(["NEG-ERR", id, "blocked: too many query results", most]));
        }

        let mut set = NegentropyStorageVector::new();
        for event in events {
            let id = const_hex::decode_to_array(event["id"].as_str().unwrap()).unwrap();
            set.insert(event["created_at"].as_u64().unwrap(), Id::from_byte_array(id))
                .unwrap();
        }
        set.seal().unwrap();

        self.sets.insert(id.to_owned(), (set, Instant::now()));
        self.reconcile(id, &message[3]);
    }

    fn reconcile(&mut self, id: &str, message: &Value) {
        let lifetime = self.script.set_lifetime.unwrap_or(Duration::MAX);
        let Some((set, used)) = self
            .sets
            .get_mut(id)
            .filter(|(_, used)| used.elapsed() < lifetime)
        else {
            return self.send(&json!(["NEG-ERROR", id, "CLOSED"]));
        };

        *used = Instant::now();
        let message = const_hex::decode(message.as_str().unwrap()).unwrap();
        let answer = Negentropy::borrowed(&*set, 8192)
            .unwrap()
            .reconcile(&message)
            .unwrap();
        self.send(&json!(["NEG-MSG", id, const_hex::encode(answer)]));
    }

    fn find(&self, filter: &Value, most: usize) -> Vec<Arc<Value>> {
        let state = self.relay.state();
        let since = filter["since"].as_i64().unwrap_or(0);
        let until = filter["until"].as_i64().unwrap_or(i64::MAX);
        let in_range = state
            .events
            .iter()
            .filter(|((time, _), _)| (since..=until).contains(time));
        let found = in_range
            .map(|(_, event)| event)
            .filter(|event| self.matches(filter, event))
            .cloned();
        if self.script.oldest_first {
            found.take(most).collect()
        } else {
            found.rev().take(most).collect()
        }
    }

    fn matches(&self, filter: &Value, event: &Value) -> bool {
        let time = event["created_at"].as_i64().unwrap();
        let edge = i64::from(self.script.excludes_edges);

        let has_tag = |name: &str, value: &Value| {
            event["tags"]
                .as_array()
                .unwrap()
                .iter()
                .any(|tag| tag[0] == name && tag[1] == *value)
        };
        let is_hidden =
            self.script.auth == Auth::ForPrivate && event["kind"] == 1059 && !has_tag("p", &json!(self.key));

        !is_hidden
            && filter.as_object().unwrap().iter().all(|(name, wanted)| {
                match (name.as_str(), wanted.as_array()) {
                    ("since", _) => wanted.as_i64() <= Some(time - edge),
                    ("until", _) => wanted.as_i64() >= Some(time + edge),
                    ("ids", Some(ids)) => {
                        ids.contains(&event["id"]) && event["kind"] != json!(self.script.withheld_kind)
                    }
                    ("authors", Some(authors)) => authors.contains(&event["pubkey"]),
                    ("kinds", Some(kinds)) => kinds.contains(&event["kind"]),
                    (tag, Some(values)) => values.iter().any(|value| has_tag(&tag[1..], value)),
                    _ => true,
                }
            })
    }
}
