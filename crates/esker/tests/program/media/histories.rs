//! Generated histories of replies, deleted rooms, files, restores and merges, compared with a model (RELAY-168).
//!
//! They run the program, because only it restores files. `ESKER_MODEL_SEEDS=100` runs more of them.

use std::{collections::BTreeSet, fs};

use esker_coord::Clock;
use esker_nostr::{Event, EventFields as _, Keys, hex};
use esker_testing::{histories::seeds, postgres::Database, random::Random, thorough::scaled};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::{ANN, delete, key, state::status, upload};
use crate::support::{Client, Folder, Relay, lines, patiently, until};

const NOTE: u16 = 1;
const THREAD: u16 = 11;
const REPLY: u16 = 1111;
/// A public event, after which a subscriber has got all earlier ones.
const MARKER: u16 = 4242;

const QUIET: &str = "search.enabled = false\nlog.level = 'error'\n";

/// Things that people create and delete.
#[derive(Clone, Default)]
struct Items {
    present: BTreeSet<String>,
    deleted: BTreeSet<String>,
}

impl Items {
    fn delete_one(&mut self) -> Option<String> {
        let item = self.present.pop_first()?;
        self.deleted.insert(item.clone());
        Some(item)
    }
}

/// What one state of the store has.
#[derive(Clone, Default)]
struct Model {
    notes: Items,
    files: Items,
    /// The deletions of the room `shed`, plus those that were undone. The room exists while this is even.
    shed_changes: u32,
}

impl Model {
    fn has_shed(&self) -> bool {
        self.shed_changes.is_multiple_of(2)
    }

    fn merge(&mut self, other: &Self) {
        self.notes.present.extend(other.notes.present.clone());
        self.take_files_and_deletions(other);
    }

    fn carry_over(&mut self, previous: &Self) {
        self.shed_changes = self.shed_changes.max(previous.shed_changes);
        self.take_files_and_deletions(previous);
    }

    fn take_files_and_deletions(&mut self, other: &Self) {
        self.files.present = &self.files.present - &other.files.deleted;
        self.files
            .present
            .extend(&other.files.present - &self.files.deleted);
        self.files.deleted.extend(other.files.deleted.clone());
        self.notes.deleted.extend(other.notes.deleted.clone());
        self.notes.present = &self.notes.present - &self.notes.deleted;
    }
}

#[derive(Clone)]
struct Backup {
    name: String,
    model: Model,
    events: BTreeSet<String>,
}

/// A running relay with a member and an anonymous subscriber.
struct Served {
    relay: Relay,
    member: Client,
    outsider: Client,
}

struct Run {
    served: Option<Served>,
    /// A relay without rooms, for syncs and mirrors.
    source: Relay,
    /// A relay that has every conversation in its own private rooms, for mirrors with a member's key.
    private_source: Relay,
    folder: Folder,
    /// `None` on SQLite.
    database: Option<Database>,
    random: Random,
    model: Model,
    backups: Vec<Backup>,
    /// The threads and replies of private rooms that are still to be sent, each with whether it is in `shed`.
    unsent: Vec<(Event, bool)>,
    uploads: Vec<String>,
    signed: u64,
}

impl Run {
    fn served(&mut self) -> &mut Served {
        self.served.as_mut().unwrap()
    }

    fn sign(&mut self, kind: u16, tags: &[&str]) -> Event {
        self.signed += 1;
        let tags: Vec<Vec<&str>> = tags.iter().map(|tag| tag.split(' ').collect()).collect();
        Keys::from_seed(ANN).sign(kind, Clock::system().now(), &tags, &self.signed.to_string())
    }

    async fn post(&mut self, kind: u16, tags: &[&str]) -> String {
        let event = self.sign(kind, tags);
        assert_eq!(self.served().member.offer(&event).await, Ok(()), "{event:?}");
        event.id().to_string()
    }

    fn configure(&self, more: &str) {
        let store = self
            .database
            .as_ref()
            .map_or_else(|| "esker.db".to_owned(), Database::url);
        let media = "media.enabled = true\nmedia.folder = 'files'\nmedia.folder_is_shared = true";
        let member = key(ANN);
        let config = format!(
            "store = '{store}'\n{QUIET}{media}\nrooms.enabled = true\npolicy.allowed_authors = ['{member}']\n{more}"
        );
        self.folder.write("esker.toml", config);
        fs::create_dir_all(self.folder.path("files")).unwrap();
    }

