//! The relay's state as a whole: its parts, their damage, requests to vanish, and copies (RELAY-100 to 103).

use std::sync::Arc;

use esker_coord::sqlite::rusqlite::{Connection, params};
use esker_coord_runtime::{JobPage, Phase, QueueOptions};
use esker_events_api::Clock;
use esker_nostr::{Event, EventFields, Filter, Keys};
use esker_relay::{
    Builder, Hook, Keep,
    internal::{Change, CopySource, Invite, Item, Operator, Subject, Value, copy_store},
};
use serde_json::json;

use super::{
    nodes::{Engine, Nodes, community, open},
    person::tags,
};
use crate::support::{NOW, key, until};

on_every_engine! {
    relay_102_a_member_who_vanishes_is_gone_from_every_part,
    relay_102_neither_an_invite_nor_an_undo_outlives_a_request,
    relay_102_a_membership_from_the_future_ends_too,
    relay_97_a_membership_comes_back_with_the_clock,
    relay_67_bans_can_be_undone_however_many_changes_follow,
}

fn allow(subject: Subject, entry: &str) -> Change {
    Change::new(subject, entry, Some(Value::Allowed("a friend".into())))
}

fn ban(seed: u64) -> Change {
    Change::new(Subject::Author, key(seed), Some(Value::Denied(String::new())))
}

/// A bot whose jobs die, and a hook whose jobs wait.
fn busy(builder: Builder) -> Builder {
    let notes = || Filter::default().kinds([1]);
    community(builder)
        .hook(Hook::program("bot", notes(), "exit 1").attempts(1))
        .hook(Hook::queue("mine", notes(), "mine"))
}

async fn jobs(nodes: &Nodes, queue: &str, phase: Option<Phase>) -> Vec<String> {
    let queue = nodes
        .node(0)
        .coordination()
        .queue(queue, QueueOptions::default())
        .unwrap();
    let jobs = queue.jobs(JobPage::default().phase(phase)).await.unwrap();
    let author =
        |job: &esker_coord_runtime::Job| Event::parse(job.payload.as_bytes()).unwrap().pubkey().to_string();
    jobs.iter().map(author).collect()
}

/// Two members, each with a role, a place in a private room, a waiting job and a dead one.
async fn fill(nodes: &Nodes) {
    let commands = nodes.commands().await;
    for seed in [1, 2] {
        commands.change(allow(Subject::Author, &key(seed))).await.unwrap();
        commands
            .change(allow(Subject::Right, &format!("{} moderator", key(seed))))
            .await
            .unwrap();
        let by = Operator::Key(Keys::from_seed(seed).public());
        commands
            .invite(Invite::new(Some(format!("code {seed}")), by))
            .await
            .unwrap();
    }

    let mut ada = nodes.person(0, 1).await;
    let mut bob = nodes.person(0, 2).await;
    ada.does(9007, &["h den", "private"]).await;
    ada.does(9007, &["h hall"]).await;
    bob.does(9021, &["h den"]).await;
    for person in [&mut ada, &mut bob] {
        person.does(1, &[]).await;
        person.does(9, &["h den"]).await;
        person.does(9, &["h hall"]).await;
    }

    until(async || jobs(nodes, "hook.bot", Some(Phase::Dead)).await.len() == 2).await;
}

