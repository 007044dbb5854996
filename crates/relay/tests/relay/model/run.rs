//! Takes each step on the nodes and on the model, waits for the work in the background, and compares.

use std::{
    collections::BTreeSet,
    fmt::Debug,
    time::{Duration, Instant},
};

use esker_events_api::{Filters, Outcome, PageLimits, Query};
use esker_nostr::{Event, EventFields, Filter};
use esker_relay::internal::SETTINGS_STREAM;
use serde_json::Value;

use super::{
    cluster::{Cluster, Engine},
    expected::{DAY, Model, keys, person},
    history::{Action, DEPUTY, Entry, History, Step},
    reading::Watcher,
};
use crate::{
    administration::{cookie, send, signed},
    support::{Client, NOW, id, text},
};

/// The time after which the nodes count as stuck. No result depends on it otherwise.
const MAX_WAIT: Duration = Duration::from_secs(30);

pub(super) type Checked = Result<(), String>;

pub(super) fn same<T: PartialEq + Debug>(what: &str, found: &T, expected: &T) -> Checked {
    if found == expected {
        return Ok(());
    }
    Err(format!("{what}: found {found:?}, expected {expected:?}"))
}

pub(super) struct Run {
    pub(super) cluster: Cluster,
    pub(super) model: Model,
    pub(super) watchers: Vec<Watcher>,
    /// The relay's key.
    pub(super) key: Option<String>,
    /// The offset up to which the settings are read.
    read_to: i64,
    /// The jumps of the clock that were not taken back.
    jumps: i64,
}

pub(super) async fn run(engine: Engine<'_>, history: History) -> Checked {
    let cluster = Cluster::start(engine, history.searches).await;
    let mut run = Run {
        cluster,
        model: Model::new(NOW),
        watchers: Vec::new(),
        key: None,
        read_to: 0,
        jumps: 0,
    };

    let mut result = Ok(());
    for (index, step) in history.steps.iter().enumerate() {
        result = Box::pin(run.step(step))
            .await
            .map_err(|error| format!("step {index}: {error}"));
        if result.is_err() {
            break;
        }
    }

    run.watchers.clear();
    for node in 0..2 {
        run.cluster.stop_node(node).await;
    }
    result
}

impl Run {
    async fn step(&mut self, step: &Step) -> Checked {
        let node = step.node;
        let people = &step.keys[..];
        let now = self.model.now;
        let nth = |n: usize| n.checked_rem(self.model.events.len());
        let sign = |author, kind, at, tags: &[Vec<String>]| {
            keys(author).sign(kind, at, tags, &format!("word {} end", self.model.events.len()))
        };

        match step.action.clone() {
            Action::Write {
                author,
                kind,
                tags,
                age_days,
            } => {
                let tags: Vec<_> = tags
                    .iter()
                    .map(|tag| vec!["p".into(), keys(*tag).public().to_string()])
                    .collect();
                let event = sign(author, kind, now - age_days * DAY, &tags);
                self.write(node, people, event).await?;
            }
            Action::Resend(n) => {
                let Some(n) = nth(n) else { return Ok(()) };
                self.write(node, people, self.model.events[n].clone()).await?;
            }
            Action::Delete(n) => {
                let target = nth(n).map(|n| &self.model.events[n]);
                let Some(target) = target.filter(|target| ![5, 62].contains(&target.kind())) else {
                    return Ok(());
                };
                let request = sign(person(target.owner()), 5, now, &[vec!["e".into(), id(target)]]);
                self.write(node, people, request).await?;
            }
            Action::Vanish(author) => {
                let request = sign(author, 62, now, &[vec!["relay".into(), "ALL_RELAYS".into()]]);
                self.write(node, people, request).await?;
            }
            Action::Decide(Entry::Event(n), value) => {
                let Some(n) = nth(n) else { return Ok(()) };
                self.decide(node, people[0], Entry::Event(n), value).await?;
            }
            Action::Decide(entry, value) => self.decide(node, people[0], entry, value).await?,
            Action::Undo(later) => self.undo(node, people[0], later).await?,
            Action::Purge(n) => self.purge(node, people[0], n).await?,
            Action::Reload(file) => {
                self.cluster.reload(&file).await;
                self.model.file = file;
            }
            Action::Restart => {
                self.watchers.retain(|watcher| watcher.node != node);
                self.cluster.restart(node, &self.model.file).await;
            }
            Action::Expire => {
                self.model.expire();
                self.cluster.set_undo_days(0).await;
                self.until_equal().await?;
                self.cluster.set_undo_days(7).await;
            }
            Action::Jump => self.jump(1),
            Action::JumpBack => self.jump(-self.jumps.min(1)),
            Action::Copy { moves } => {
                self.watchers.retain(|_| !moves);
                let omissions = self.cluster.copy(moves, &self.model.file).await;
                same("the omissions of a copy", &omissions, &Vec::new())?;
            }
            Action::Read => return Box::pin(self.read(node, people)).await,
        }

        self.settle().await?;
        self.check_watchers().await?;
        self.check_document(1 - node).await
    }