    async fn start(&mut self, more: &str) {
        self.configure(more);
        let relay = Relay::start(&self.folder, &[]);
        let member = Client::connect_as(&relay, &Keys::from_seed(ANN)).await;
        let mut outsider = Client::connect(&relay).await;
        outsider
            .send(&json!(["REQ", "live", { "kinds": [THREAD, REPLY, MARKER] }]))
            .await;
        self.served = Some(Served {
            relay,
            member,
            outsider,
        });
    }

    async fn stop(&mut self) {
        self.assert_nothing_leaked().await;
        // The clients leave first, so that the relay does not wait for them.
        let relay = self.served.take().unwrap().relay;
        assert!(relay.stop().success());
    }

    /// Reads the outsider's subscription up to a marker.
    async fn watch_until(&mut self, marker: &str) {
        loop {
            let message = patiently(self.served().outsider.next()).await.unwrap();
            assert!(
                message[0] != "EVENT" || message[2]["kind"] == MARKER,
                "an outsider got {message}"
            );
            if message[2]["id"] == marker {
                return;
            }
        }
    }

    async fn assert_nothing_leaked(&mut self) {
        let marker = self.post(MARKER, &[]).await;
        self.watch_until(&marker).await;
        let mut outsider = Client::connect(&self.served().relay).await;
        assert_eq!(outsider.count(json!({ "kinds": [THREAD, REPLY] })).await, 0);
    }

    /// The ids of the stored events, including the relay's own.
    fn stored(&self) -> BTreeSet<String> {
        self.find(&json!({}), &[])
    }

    /// The ids of the stored events that the member has signed.
    fn stored_by_member(&self) -> BTreeSet<String> {
        self.find(&json!({ "authors": [key(ANN)] }), &[])
    }

    fn find(&self, filter: &Value, flags: &[&str]) -> BTreeSet<String> {
        let filter = filter.to_string();
        let mut arguments = vec!["query", filter.as_str()];
        arguments.extend_from_slice(flags);
        let found = self.folder.ok(&arguments);
        found
            .lines()
            .map(|line| Event::parse(line.as_bytes()).unwrap().id().to_string())
            .collect()
    }

    /// Signs an event, and stores it only in the private source.
    async fn post_elsewhere(&mut self, kind: u16, tags: &[&str]) -> Event {
        let event = self.sign(kind, tags);
        let mut client = Client::connect(&self.private_source).await;
        client.offer(&event).await.unwrap();
        event
    }

    async fn write_conversation(&mut self) {
        let is_in_shed = self.random.once_in(2);
        let room = if is_in_shed { "h shed" } else { "h den" };
        let thread = self.post_elsewhere(THREAD, &[room]).await;
        let root_tag = format!("E {}", thread.id());
        let reply = self
            .post_elsewhere(REPLY, &[&root_tag, "K 11", &format!("e {}", thread.id()), "k 11"])
            .await;
        let nested = self
            .post_elsewhere(
                REPLY,
                &[&root_tag, "K 11", &format!("e {}", reply.id()), "k 1111"],
            )
            .await;
        self.unsent
            .extend([thread, reply, nested].map(|event| (event, is_in_shed)));
    }

    /// Restarts the relay with a mirror that fetches an event with the member's key.
    ///
    /// The mirror also fetches a reply whose thread never arrives, and whose tags do not show that it is private (RELAY-155).
    async fn mirror_as_member(&mut self, event: &Event) {
        let thread = self.post_elsewhere(THREAD, &["h den"]).await;
        let reply = self.post_elsewhere(REPLY, &[&format!("e {}", thread.id())]).await;
        let filter = json!({ "ids": [event.id().to_string(), reply.id().to_string()] });
        let url = &self.private_source.url;
        let mirror = format!("[[mirror]]\nurl = '{url}'\nfilter = '{filter}'\nkey_file = 'member.key'");
        // This is how `Keys::from_seed` derives the secret.
        let secret = Sha256::digest(ANN.to_le_bytes());
        self.folder.write("member.key", hex::encode(&secret));
        self.stop().await;
        self.start(&mirror).await;
        until(async || self.stored().contains(&reply.id().to_string())).await;
    }