async fn relay_102_a_member_who_vanishes_is_gone_from_every_part(engine: Engine) {
    let mut nodes = Nodes::start(engine, busy).await;
    // Commands date their changes by the system's clock.
    let now = Clock::system().now();
    nodes.clock.set(now);
    fill(&nodes).await;
    nodes.commands().await.change(ban(3)).await.unwrap();
    nodes.person(1, 2).await.does(62, &["relay ALL_RELAYS"]).await;
    // Neither a request for another relay nor an old one ends a membership, and none lifts a ban.
    let elsewhere = Keys::from_seed(1).sign(62, now, &[vec!["relay", "wss://other.example"]], "");
    let request = |seed| Keys::from_seed(seed).sign(62, now - 301, &[vec!["relay", "ALL_RELAYS"]], "");
    nodes.relay(0).store(&[request(1), request(3)]).await;
    let store = Arc::clone(nodes.node(0).store());
    store.insert(Arc::new(elsewhere)).await;
    let requests = || esker_events_api::Query::new([Filter::default().kinds([62])]);
    let newest = store
        .page(requests())
        .await
        .unwrap()
        .offsets
        .into_iter()
        .max()
        .unwrap();
    let progress = async || store.log().state_of("relay.vanished".into()).await.unwrap();
    until(async || progress().await == Some(newest.to_string().into_bytes())).await;

    nodes.restart(1).await;
    let commands = nodes.commands().await;
    let mut named: Vec<_> = commands
        .changes(100)
        .into_iter()
        .map(|made| made.change.entry)
        .collect();
    named.extend(
        commands
            .entries(Subject::Author)
            .into_iter()
            .map(|(entry, _)| entry),
    );
    named.extend(
        commands
            .entries(Subject::Right)
            .into_iter()
            .map(|(entry, _)| entry),
    );
    let mentions = |seed| named.iter().filter(|entry| entry.contains(&key(seed))).count();
    assert_eq!([1, 2, 3].map(mentions), [4, 0, 2]);
    assert_eq!(
        commands
            .invites()
            .iter()
            .map(|invite| &*invite.code)
            .collect::<Vec<_>>(),
        ["code 1"]
    );
    assert_eq!(jobs(&nodes, "hook.bot", Some(Phase::Dead)).await, [key(1)]);
    assert_eq!(jobs(&nodes, "mine", None).await, [key(1)]);
    let visible = nodes
        .person(1, 1)
        .await
        .find(json!({ "limit": 500 }))
        .await
        .unwrap();
    let naming = visible
        .iter()
        .filter(|event| String::from_utf8_lossy(event.json()).contains(&key(2)));
    assert_eq!(naming.map(Event::kind).collect::<Vec<_>>(), [62]);
    nodes.check().await;
}

async fn relay_102_neither_an_invite_nor_an_undo_outlives_a_request(engine: Engine) {
    let nodes = Nodes::start(engine, community).await;
    let commands = nodes.commands().await;
    commands.change(allow(Subject::Author, &key(3))).await.unwrap();
    nodes.person(0, 3).await.does(1, &[]).await;
    let case = commands.change(ban(3)).await.unwrap();
    commands.carry_out(case).await.unwrap();
    let mut ada = nodes.person(0, 1).await;
    let mut bob = nodes.person(0, 2).await;
    ada.does(9007, &["h den", "closed"]).await;
    ada.does(9000, &["h den", &format!("p {} admin", key(2))]).await;
    ada.does(9009, &["h den", "code hers"]).await;
    bob.does(9009, &["h den", "code his"]).await;
    nodes.person(0, 3).await.does(62, &["relay ALL_RELAYS"]).await;
    bob.does(62, &["relay ALL_RELAYS"]).await;
    let ada = tokio::sync::Mutex::new(ada);
    until(async || tags(&ada.lock().await.list(39_002, "den").await, "p").len() == 1).await;

    let mut guest = nodes.person(0, 4).await;
    guest.cannot(9021, &["h den", "code his"], "closed").await;
    guest.does(9021, &["h den", "code hers"]).await;
    guest.does(62, &["relay ALL_RELAYS"]).await;
    until(async || tags(&ada.lock().await.list(39_002, "den").await, "p").len() == 1).await;
    nodes.person(0, 5).await.does(9021, &["h den", "code hers"]).await;
    let commands = nodes.commands().await;
    assert_eq!(commands.changes(9).len(), 1);
    commands.undo(case).await.unwrap();
    assert_eq!(commands.entries(Subject::Author), []);
}

async fn relay_102_a_membership_from_the_future_ends_too(engine: Engine) {
    let nodes = Nodes::start(engine, community).await;
    let commands = nodes.commands().await;
    commands.change(allow(Subject::Author, &key(1))).await.unwrap();
    nodes.node(0).refresh().await.unwrap();
    nodes.person(0, 1).await.does(62, &["relay ALL_RELAYS"]).await;
    until(async || nodes.commands().await.entries(Subject::Author).is_empty()).await;
}