    fn jump(&mut self, jumps: i64) {
        self.jumps += jumps;
        self.model.now += jumps * 40 * DAY;
        self.cluster.clock.set(self.model.now);
    }

    pub(super) async fn connect(&self, node: usize, people: &[u64]) -> Client {
        let relay = &self.cluster.nodes[node].relay;
        let mut client = relay.connect_at_once().await;
        let challenge = client.hear().await;
        for person in people {
            let tags = [
                vec!["relay", "ws://localhost"],
                vec!["challenge", challenge[1].as_str().unwrap()],
            ];
            let proof = keys(*person).sign(22_242, self.model.now, &tags, "");
            assert_eq!(client.ask(format!("[\"AUTH\",{}]", text(&proof))).await[2], true);
        }
        client
    }

    async fn write(&mut self, node: usize, people: &[u64], event: Event) -> Checked {
        let has = |events: &[Event]| events.iter().any(|other| other.id() == event.id());
        if !has(&self.model.events) {
            self.model.events.push(event.clone());
        }
        let mut client = self.connect(node, people).await;
        let mut answer = client.ask(format!("[\"EVENT\",{}]", text(&event))).await;
        while answer[0] != "OK" {
            answer = client.hear().await;
        }
        let expected = match (has(&self.model.stored), self.model.accepts(people, &event)) {
            (true, _) => return Ok(()),
            (false, false) => false,
            (false, true) => match self.model.insert(event).await {
                Outcome::Replaced => return Ok(()),
                outcome => outcome == Outcome::Stored,
            },
        };
        same(&answer.to_string(), &answer[2], &expected.into())
    }

    /// The cookie of a new session, unless the key is refused.
    pub(super) async fn sign_in(&self, node: usize, person: u64) -> Option<String> {
        let relay = &self.cluster.nodes[node].relay;
        let url = format!("http://{}/admin/session", relay.address);
        let nonce = fastrand::u64(..).to_string();
        let tags = [vec!["u", &url], vec!["method", "POST"], vec!["nonce", &nonce]];
        let authorization = signed(&keys(person).sign(27_235, self.model.now, &tags, ""));
        let (head, _) = send(
            relay,
            &format!("POST /admin/session HTTP/1.1\r\n{authorization}"),
            "",
        )
        .await;
        head.starts_with("HTTP/1.1 200 ").then(|| cookie(&head))
    }

    /// Sends a form of the console, which must make a change or none, as expected. Returns the number of the change.
    async fn post(
        &mut self,
        (node, by): (usize, u64),
        path: &str,
        form: &str,
        expected: bool,
    ) -> Result<Option<i64>, String> {
        let session = self.sign_in(node, by).await;
        same("signing in", &session.is_some(), &self.model.is_operator(by))?;

        let head = format!(
            "POST /admin/{path} HTTP/1.1\r\n{}",
            session.as_deref().unwrap_or("Cookie: none")
        );
        let running = &self.cluster.nodes[node];
        let (head, _) = send(&running.relay, &head, form).await;
        same(form, &head.contains("?done="), &expected)?;

        let stream = running.node.coordination().stream(SETTINGS_STREAM).unwrap();
        let records = stream.read_since(self.read_to, 1000).await.unwrap();
        self.read_to = records.last().map_or(self.read_to, |last| last.offset);
        let change = records
            .iter()
            .find(|record| record.payload_as::<Value>().unwrap()["change"].is_object());
        same("a change is stored", &change.is_some(), &expected)?;
        Ok(change.map(|change| change.offset))
    }