    /// Sends any part of a conversation, by any way in.
    async fn send_private(&mut self) {
        // The first event takes the member's mirror, so that short histories have it too.
        let ways: &[&str] = if self.unsent.is_empty() {
            &["member's mirror"]
        } else {
            &["client", "client", "import", "sync", "mirror", "member's mirror"]
        };
        if self.unsent.len() < 2 {
            Box::pin(self.write_conversation()).await;
        }
        let index = self.random.below(self.unsent.len());
        let (event, is_in_shed) = self.unsent.remove(index);
        let way = self.random.pick(ways);
        println!("kind {} by {way}", event.kind());
        let mut source = Client::connect(&self.source).await;
        match way {
            "client" => drop(self.served().member.offer(&event).await),
            "import" => drop(self.folder.pipe(&["import", "-"], &lines([&event]))),
            "sync" => {
                source.offer(&event).await.unwrap();
                self.folder.run(&["sync", &self.source.url]);
            }
            "member's mirror" => Box::pin(self.mirror_as_member(&event)).await,
            _ => {
                let mirror = format!("[[mirror]]\nurl = '{}'\ndirection = 'down'", self.source.url);
                self.stop().await;
                self.start(&mirror).await;
                source.offer(&event).await.unwrap();
            }
        }
        if !is_in_shed || self.model.has_shed() {
            until(async || self.stored().contains(&event.id().to_string())).await;
        }
        if way.ends_with("mirror") {
            self.stop().await;
            self.start("").await;
        }
    }

    async fn act(&mut self) {
        match self.random.below(10) {
            0..3 => Box::pin(self.send_private()).await,
            3..6 => {
                // A reply to a note of another relay is public.
                let id = self.post(NOTE, &[&format!("e {}", "ab".repeat(32))]).await;
                self.model.notes.present.insert(id);
                let file = format!("file {}", self.uploads.len());
                println!("a note and {file}");
                assert_eq!(upload(&self.served().relay, ANN, file.as_bytes()).status, 201);
                self.model.files.present.insert(file.clone());
                self.uploads.push(file);
            }
            6..8 => {
                println!("a note and a file are deleted");
                if let Some(id) = self.model.notes.delete_one() {
                    self.post(5, &[&format!("e {id}")]).await;
                }
                if let Some(file) = self.model.files.delete_one() {
                    assert_eq!(delete(&self.served().relay, ANN, file.as_bytes()), 204);
                }
            }
            _ => {
                println!("the room is deleted or brought back");
                if self.model.has_shed() {
                    self.post(9008, &["h shed"]).await;
                } else {
                    self.folder.ok(&["room", "undelete", "shed"]);
                    self.post(9, &["h shed"]).await;
                }
                self.model.shed_changes += 1;
            }
        }
        self.assert_nothing_leaked().await;
    }

    fn back_up(&mut self) {
        let name = format!("backup-{}.db", self.backups.len());
        println!("{name} is made");
        if self.database.is_some() {
            self.folder.ok(&["copy", &name]);
            let media = self.folder.path(&format!("{name}-media"));
            fs::create_dir(&media).unwrap();
            for file in self.folder.path("files").read_dir().unwrap().flatten() {
                // The relay may be removing the bytes of a deleted file.
                let _removed = fs::hard_link(file.path(), media.join(file.file_name()));
            }
        } else {
            self.folder.ok(&["backup", &name]);
        }
        let events = self.find(&json!({}), &["--store", &name]);
        let backup = Backup {
            name,
            model: self.model.clone(),
            events,
        };
        self.backups.push(backup);
    }

    fn merge(&mut self, backup: &Backup) {
        println!("{} is merged", backup.name);
        let missing = &backup.events - &self.stored();
        let done = self.folder.run(&["restore", "--merge", &backup.name, "--json"]);
        let report: Value = serde_json::from_str(&done.stdout).unwrap();
        let withheld = report["withheld"].as_u64().unwrap();
        assert_eq!(done.code, Some(if withheld == 0 { 0 } else { 3 }), "{done:?}");
        assert!(
            withheld == 0 || self.model.has_shed() && !backup.model.has_shed(),
            "{report}"
        );
        // A merge takes none of the relay's own events, although it may sign an identical one.
        let merged = (&missing & &self.stored_by_member()).len() as u64;
        assert_eq!(report["merged"], merged, "{report}");
        assert_eq!(
            report["left_out"],
            missing.len() as u64 - merged - withheld,
            "{report}"
        );
        self.model.merge(&backup.model);
    }

