//! Flipped bits and lost pages (STORE-K12, K13, RELAY-101).

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io::Read as _,
    os::fd::AsFd as _,
    time::Duration,
};

use esker_db_sqlite::rusqlite::Connection;
use esker_nostr::{Event, EventFields as _};
use esker_testing::{postgres::Database, random::Random, thorough::scaled};
use serde_json::json;

use super::{
    COMMUNITY, ask, damage, folder, health, hooked_jobs, ids, ids_in, key, notes, offer, root_page, sign, sql,
};
use crate::support::{Client, Folder, Relay, lines, note, until};

#[tokio::test]
#[ignore = "needs PostgreSQL; slow"]
async fn store_k12_a_damaged_event_is_skipped_by_every_reader_and_set_aside_with_what_it_blocks() {
    let database = Database::new();
    for store in ["esker.db", &database.url()] {
        let folder = folder(&format!("store = '{store}'"));
        let (intact, withdrawn) = (
            notes("intact", 9),
            [
                note(2, 1_700_000_000, "deleted"),
                note(3, 1_700_000_000, "vanished"),
            ],
        );
        let victims = [
            note(1, 1_700_000_004, "victim"),
            sign(2, 5, &[&format!("e {}", withdrawn[0].id())], "victim"),
            sign(3, 62, &["relay ALL_RELAYS"], "victim"),
        ];
        folder.pipe(
            &["import", "-"],
            &lines(intact[..4].iter().chain(&victims).chain(&intact[4..])),
        );
        folder.ok(&["copy", "saved.db"]);
        if store == "esker.db" {
            assert_eq!(folder.run(&["backup", "intact.db"]).stderr, "");
            damage(&folder.path(store), "victim");
            assert!(
                folder
                    .run(&["backup", "damaged.db"])
                    .stderr
                    .contains("keep your older backups")
            );
        } else {
            let flip = "UPDATE esker.events SET json = set_byte(json, position('victim' IN json), 233) WHERE position('victim' IN json) > 0";
            database.client().await.batch_execute(flip).await.unwrap();
        }

        let exported = folder.run(&["export"]);
        assert_eq!((exported.code, ids_in(&exported.stdout)), (Some(3), ids(&intact)));
        assert_eq!(folder.run(&["copy", "rescued.db"]).code, Some(3));
        assert_eq!(
            ids_in(&folder.ok(&["export", "--store", "rescued.db"])),
            ids(&intact)
        );
        folder.ok(&["reindex"]);
        let relay = Relay::start(&folder, &[]);
        let mut client = Client::connect(&relay).await;
        for filter in [
            json!({}),
            json!({ "#t": ["esker"] }),
            json!({ "search": "intact" }),
        ] {
            assert_eq!(ask(&mut client, filter).await.len(), 9);
        }
        client.send(&json!(["CHANGES", "c", {}])).await;
        for expected in [["EVENT"; 9].as_slice(), &["EOSE"]].concat() {
            assert_eq!(client.next().await.unwrap()[2], expected);
        }
        assert_eq!(
            health(&relay, "damage")["found"],
            "this node skips 3 damaged events"
        );
        assert_eq!(
            folder.json(&["delete", r#"{"kinds":[1],"since":1700000004,"until":1700000004}"#])["deleted"],
            1
        );

        let mut client = Client::connect(&relay).await;
        for (flag, code, aside) in [
            ("--no-verify", 1, 0),
            ("--repair", 1, 0),
            ("--set-aside", 0, 3),
            ("--repair", 0, 0),
        ] {
            let checked = folder.run(&["check", flag, "--json"]);
            let report: serde_json::Value = serde_json::from_str(&checked.stdout).unwrap();
            assert_eq!(
                (checked.code, &report["set_aside"]),
                (Some(code), &json!(aside)),
                "{flag}: {checked:?}"
            );
            for event in &withdrawn {
                assert!(
                    client.offer(event).await.unwrap_err().starts_with("blocked:"),
                    "{flag}"
                );
            }
        }
        client.offer(&note(2, 1_700_000_000, "another")).await.unwrap();
        assert!(folder.ok(&["check"]).contains("checked 9 events"));
        until(async || health(&relay, "damage")["status"] == "ok").await;
        assert_eq!(
            folder.json(&["restore", "--merge", "saved.db"])["merged"],
            3,
            "the request to vanish blocks itself"
        );
        folder.ok(&["check"]);
    }
    let kept = "SELECT count(*) FROM esker.damaged_events WHERE length(json) > 300";
    let kept = database.client().await.query_one(kept, &[]).await;
    assert_eq!(kept.unwrap().get::<_, i64>(0), 3);
}

/// The pages of a tree, each with whether it is an inner one.
fn pages_of(file: &[u8], root: usize) -> Vec<(usize, bool)> {
    let page = &file[(root - 1) * 4096..];
    let number = |at: usize, size| {
        page[at..at + size]
            .iter()
            .fold(0, |number, byte| number << 8 | usize::from(*byte))
    };
    let header = if root == 1 { 100 } else { 0 };
    let is_inner = page[header] < 10;
    let mut pages = vec![(root, is_inner)];
    if is_inner {
        let cells = (0..number(header + 3, 2)).map(|cell| number(header + 12 + 2 * cell, 2));
        pages.extend(
            cells
                .chain([header + 8])
                .flat_map(|at| pages_of(file, number(at, 4))),
        );
    }
    pages
}

#[test]
#[ignore = "slow"]
fn store_k12_an_export_saves_nearly_all_events_whichever_page_is_lost() {
    let folder = folder("search.enabled = false");
    let events: Vec<_> = (0..600)
        .map(|n| {
            note(
                n % 7,
                1_700_000_000 + n.cast_signed(),
                &"x".repeat([50, 9000][usize::from(n % 200 == 0)]),
            )
        })
        .collect();
    folder.pipe(&["import", "-"], &lines(&events));
    let (pristine, all) = (folder.read("esker.db"), ids(&events));
    let file = Connection::open(folder.path("esker.db")).unwrap();
    // Pages that are in no tree hold the ends of long rows.
    let mut pages: BTreeMap<_, _> = (1..=pristine.len() / 4096)
        .map(|page| (page, (String::new(), false)))
        .collect();
    let roots = "SELECT rootpage, name FROM sqlite_schema WHERE rootpage > 0 UNION SELECT 1, 'sqlite_schema'";
    for root in file
        .prepare(roots)
        .unwrap()
        .query_map([], |row| row.try_into())
        .unwrap()
    {
        let (root, table): (u32, String) = root.unwrap();
        let tree = pages_of(&pristine, root as usize).into_iter();
        pages.extend(tree.map(|(page, is_inner)| (page, (table.clone(), is_inner))));
    }
    drop(file);
    let (mut fatal, mut tried) = (BTreeSet::new(), Vec::new());
    for (page, (table, is_inner)) in pages {
        tried.push((table.clone(), is_inner));
        if tried
            .iter()
            .filter(|other| other.0 == table && other.1 == is_inner)
            .count()
            > scaled(3, usize::MAX)
        {
            continue;
        }
        let mut bytes = pristine.clone();
        bytes[(page - 1) * 4096..page * 4096].fill(0);
        let copy = super::folder("search.enabled = false");
        copy.write("esker.db", bytes);
        let exported = copy.run(&["export"]);
        let saved = ids_in(&exported.stdout);
        assert!(saved.is_subset(&all) && saved.len() == exported.stdout.lines().count());
        assert!(
            exported.code != Some(0) || saved == all,
            "{table}: {}",
            exported.stderr
        );
        if saved.len() < 580 {
            fatal.insert(table + if is_inner { " (inner page)" } else { "" });
        }
    }
    let essential = [
        "esker_event_removals",
        "esker_event_store",
        "esker_events (inner page)",
        "esker_schema",
        "esker_vanishing",
        "sqlite_schema",
        "sqlite_schema (inner page)",
        "sqlite_sequence",
    ];
    assert_eq!(fatal, essential.map(str::to_owned).into());
}

#[tokio::test]
#[ignore = "slow"]
async fn relay_101_a_missing_or_misplaced_record_of_the_settings_closes_the_relay() {
    let lost = |record| format!("DELETE FROM esker_stream_events WHERE stream_and_offset & 255 = {record}");
    let moved = |by| {
        format!(
            "UPDATE esker_stream_events SET stream_and_offset = stream_and_offset + {by} WHERE stream_and_offset & 255 = 3"
        )
    };
    for (damage, record) in [
        (lost(2), 2),
        (lost(3), 3),
        (moved(4), 3),
        (moved(1 << 24), (1 << 24) + 4),
        ("UPDATE esker_streams SET last_offset = 2".to_owned(), 4),
    ] {
        let folder = folder("search.enabled = false");
        folder.pipe(&["import", "-"], &lines(&notes("first", 1)));
        for kind in ["7", "8", "9"] {
            folder.ok(&["ban", "--kind", kind]);
        }
        sql(&folder.path("esker.db"), &damage);
        let relay = Relay::start(&folder, &[]);
        let mut client = Client::connect(&relay).await;
        assert!(client.offer(&sign(1, 1, &[], "")).await.is_err());
        assert_eq!(health(&relay, "damage")["status"], "problem");
        assert!(
            folder
                .run(&["check"])
                .stdout
                .contains(&format!("record {record} of"))
        );
        folder.ok(&["check", "--repair"]);
        until(async || client.offer(&sign(1, 1, &[], "")).await.is_ok()).await;
        folder.ok(&["check"]);
        folder.ok(&["ban", "--kind", "1"]);
        until(async || client.offer(&sign(2, 1, &[], "")).await.is_err()).await;
    }
}

#[test]
fn relay_101_records_of_the_settings_that_are_out_of_order_give_an_error() {
    let folder = folder("search.enabled = false");
    folder.pipe(&["import", "-"], &lines(&notes("first", 1)));
    for kind in ["7", "8", "9"] {
        folder.ok(&["ban", "--kind", kind]);
    }
    // The key of the first stream's second record, as SQLite writes it, becomes that of its tenth.
    let mut bytes = folder.read("esker.db");
    let places: Vec<_> = memchr::memmem::find_iter(&bytes, b"\xa0\x80\x80\x80\x80\x02").collect();
    assert!(!places.is_empty());
    for place in places {
        bytes[place + 5] ^= 8;
    }
    folder.write("esker.db", bytes);
    let listed = folder.run(&["ban"]);
    assert_eq!(listed.code, Some(1));
    assert!(
        listed.stderr.contains("out of order; run `esker check`"),
        "{}",
        listed.stderr
    );
    assert_eq!(folder.run(&["check"]).code, Some(1));
}

#[tokio::test]
async fn store_k12_damaged_positions_of_hooks_keep_no_client_out() {
    let folder = folder("search.enabled = false\n[[hook]]\nname = 'h'\nqueue = 'hooked'");
    for word in ["before", "after"] {
        let (relay, events) = (Relay::start(&folder, &[]), notes(word, 1));
        offer(&relay, &events).await;
        let id = events[0].id().to_string();
        until(async || hooked_jobs(&folder).contains(&id)).await;
        assert!(relay.stop().success());
        sql(
            &folder.path("esker.db"),
            "UPDATE esker_event_reader_states SET state = x'7b' WHERE name = 'relay.hooks'",
        );
    }
}

/// A closed store with every feature, and the events in it that a stranger must not get.
async fn with_every_feature() -> (Folder, Vec<Event>) {
    let folder = folder(&format!(
        "{COMMUNITY}[[hook]]\nname = 'h'\nqueue = 'hooked'\nfilter = {{ kinds = [1] }}"
    ));
    let relay = Relay::start(&folder, &[]);
    let to = format!("p {}", key(2));
    let private = vec![
        sign(1, 9, &["h pond"], "private"),
        sign(1, 4, &[&to], "private"),
        sign(5, 1059, &[&to], "private"),
        sign(4, 1, &[], "private"),
    ];
    let deleted = sign(2, 1, &[], "private");
    offer(
        &relay,
        &[
            sign(1, 9007, &["h pond"], ""),
            sign(1, 9002, &["h pond", "private"], ""),
            deleted.clone(),
        ],
    )
    .await;
    offer(
        &relay,
        &[
            &private[..],
            &notes("public", 8),
            &[
                sign(1, 0, &[], "{}"),
                sign(1, 30_023, &["d a", "expiration 4000000000"], ""),
            ],
        ]
        .concat(),
    )
    .await;
    offer(
        &relay,
        &[
            sign(2, 5, &[&format!("e {}", deleted.id())], ""),
            sign(3, 62, &["relay ALL_RELAYS"], ""),
        ],
    )
    .await;
    folder.ok(&["ban", &key(4)]);
    folder.ok(&["role", "grant", &key(6), "moderator"]);
    folder.ok(&["invite", "create"]);
    folder.ok(&["allow", "--writers", "allowed"]);
    assert!(relay.stop().success());
    (folder, private)
}

#[tokio::test]
#[ignore = "slow"]
async fn relay_101_no_misplaced_row_of_the_events_keeps_a_command_reading_the_rooms() {
    let (folder, _) = with_every_feature().await;
    let pristine = folder.read("esker.db");
    let leaves = pages_of(&pristine, root_page(&folder, "esker_events"))
        .into_iter()
        .filter(|(_, is_inner)| !is_inner);
    let mut errors = String::new();
    for start in leaves.map(|(page, _)| (page - 1) * 4096) {
        // The rows' places follow the page's header, which has their number.
        for row in 0..usize::from(pristine[start + 4]) {
            let (copy, mut bytes) = (Folder::new(), pristine.clone());
            bytes[start + 9 + 2 * row] ^= 16;
            copy.write("esker.toml", folder.read("esker.toml"));
            copy.write("esker.db", bytes);
            let listed = copy.run(&["room", "list"]);
            assert!(matches!(listed.code, Some(0 | 1)), "{}", listed.stderr);
            errors += &listed.stderr;
        }
    }
    assert!(errors.contains("differ from one query to the next"));
}

#[test]
fn store_k12_an_event_with_the_offset_of_another_stops_no_query_and_no_export_hides_its_loss() {
    let (folder, events) = (folder("search.enabled = false"), notes("intact", 7));
    folder.pipe(&["import", "-"], &lines(&events));
    let page = (root_page(&folder, "esker_events") - 1) * 4096;
    let pristine = folder.read("esker.db");
    // The rows' places follow the page's header. Each row begins with two bytes for its size, and its offset.
    let third = u16::from_be_bytes([pristine[page + 12], pristine[page + 13]]);
    let place = page + usize::from(third) + 2;
    assert_eq!(pristine[place], 3);
    let filter = r##"{"#t":["esker"]}"##;
    for offset in [1, 2, 4, 7] {
        let (copy, mut bytes) = (Folder::new(), pristine.clone());
        bytes[place] = offset;
        copy.write("esker.toml", folder.read("esker.toml"));
        copy.write("esker.db", bytes);
        let found = ids_in(&copy.run(&["query", filter]).stdout);
        assert!(found.len() >= 5 && found.is_subset(&ids(&events)), "{offset}");
        assert_eq!(copy.run(&["check"]).code, Some(1), "{offset}");
        for command in [&["export"][..], &["export", "--filter", filter]] {
            let exported = copy.run(command);
            assert!(ids_in(&exported.stdout).len() >= 5, "{offset}");
            assert_eq!(exported.code, Some(3), "{offset}");
        }
        let copied = copy.run(&["copy", "rescued.db"]);
        assert_eq!(copied.code, Some(3), "{offset}");
        assert!(copied.stderr.contains("(1 or more)"), "{}", copied.stderr);
    }
}

#[test]
fn store_k12_check_finds_a_damaged_name_of_a_column() {
    let folder = folder("search.enabled = false");
    folder.pipe(&["import", "-"], &lines(&notes("first", 1)));
    folder.ok(&["check"]);
    sql(
        &folder.path("esker.db"),
        "ALTER TABLE esker_event_reader_states RENAME name TO nale",
    );
    let checked = folder.run(&["check"]);
    assert_eq!(checked.code, Some(1));
    assert!(
        checked
            .stdout
            .contains("esker_event_reader_states has no column `name`")
    );
}

/// The events and the rights in a store.
fn meaning(folder: &Folder) -> Vec<String> {
    let commands: [&[&str]; 4] = [
        &["export"],
        &["changes", "--json"],
        &["room", "list", "--json"],
        &["invite", "list", "--json"],
    ];
    commands
        .iter()
        .map(|args| String::from_utf8_lossy(&folder.esker(*args).output().unwrap().stdout).into_owned())
        .collect()
}

async fn flip(seeds: impl Iterator<Item = u64>) {
    let (template, private) = with_every_feature().await;
    let (pristine, expected) = (template.read("esker.db"), meaning(&template));
    // Most of a small file is unused, or the text of its tables.
    let is_schema: Vec<_> = pristine
        .chunks(4096)
        .map(|page| memchr::memmem::find(page, b"CREATE ").is_some())
        .collect();
    let is_used = |(place, byte): &(usize, &u8)| **byte != 0 && (place % 16 == 0 || !is_schema[place / 4096]);
    let used: Vec<usize> = pristine
        .iter()
        .enumerate()
        .filter(is_used)
        .map(|(place, _)| place)
        .collect();
    for seed in seeds {
        let mut random = Random::new(seed);
        let (folder, mut bytes) = (Folder::new(), pristine.clone());
        let place = random.pick(&used);
        bytes[place] ^= 1 << random.below(8);
        folder.write("esker.toml", template.read("esker.toml"));
        folder.write("esker.db", &bytes);
        let context = format!(
            "seed {seed}, after {:?}",
            String::from_utf8_lossy(&bytes[place.saturating_sub(40)..=place])
        );
        let checked = folder.esker(["check"]).output().unwrap();
        assert!(
            matches!(checked.status.code(), Some(0 | 1)),
            "{context}: {checked:?}"
        );
        if checked.status.success() {
            assert_eq!(meaning(&folder), expected, "{context}");
        }

        let relay = match Relay::of(folder.esker(["serve", "--listen", "127.0.0.1:0"])) {
            Ok(relay) => relay,
            Err(log) => {
                assert!(
                    !log.contains("panicked") && !checked.status.success(),
                    "{context}: {log}"
                );
                continue;
            }
        };
        // A relay that cannot load its settings lets no client in.
        let log = tokio::task::spawn_blocking({
            let (mut stderr, mut log) = (
                File::from(relay.stderr.get_ref().as_fd().try_clone_to_owned().unwrap()),
                [0; 4096],
            );
            move || {
                let mut text = String::new();
                while !text.contains("cannot load")
                    && let Ok(length @ 1..) = stderr.read(&mut log)
                {
                    text += &String::from_utf8_lossy(&log[..length]);
                }
                text
            }
        });
        let mut log = std::pin::pin!(log);
        let served = async {
            let mut client = Client::connect(&relay).await;
            let mut served = ask(&mut client, json!({})).await;
            served.extend(ask(&mut client, json!({ "ids": ids(&private) })).await);
            client.send(&json!(["CHANGES", "c", {}])).await;
            while let Some(message) = client
                .next()
                .await
                .filter(|message| message[2] != "EOSE" && message[2] != "ERR")
            {
                served.push(message[4].clone());
            }
            served
        };
        let served = tokio::select! {
            served = tokio::time::timeout(Duration::from_mins(2), served) => served.expect(&context),
            log = &mut log => {
                let log = log.unwrap();
                assert!(!log.contains("panicked") && !checked.status.success(), "{context}: {log}");
                continue;
            }
        };
        for event in served.iter().filter(|event| event.is_object()) {
            assert!(
                event["content"] != "private" && Event::parse(event.to_string().as_bytes()).is_ok(),
                "{context}: {event}"
            );
        }
        drop(relay);
        assert!(!log.await.unwrap().contains("panicked"), "{context}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "it takes minutes; .ci/parts/flips runs it"]
async fn store_k12_no_flipped_bit_causes_a_panic_or_a_leak_and_check_finds_each_that_matters() {
    flip(0..500).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "it takes minutes; .ci/parts/flips runs it"]
async fn store_k12_nor_does_any_of_as_many_further_flips() {
    flip(500..1000).await;
}