async fn relay_97_a_membership_comes_back_with_the_clock(engine: Engine) {
    const YEARS: i64 = 2 * 365 * 86_400;
    let mut nodes = Nodes::start(engine, community).await;
    for seed in [1, 2] {
        let mut invite = Invite::new(Some(seed.to_string()), Operator::Local);
        (invite.role, invite.member_secs) = (Some("moderator".into()), Some(1000));
        nodes.commands().await.invite(invite).await.unwrap();
        nodes
            .person(0, seed)
            .await
            .does(28_934, &[&format!("claim {seed}")])
            .await;
    }

    let listed = async |nodes: &Nodes| {
        let found = nodes
            .node(0)
            .store()
            .query([Filter::default().kinds([13_534])].into())
            .await
            .unwrap();
        let list = Event::parse(&found[0]).unwrap();
        (
            [1, 2].map(|seed| tags(&list, "member").contains(&format!("{} moderator", key(seed)))),
            list.created_at(),
        )
    };
    assert_eq!(listed(&nodes).await.0, [true, true]);

    nodes.clock.set(NOW + YEARS);
    until(async || listed(&nodes).await.0 == [false, false]).await;
    nodes.commands().await.change(ban(2)).await.unwrap();

    // Neither a clock that is far behind nor a later decision is overruled.
    for (now, expected) in [(1, [false, false]), (NOW + 10, [true, false])] {
        nodes.stop(0).await;
        nodes.stop(1).await;
        nodes.clock.set(now);
        nodes.resume(0).await;
        nodes.resume(1).await;
        assert_eq!(listed(&nodes).await.0, expected);
    }

    assert!(listed(&nodes).await.1 < NOW + 100);
    let until = nodes.commands().await.member_until(&Keys::from_seed(1).public());
    assert_eq!(until, Some(NOW + 1000));
}

async fn relay_67_bans_can_be_undone_however_many_changes_follow(engine: Engine) {
    let nodes = Nodes::start(engine, |builder| builder).await;
    let bans: Vec<_> = (0..1200).map(|number| format!("{number:064x}")).collect();
    let stream = nodes.node(0).coordination().stream("relay.settings").unwrap();
    for keys in bans.chunks(400) {
        let change = |key| json!({ "change": { "subject": "author", "entry": key, "value": { "denied": "" }, "by": "", "at": NOW } });
        let records = keys
            .iter()
            .map(change)
            .chain([json!({ "together": { "changes": 400 } })]);
        stream
            .publish_batch(records.map(|record| record.to_string()))
            .await
            .unwrap();
    }

    let commands = nodes.commands().await;
    let mut actions: Vec<_> = commands.changes(2000).iter().map(|made| made.action).collect();
    actions.dedup();
    for action in actions {
        let numbers: Vec<_> = commands
            .action_of(action)
            .iter()
            .map(|made| made.number)
            .collect();
        assert_eq!(numbers.len(), 400);
        commands.undo_all(&numbers).await.unwrap();
    }

    assert_eq!(commands.entries(Subject::Author), []);
}

fn sql(nodes: &Nodes) -> Connection {
    Connection::open(nodes.folder.path().join("esker.db")).unwrap()
}