    /// Returns the report of the restore.
    fn replace_store(&mut self, backup: &str, is_lost: bool) -> Value {
        if is_lost {
            fs::remove_dir_all(self.folder.path("files")).unwrap();
            for name in ["esker.db", "esker.db-wal", "esker.db-shm"] {
                let _missing = fs::remove_file(self.folder.path(name));
            }
        }
        let Some(previous) = self.database.take() else {
            return self.folder.json(&["restore", backup]);
        };
        let restored = Database::new();
        self.folder.ok(&["copy", "--store", backup, &restored.url()]);
        self.database = Some(restored);
        self.configure("");
        let report = if is_lost {
            self.folder.json(&["restore", "--in-place"])
        } else {
            self.folder
                .json(&["restore", "--in-place", "--previous", &previous.url()])
        };
        // The database has only the records of the files.
        self.folder.ok(&["restore", "--merge", backup]);
        report
    }

    async fn restore(&mut self, backup: &Backup, is_lost: bool) {
        println!("{} is restored; the store is lost: {is_lost}", backup.name);
        self.stop().await;
        let before = self.stored_by_member();
        let report = self.replace_store(&backup.name, is_lost);
        let previous = std::mem::replace(&mut self.model, backup.model.clone());
        if !is_lost {
            self.model.carry_over(&previous);
            let lost = (&before - &self.stored()).len() as u64;
            let row = report["lost"]
                .as_array()
                .unwrap()
                .iter()
                .find(|row| row["what"] == "events");
            let reported = row.map_or(0, |row| row["count"].as_u64().unwrap());
            assert_eq!(reported, lost, "{report}");
        }
        self.start("").await;
    }

    async fn compare(&mut self) {
        self.folder.ok(&["check"]);
        self.assert_nothing_leaked().await;
        let Served { relay, member, .. } = self.served.as_mut().unwrap();
        let mut outsider = Client::connect(relay).await;
        let notes = &self.model.notes.present;
        for filter in [json!({ "kinds": [NOTE] }), json!({ "ids": notes })] {
            assert_eq!(outsider.count(filter).await, notes.len() as u64);
        }
        for file in &self.uploads {
            let expected = if self.model.files.present.contains(file) {
                200
            } else {
                404
            };
            assert_eq!(status(relay, file.as_bytes()), expected, "{file}");
        }
        let rooms = member.count(json!({ "kinds": [39002] })).await;
        assert_eq!(rooms, 1 + u64::from(self.model.has_shed()));
    }
}

async fn run(seed: u64, database: Option<Database>) {
    println!("seed {seed}");
    let source = Folder::new();
    source.write("esker.toml", QUIET);
    let private_source = Folder::new();
    private_source.write("esker.toml", format!("{QUIET}rooms.enabled = true"));
    let mut run = Run {
        served: None,
        source: Relay::start(&source, &[]),
        private_source: Relay::start(&private_source, &[]),
        folder: Folder::new(),
        database,
        random: Random::new(seed),
        model: Model::default(),
        backups: Vec::new(),
        unsent: Vec::new(),
        uploads: Vec::new(),
        signed: 0,
    };
    run.start("").await;
    for room in ["h den", "h shed"] {
        run.post(9007, &[room, "private"]).await;
        run.post_elsewhere(9007, &[room, "private"]).await;
    }
    run.back_up();
    for round in 0..scaled(3, 9) {
        for step in 0..4 {
            Box::pin(run.act()).await;
            if step == 2 {
                run.back_up();
            }
        }
        let backup = run.random.pick(&run.backups);
        match (seed + round) % 3 {
            2 => run.merge(&backup),
            way => Box::pin(run.restore(&backup, way == 0)).await,
        }
        run.compare().await;
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn relay_168_recoveries_agree_with_the_model_on_sqlite() {
    for seed in seeds(scaled(0..2, 0..6)) {
        Box::pin(run(seed, None)).await;
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn relay_168_recoveries_agree_with_the_model_on_postgres() {
    for seed in seeds(scaled(102..103, 102..105)) {
        Box::pin(run(seed, Some(Database::new()))).await;
    }
}