    async fn decide(&mut self, node: usize, by: u64, entry: Entry, value: Option<bool>) -> Checked {
        let subject = match entry {
            Entry::Author(person) => format!("author&entry={}", keys(person).public()),
            Entry::Event(n) => format!("event&entry={}", id(&self.model.events[n])),
            Entry::Role(role) => format!("right&entry={}&right={role}", keys(DEPUTY).public()),
            Entry::Writers => "relay&entry=writers".into(),
            Entry::Readers => "relay&entry=readers".into(),
        };
        let decision = match (value, entry) {
            (None, _) => "clear",
            (Some(true), Entry::Writers | Entry::Readers) => "text&reason=all",
            (Some(false), Entry::Writers | Entry::Readers) => "text&reason=allowed",
            (Some(true), _) => "allow",
            (Some(false), _) => "deny",
        };
        let form = format!("subject={subject}&decision={decision}");
        let expected = self.model.may_decide(by, entry, value) && !self.model.is_repeat(by, entry, value);
        if let Some(number) = self.post((node, by), "change", &form, expected).await? {
            self.model.decide(number, by, entry, value).await;
        }
        Ok(())
    }

    async fn undo(&mut self, node: usize, by: u64, later: usize) -> Checked {
        let Some(index) = self.model.made.len().checked_sub(later + 1) else {
            return Ok(());
        };
        let undoing = self
            .model
            .undoing(index)
            .filter(|(entry, value)| self.model.may_decide(by, *entry, *value));
        let form = format!("change={}", self.model.made[index].number);
        let number = self.post((node, by), "undo", &form, undoing.is_some()).await?;
        if let Some((number, (entry, value))) = number.zip(undoing) {
            self.model.decide(number, by, entry, value).await;
        }
        Ok(())
    }

    async fn purge(&mut self, node: usize, by: u64, n: usize) -> Checked {
        let Some((entry, ban)) = self.model.bans.iter().cycle().nth(n) else {
            return Ok(());
        };
        let (entry, form) = (
            *entry,
            format!(
                "subject=quarantine&entry={}&decision=deny&confirmed=yes",
                ban.number
            ),
        );
        if let Some(number) = self
            .post((node, by), "change", &form, self.model.may_purge(by, entry))
            .await?
        {
            self.model.purge(number, entry);
        }
        Ok(())
    }

    /// Waits until the store and its quarantine are as the model says. An hour passes, so that the leader looks at
    /// everything again, and may still do so during the next step.
    async fn settle(&mut self) -> Checked {
        self.model.moderate().await;
        self.model.bring_back().await;
        self.model.moderate().await;
        self.model.prune().await;
        self.an_hour_later().await;
        self.until_equal().await?;
        self.refresh().await;
        Ok(())
    }

    async fn refresh(&self) {
        for running in &self.cluster.nodes {
            running.node.refresh().await.unwrap();
        }
    }

    async fn an_hour_later(&mut self) {
        self.refresh().await;
        self.model.now += 3600;
        self.cluster.clock.advance(3600);
    }

    /// The contents of the events in the store and in the quarantine, and whether the leader has work left.
    async fn contents(&self) -> ([BTreeSet<String>; 2], bool) {
        let node = &self.cluster.nodes[0].node;
        let (store, quarantine) = (node.store(), node.store().quarantine().unwrap());
        let mut held = Vec::new();
        for case in quarantine.cases().await.unwrap() {
            let page = quarantine
                .read(case.number, 0, PageLimits::default())
                .await
                .unwrap();
            held.extend(page.into_iter().map(|held| held.json));
        }

        let stored = store.query(Filters::from([Filter::default()])).await.unwrap();
        let content = |json| Event::from_canonical(json).unwrap().content().into_owned();

        let requests = store
            .page(Query::new([Filter::default().kinds([62])]))
            .await
            .unwrap()
            .offsets;
        let done = store.log().state_of("relay.vanished".into()).await.unwrap();
        let done: Option<i64> = done.map(|done| serde_json::from_slice(&done).unwrap());
        (
            [stored, held].map(|events| events.into_iter().map(content).collect()),
            requests.into_iter().max() > done,
        )
    }

    /// Further hours pass at growing intervals, since the leader may have pruned before it had carried out a change.
    async fn until_equal(&mut self) -> Checked {
        let content = |event: &Event| event.content().into_owned();
        let expected = [
            self.model.stored.iter().map(content).collect(),
            self.model.held().map(content).collect(),
        ];

        let began = Instant::now();
        let mut hours = 0;
        loop {
            let (found, has_work) = self.contents().await;
            let compared = same(
                "the store and the quarantine",
                &(&found, has_work),
                &(&expected, false),
            );
            if compared.is_ok() || began.elapsed() > MAX_WAIT {
                return compared;
            }

            if began.elapsed() > Duration::from_millis(20 << (2 * hours)) {
                hours += 1;
                self.an_hour_later().await;
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
}
