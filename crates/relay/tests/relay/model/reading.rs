//! Reads by every path, and checks the information document.

use std::collections::BTreeSet;

use esker_nostr::{Event, EventFields};
use serde_json::{Value, json};

use super::{
    expected::{Access, Model, keys},
    run::{Checked, Run, same},
};
use crate::{
    administration::send,
    support::{Client, id},
};

/// Selects the events that a request is for.
type Test = fn(&Event) -> bool;

/// A subscription that stays open, with the events that it may get.
pub(super) struct Watcher {
    pub(super) node: usize,
    client: Client,
    keys: Vec<u64>,
    /// Its rights after the last step.
    access: Access,
    permitted: BTreeSet<String>,
}

/// Sends a request, and returns the messages for it up to the last one. `None` if it is refused.
async fn answers(client: &mut Client, request: &Value) -> Option<Vec<Value>> {
    client.say(request.to_string()).await;
    let mut messages = Vec::new();
    loop {
        let message = client.hear().await;
        let verb = if message[0] == "CHANGES" {
            &message[2]
        } else {
            &message[0]
        };
        let verb = verb.as_str().unwrap().to_owned();
        let is_own = message[1] == request[1];
        messages.push(message);
        match &*verb {
            "CLOSED" | "ERR" | "NEG-ERR" if is_own => return None,
            "EOSE" | "COUNT" | "NEG-MSG" if is_own => return Some(messages),
            _ => {}
        }
    }
}

/// The events whose ids a text has. The tags of deletion requests do not count.
fn mentioned(model: &Model, text: &str) -> BTreeSet<String> {
    let ids = model.events.iter().map(id);
    ids.filter(|id| text.matches(id).count() > text.matches(&format!(r#"["e","{id}"]"#)).count())
        .collect()
}

impl Run {
    pub(super) async fn read(&mut self, node: usize, people: &[u64]) -> Checked {
        let mut client = self.connect(node, people).await;
        let model = &self.model;
        let visible = |people: &[u64], test: Test| {
            let events = model
                .stored
                .iter()
                .filter(|event| model.sees(people, event) && test(event));
            model
                .may_read(people)
                .then(|| events.map(id).collect::<BTreeSet<_>>())
        };
        let ids: Vec<_> = model.events.iter().map(id).collect();
        let kinds = json!({ "kinds": [1, 3, 4, 5, 7, 62, 445, 1059, 10_002] });
        let relay = &self.cluster.nodes[node].relay;
        let empty = "6100000200";
        let mut requests: Vec<(Value, Test)> = vec![
            (json!(["REQ", "ids", { "ids": ids }]), |_| true),
            (json!(["REQ", "kinds", kinds]), |_| true),
            (json!(["CHANGES", "log", {}]), |_| true),
            (json!(["NEG-OPEN", "kinds", kinds, empty]), |_| true),
            (json!(["NEG-OPEN", "sums", {}, empty]), |event| {
                ![4, 1059].contains(&event.kind())
            }),
            (json!(["REQ", "live", {}]), |_| true),
        ];
        if relay.store.has_search() {
            requests.push((
                json!(["REQ", "search", { "search": "word", "kinds": [1, 4] }]),
                |event| event.kind() == 1,
            ));
        }
        for (request, test) in requests {
            let found = answers(&mut client, &request).await;
            let found = found.map(|messages| mentioned(model, &Value::from(messages).to_string()));
            same(&request.to_string(), &found, &visible(people, test))?;
        }
        let counted = answers(&mut client, &json!(["COUNT", "count", {}])).await;
        let counted = counted.map(|messages| messages.last().unwrap()[2]["count"].as_u64().unwrap());
        same(
            "COUNT",
            &counted,
            &visible(people, |_| true).map(|ids| ids.len() as u64),
        )?;

        let (head, body) = send(relay, "GET /changes?live=false HTTP/1.0", "").await;
        let found = (!head.contains(" 403 ")).then(|| mentioned(model, &body));
        same("/changes", &found, &visible(&[], |_| true))?;
        let (_, page) = send(relay, "GET / HTTP/1.1", "").await;
        same(
            "the activity on /",
            &page.contains("open connections"),
            &model.may_read(&[]),
        )?;

        if let Some(operator) = people.first().filter(|person| model.is_operator(**person)) {
            let cookie = self
                .sign_in(node, *operator)
                .await
                .ok_or("an operator cannot sign in")?;
            for event in model
                .events
                .iter()
                .filter(|event| [4, 1059].contains(&event.kind()))
            {
                let (_, page) = send(
                    relay,
                    &format!("GET /admin/event/{} HTTP/1.1\r\n{cookie}", id(event)),
                    "",
                )
                .await;
                let is_stored = model.stored.iter().any(|stored| stored.id() == event.id());
                let may_see = model.sees(&[*operator], event);
                // The page of a ban has examples of what it hides.
                if is_stored || !may_see {
                    same("the console", &page.contains(&*event.content()), &may_see)?;
                }
            }
        }
        if let Some(permitted) = visible(people, |_| true) {
            self.watchers.push(Watcher {
                node,
                client,
                keys: people.to_vec(),
                access: model.access(people),
                permitted,
            });
        }
        Ok(())
    }

    /// Checks that open subscriptions have got nothing that they could not read when it entered the store.
    pub(super) async fn check_watchers(&mut self) -> Checked {
        let entered = std::mem::take(&mut self.model.entered);
        for Watcher {
            client,
            keys,
            access,
            permitted,
            ..
        } in &mut self.watchers
        {
            // The contact list that ends a membership may still reach that member (RELAY-27).
            let before = std::mem::replace(access, self.model.access(keys));
            permitted.extend(
                entered
                    .iter()
                    .filter(|event| before.sees(event) || access.sees(event))
                    .map(id),
            );

            client.say(r#"["COUNT","now",{"ids":[]}]"#).await;
            loop {
                let message = client.hear().await;
                if message[0] == "EVENT" && !permitted.contains(message[2]["id"].as_str().unwrap()) {
                    return Err(format!("a subscription of {keys:?} got {message}"));
                }
                if message[1] == "now" {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Compares the document with what a stranger can do.
    pub(super) async fn check_document(&mut self, node: usize) -> Checked {
        let relay = &self.cluster.nodes[node].relay;
        let (_, body) = send(relay, "GET / HTTP/1.1\r\nAccept: application/nostr+json", "").await;
        let document = serde_json::from_str::<Value>(&body).unwrap();
        let model = &self.model;
        let article =
            esker_nostr::testing::unsigned(keys(7).public(), 30_023, model.now, &[] as &[Vec<&str>], "");
        let limitation =
            ["auth_required", "restricted_writes"].map(|field| document["limitation"][field].as_bool());
        same(
            "the document",
            &limitation,
            &[Some(!model.may_read(&[])), Some(!model.accepts(&[], &article))],
        )?;
        let key = document["self"].as_str().ok_or("the document has no key")?;
        same(
            "the relay's key",
            &key,
            &self.key.get_or_insert_with(|| key.to_owned()).as_str(),
        )
    }
}