fn names(sql: &Connection, query: &str) -> Vec<String> {
    let mut statement = sql.prepare(query).unwrap();
    let names = statement.query_map([], |row| row.get(0)).unwrap();
    names.map(Result::unwrap).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn relay_100_everything_in_a_busy_store_belongs_to_a_part_and_is_copied() {
    type ToItem = fn(&str) -> Item<'_>;
    /// The tables whose rows no copy needs, or that it derives from the events.
    const OWN_TO_A_STORE: [&str; 6] = [
        "wakes",
        "locks",
        "event_consumers",
        "event_removals",
        "event_followers",
        "removed_events",
    ];
    let mut nodes = Nodes::start(Engine::Sqlite, |builder| {
        let keep = Keep {
            days: Some(30),
            kinds: [7].into_iter().collect(),
            group: None,
        };
        busy(builder).rules(|rules| rules.retention.rules = vec![keep])
    })
    .await;
    fill(&nodes).await;
    let events = [(1, NOW), (7, 1)].map(|(kind, at)| Keys::from_seed(3).sign::<&str>(kind, at, &[], ""));
    nodes.relay(0).store(&events).await;
    nodes.clock.advance(3600);
    let quarantine = nodes.node(0).store().quarantine().unwrap();
    until(async || quarantine.cases().await.unwrap().len() == 1).await;
    let commands = nodes.commands().await;
    let case = commands.change(ban(3)).await.unwrap();
    commands.carry_out(case).await.unwrap();
    commands
        .carry_out(commands.undo(case).await.unwrap())
        .await
        .unwrap();
    nodes.person(0, 4).await.does(62, &["relay ALL_RELAYS"]).await;
    esker_relay::internal::sign_in_path(nodes.node(0).coordination(), nodes.clock.clone())
        .await
        .unwrap();
    let source = sql(&nodes);
    let blobs = || names(&source, "SELECT name FROM esker_event_reader_states");
    until(async || {
        ["relay.vanished", "relay.services"]
            .iter()
            .all(|name| blobs().iter().any(|blob| blob == name))
    })
    .await;
    until(async || jobs(&nodes, "hook.bot", None).await.is_empty()).await;
    nodes.stop(0).await;
    nodes.stop(1).await;

    let path = nodes.folder.path().join("copy.db");
    let from = open(nodes.folder.path().join("esker.db").to_str().unwrap()).await;
    let mut copy = copy_store(
        esker_relay::internal::Relay(from.0, from.1, esker_relay::internal::Setup::default()),
        open(path.to_str().unwrap()).await,
        CopySource::Relay,
        true,
    )
    .await
    .unwrap();
    while !copy.copy_events().await.unwrap() {}
    copy.copy_state().await.unwrap();
    assert_eq!(copy.omissions(), Vec::<String>::new());
    let target = Connection::open(path).unwrap();

    let kinds: [(&str, ToItem, &[&str]); 5] = [
        ("streams", |name| Item::Stream(name), &[]),
        ("queues", |name| Item::Queue(name), &[]),
        ("locks", |name| Item::Lock(name), &["relay.leader"]),
        ("secrets", |name| Item::Secret(name), &["relay.sessions"]),
        (
            "event_reader_states",
            |name| Item::Blob(name),
            &["audiences", "relay.services", "relay.restored."],
        ),
    ];
    for (table, item, left) in kinds {
        let query = format!("SELECT name FROM esker_{table} WHERE name <> 'mine'");
        let copied = names(&target, &query);
        assert!(!names(&source, &query).is_empty() && copied.iter().all(|name| commands.owns(item(name))));
        for name in names(&source, &query) {
            assert!(commands.owns(item(&name)), "`{name}` belongs to no part");
            assert_eq!(
                copied.contains(&name),
                !left.iter().any(|left| name.starts_with(left)),
                "{name}"
            );
        }
    }
    assert!(!commands.owns(Item::Queue("mine")) && !commands.owns(Item::Blob("an app's")));
    for table in names(
        &source,
        "SELECT substr(name, 7) FROM sqlite_schema WHERE type = 'table' AND name LIKE 'esker%'",
    ) {
        let rows = |sql| names(sql, &format!("SELECT '' || count(*) FROM esker_{table}"));
        let is_derived =
            table.starts_with("tag_") || table.starts_with("event_sum") || table == "event_kinds";
        let is_listed = kinds.iter().any(|(listed, ..)| *listed == table);
        if !is_derived && !is_listed && !OWN_TO_A_STORE.contains(&&*table) {
            assert_eq!(rows(&target), rows(&source), "the rows of `{table}`");
        }
    }
}

async fn problems(nodes: &Nodes, repair: bool) -> Vec<String> {
    let found = nodes.commands().await.check(repair).await.unwrap();
    assert!(
        found.iter().all(|problem| problem.is_repaired == repair),
        "{found:?}"
    );
    found.into_iter().map(|problem| problem.text).collect()
}

/// Stops the nodes, changes the file, and starts one again.
async fn damage(nodes: &mut Nodes, change: impl FnOnce(&Connection)) {
    nodes.stop(0).await;
    change(&sql(nodes));
    nodes.resume(0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn relay_101_a_damaged_ban_stays_in_force_and_an_unreadable_one_closes_the_relay() {
    const FLIP: &str = "payload = CAST(replace(CAST(payload AS TEXT), 'denied', 'denies') AS BLOB)";
    let mut nodes = Nodes::start(Engine::Sqlite, |builder| builder).await;
    nodes.stop(1).await;
    nodes.person(0, 1).await.does(1, &[]).await;
    let commands = nodes.commands().await;
    commands
        .carry_out(commands.change(ban(1)).await.unwrap())
        .await
        .unwrap();
    let update = |change: &str| {
        let statement = format!("UPDATE esker_stream_events SET {change} WHERE stream_and_offset & 255 = 1");
        move |sql: &Connection| assert_eq!(sql.execute(&statement, []), Ok(1))
    };
    // An older release wrote no key. The leader adds it.
    damage(&mut nodes, update("key = NULL")).await;
    until(async || {
        names(
            &sql(&nodes),
            "SELECT '' FROM esker_stream_events WHERE key IS NULL",
        )
        .is_empty()
    })
    .await;

    for change in [FLIP, "key = CAST(x'ff' AS TEXT) || substr(key, 2)"] {
        damage(&mut nodes, update(change)).await;
        nodes.person(0, 1).await.cannot(1, &["t new"], "blocked").await;
        nodes.person(0, 2).await.does(1, &[]).await;
        for repair in [false, true] {
            assert!(
                problems(&nodes, repair).await[0].contains("record 1 of the relay's settings is damaged")
            );
        }
        assert_eq!(problems(&nodes, false).await.len(), 0);
    }

    damage(&mut nodes, update(&format!("{FLIP}, key = NULL"))).await;
    for seed in [1, 2] {
        let mut person = nodes.person(0, seed).await;
        person.cannot(1, &["t closed"], "settings are damaged").await;
        assert!(
            person
                .find(json!({}))
                .await
                .unwrap_err()
                .contains("settings are damaged")
        );
    }
    let mut operator = nodes.person(0, crate::administration::OPERATOR).await;
    assert_eq!(
        operator.find(json!({ "authors": [key(1)] })).await.unwrap().len(),
        0
    );
    for repair in [false, true] {
        assert!(problems(&nodes, repair).await[0].contains("cannot be read"));
    }
    nodes.node(0).refresh().await.unwrap();
    nodes.person(0, 2).await.does(1, &["t open"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn relay_101_a_flipped_bit_in_a_rooms_record_closes_that_room_until_it_is_repaired() {
    let mut nodes = Nodes::start(Engine::Sqlite, community).await;
    nodes.stop(1).await;
    let mut ada = nodes.person(0, 1).await;
    ada.does(9007, &["h hall"]).await;
    ada.does(9007, &["h den"]).await;
    ada.does(9, &["h hall"]).await;
    ada.does(9, &["h den"]).await;
    ada.does(9002, &["h den", "private"]).await;

    let last = "SELECT seq, json FROM esker_events WHERE kind = 9029 ORDER BY seq DESC";
    let (seq, json): (i64, Vec<u8>) = sql(&nodes).query_row(last, [], |row| row.try_into()).unwrap();
    let write = |json: Vec<u8>| {
        move |sql: &Connection| {
            sql.execute(
                "UPDATE esker_events SET json = ?2 WHERE seq = ?1",
                params![seq, json],
            )
            .unwrap();
        }
    };
    let flipped = |byte: usize, bit: usize| {
        let mut json = json.clone();
        json[byte] ^= 1 << bit;
        json
    };
    let place = |text: &str| {
        json.windows(text.len())
            .position(|own| own == text.as_bytes())
            .unwrap()
    };

    let mut flips: Vec<_> = [
        ("9029", 3),
        (r#""n","3""#, 5),
        ("pubkey", 20),
        ("content", 3),
        ("den", 1),
        ("about", 1),
    ]
    .map(|(text, offset)| (place(text) + offset, 0))
    .into();
    // The signature is no part of the id, and `esker check` verifies it.
    let step = esker_testing::thorough::scaled(61, 3);
    flips.extend((0..place(r#""sig""#)).step_by(step).map(|byte| (byte, byte % 8)));
    flips.push((place("private") + 2, 1));

    let seen = async |nodes: &Nodes, seed| {
        let found = nodes
            .person(0, seed)
            .await
            .find(json!({ "kinds": [9] }))
            .await
            .unwrap();
        super::person::sorted(found.iter().flat_map(|event| tags(event, "h")))
    };

    for (byte, bit) in flips {
        damage(&mut nodes, write(flipped(byte, bit))).await;
        assert_eq!(seen(&nodes, 2).await, ["hall"], "bit {bit} of byte {byte}");
        let found = problems(&nodes, false).await;
        let is_harmless = found.is_empty() && seen(&nodes, 1).await.len() == 2;
        assert!(
            is_harmless || found[0].contains("closes 1 rooms `den`"),
            "bit {bit} of byte {byte}: {found:?}"
        );
    }

    nodes
        .person(0, 1)
        .await
        .cannot(9, &["h den", "t x"], "damaged")
        .await;

    assert_eq!(problems(&nodes, true).await.len(), 1);
    for _ in 0..2 {
        nodes.node(0).refresh().await.unwrap();
        assert_eq!(
            [seen(&nodes, 1).await, seen(&nodes, 2).await],
            [vec!["den", "hall"], vec!["hall"]]
        );
        nodes.check().await;
        nodes.restart(0).await;
    }
    nodes
        .person(0, 1)
        .await
        .does(9002, &["h den", "private", "name Den"])
        .await;
}
