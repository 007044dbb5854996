//! `bench` with little work: every measurement ends and prints its figures. No test depends on their values.

use std::collections::HashSet;

use esker_testing::thorough::scaled;
use serde_json::{Value, json};

use crate::support::{Folder, Relay};

fn corpus(folder: &Folder) {
    folder.ok(&[
        "bench",
        "corpus",
        "--events",
        "3000",
        "--seed",
        "5",
        "corpus.jsonl",
    ]);
}

/// Making the filters of feeds takes most of a short measurement, and less with few authors.
fn corpus_of_few_authors(folder: &Folder) {
    let authors = scaled("--authors=20", "--authors=400");
    folder.ok(&[
        "bench",
        "corpus",
        "--events=3000",
        "--seed=5",
        authors,
        "corpus.jsonl",
    ]);
}

#[test]
#[ignore = "slow"]
fn a_corpus_depends_only_on_its_seed_and_all_its_events_are_valid() {
    let folder = Folder::new();
    corpus(&folder);
    let again = folder.ok(&["bench", "corpus", "--events", "3000", "--seed", "5"]);
    assert!(again.as_bytes() == folder.read("corpus.jsonl"));
    let report = folder.json(&["import", "corpus.jsonl"]);
    assert_eq!(
        (&report["read"], &report["invalid"]),
        (&3_000.into(), &0.into()),
        "{report}"
    );
}

#[test]
#[ignore = "slow"]
fn ingest_publishes_every_event_over_sockets_and_in_process() {
    let folder = Folder::new();
    corpus(&folder);
    let answered = |figures: &serde_json::Value| {
        let refused = figures["refused"]
            .as_object()
            .unwrap()
            .values()
            .map(|count| count.as_u64().unwrap());
        figures["accepted"].as_u64().unwrap() + refused.sum::<u64>()
    };
    let figures = folder.json(&[
        "bench",
        "ingest",
        "--corpus",
        "corpus.jsonl",
        "--out",
        "figures.json",
    ]);
    assert_eq!(answered(&figures), 3_000, "{figures}");
    let written: serde_json::Value = serde_json::from_slice(&folder.read("figures.json")).unwrap();
    assert_eq!(written, figures);
    let figures = folder.json(&[
        "bench",
        "ingest",
        "--corpus",
        "corpus.jsonl",
        "--direct",
        "--window",
        "4",
    ]);
    assert_eq!(answered(&figures), 3_000, "{figures}");
    // Another relay, by its URL.
    let relay = Relay::start(&folder, &["--store", "memory:"]);
    let figures = folder.json(&["bench", "ingest", "--events", "500", "--url", &relay.url]);
    assert_eq!(answered(&figures), 500, "{figures}");
}

#[test]
#[ignore = "slow"]
fn query_gets_events_for_every_kind_of_query() {
    let folder = Folder::new();
    corpus(&folder);
    let figures = folder.json(&[
        "bench",
        "query",
        "--corpus",
        "corpus.jsonl",
        "--seconds",
        "0.1",
        "--connections",
        "2",
    ]);
    let shapes = figures["shapes"].as_array().unwrap();
    assert_eq!((shapes.len(), &figures["not_measured"]), (24, &json!([])));
    // The last two are reconciliations, which give no events.
    let has = |shape: &Value, figure: &str| shape[figure].as_f64() > Some(0.0);
    assert!(shapes[..21].iter().all(|shape| has(shape, "events")), "{figures}");
    assert!(
        shapes.iter().all(|shape| has(shape, "queries_per_second")),
        "{figures}"
    );
}

#[test]
#[ignore = "slow"]
fn query_keeps_the_figures_of_a_peer_apart() {
    let folder = Folder::new();
    corpus_of_few_authors(&folder);
    let empty = Relay::start(&folder, &["--store", "memory:"]);
    let figures = folder.json(&[
        "bench",
        "query",
        "--corpus",
        "corpus.jsonl",
        "--only",
        "50 ids",
        "--seconds",
        "0.01",
        "--peer",
        &empty.url,
    ]);
    let (own, peer) = (&figures["shapes"][0], &figures["shapes"][0]["peer"]);
    assert!(
        own["events"].as_f64() > Some(30.0) && peer["queries_per_second"].as_f64() > Some(0.0),
        "{figures}"
    );
    assert_eq!(peer["events"], json!(0.0));
}

#[test]
#[ignore = "slow"]
fn query_sends_each_fresh_filter_once_to_every_relay() {
    let folder = Folder::new();
    folder.ok(&["bench", "corpus", "--events=3000", "--authors=7", "corpus.jsonl"]);
    let empty = Relay::start(&folder, &["--store", "memory:"]);
    let figures = folder.json(&[
        "bench",
        "query",
        "--corpus=corpus.jsonl",
        "--only=notes of a random author",
        "--fresh=2",
        "--peer",
        &empty.url,
        "--peer",
        &empty.url,
    ]);
    let relays = figures["shapes"][0]["relays"].as_array().unwrap();
    let counts = |relay: &Value| (relay["queries"].as_u64(), relay["events"].as_f64() > Some(0.0));
    // Seven authors give seven distinct filters.
    assert_eq!(
        relays.iter().map(counts).collect::<Vec<_>>(),
        [(Some(7), true), (Some(7), false), (Some(7), false)]
    );
}

#[test]
#[ignore = "slow"]
fn query_names_what_it_leaves_out_for_another_relay_and_measures_it_on_request() {
    let folder = Folder::new();
    corpus_of_few_authors(&folder);
    let relay = Relay::start(&folder, &[]);
    let all = [
        "bench",
        "query",
        "--corpus",
        "corpus.jsonl",
        "--seconds",
        "0.01",
        "--url",
        &relay.url,
    ];
    let left_out = &folder.json(&all)["not_measured"];
    assert_eq!(left_out.as_array().unwrap().len(), 3, "{left_out}");
    let figures = folder.json(&[&all[..], &["--only", "NEG-OPEN"]].concat());
    assert_eq!(
        (&figures["shapes"][0]["shape"], &figures["not_measured"]),
        (&left_out[0], &json!([]))
    );
}

#[test]
#[ignore = "slow"]
fn a_corpus_has_the_chosen_authors_and_end() {
    let folder = Folder::new();
    let text = folder.ok(&[
        "bench",
        "corpus",
        "--events",
        "200",
        "--authors",
        "3",
        "--end",
        "1000",
    ]);
    let events: Vec<Value> = text
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect();
    let authors: HashSet<_> = events.iter().map(|event| &event["pubkey"]).collect();
    let newest = events
        .iter()
        .filter_map(|event| event["created_at"].as_i64())
        .max()
        .unwrap();
    assert!(
        authors.len() == 3 && (998..=1_000).contains(&newest),
        "{authors:?} {newest}"
    );
    let refused = folder.run(&["bench", "corpus", "--end", "1000"]);
    assert!(
        refused.code == Some(1) && refused.stderr.contains("before 1970"),
        "{refused:?}"
    );
}

#[test]
#[ignore = "slow"]
fn app_gets_more_than_the_feed_and_says_when_the_relay_has_nothing() {
    let folder = Folder::new();
    corpus_of_few_authors(&folder);
    let small = [
        "bench",
        "app",
        "--corpus",
        "corpus.jsonl",
        "--seconds",
        "0.1",
        "--users",
        "2",
    ];
    let figures = folder.json(&small);
    for part in ["alone", "together"] {
        assert!(figures[part]["events"].as_f64() > Some(104.0), "{figures}");
    }
    let bytes_per_event = |figures: &serde_json::Value| {
        let [bytes, events] = ["bytes", "events"].map(|name| figures["alone"][name].as_f64().unwrap());
        bytes / events
    };
    for flags in [&["--browser"][..], &["--browser", "--auth"]] {
        let compressed = folder.json(&[&small[..], flags].concat());
        assert!(
            compressed["alone"]["events"].as_f64() > Some(104.0),
            "{compressed}"
        );
        assert!(
            bytes_per_event(&compressed) < bytes_per_event(&figures),
            "{compressed} {figures}"
        );
    }
    let relay = Relay::start(&folder, &["--store", "memory:"]);
    let empty = folder.run(&[&small[..], &["--url", &relay.url]].concat());
    assert!(
        empty.code == Some(1) && empty.stderr.contains("does it have the corpus?"),
        "{empty:?}"
    );
}

#[test]
#[ignore = "slow"]
fn fanout_and_broadcast_reach_every_subscriber() {
    let folder = Folder::new();
    let fanout = folder.json(&[
        "bench",
        "fanout",
        "--subscriptions",
        "50",
        "--connections",
        "5",
        "--messages",
        "20",
    ]);
    for name in ["mean_ms", "p50_ms", "p99_ms", "p999_ms"] {
        assert!(fanout[name].as_f64() > Some(0.0), "{fanout}");
    }
    let broadcast = folder.json(&["bench", "broadcast", "--connections", "20", "--messages", "10"]);
    assert!(
        broadcast["deliveries_per_second"].as_f64() > Some(0.0),
        "{broadcast}"
    );
    let text = folder.ok(&["bench", "broadcast", "--connections", "2", "--messages", "2"]);
    assert!(text.contains("deliveries/s"), "{text}");
}

#[test]
#[ignore = "slow"]
fn hostile_measures_a_well_behaved_client_with_and_without_attacks() {
    let folder = Folder::new();
    let small = ["--events", "200", "--seconds", "0.2", "--connections", "2"];
    let attacks = "malformed,unread,unfinished,filters,vanish";
    let figures = folder.json(&[&["bench", "hostile", "--attack", attacks], &small[..]].concat());
    let rows = figures["attacks"].as_array().unwrap();
    assert_eq!(rows.len(), 6, "{figures}");
    for operation in ["publish_ms", "query_ms", "connect_ms", "healthz_ms"] {
        assert!(rows[0][operation]["p50"].as_f64() > Some(0.0), "{figures}");
    }
    // Another relay, by its URL.
    let relay = Relay::start(&folder, &["--store", "memory:"]);
    let other = ["bench", "hostile", "--attack", "unread", "--url", &relay.url];
    let text = folder.ok(&[&other, &small[..]].concat());
    assert!(
        text.contains("idle") && text.contains("answers not read"),
        "{text}"
    );
}

#[test]
#[ignore = "slow"]
fn ban_measures_a_client_before_and_during_a_ban_and_its_undo() {
    let figures = Folder::new().json(&["bench", "ban", "--events", "300"]);
    let phases = figures["phases"].as_array().unwrap();
    let rows: Vec<_> = phases
        .iter()
        .map(|row| (row["phase"].as_str().unwrap(), row["failed"].as_u64()))
        .collect();
    assert_eq!(
        rows,
        ["idle", "ban", "undo"].map(|phase| (phase, Some(0))),
        "{figures}"
    );
}

#[test]
#[ignore = "slow"]
fn queue_measures_writes_claims_and_claims_among_other_jobs() {
    let folder = Folder::new();
    let small = [
        "--seconds",
        "0.05",
        "--callers",
        "4",
        "--batch",
        "50",
        "--waiting",
        "200",
        "--workers",
        "2",
    ];
    let measure = |store: &[&str], depths: &str| {
        let figures = folder.json(&[&["bench", "queue", "--depths", depths], &small[..], store].concat());
        let figures = figures["figures"].as_array().unwrap().clone();
        assert!(
            figures.iter().all(|figure| figure["p99_ms"].as_f64() > Some(0.0)),
            "{figures:?}"
        );
        figures.len()
    };
    // 3 ways to enqueue, 4 sizes of a claim by one worker and by two, and 7 kinds of other jobs in 2 numbers.
    assert_eq!(measure(&[], "50,2000"), 3 + 8 + 7 * 2);
    assert_eq!(measure(&["--among", "asleep"], "20"), 1);
    // Twice on one store: jobs that the first run left there do not matter.
    assert_eq!(measure(&["--store", "sqlite:jobs.db"], "10"), 3 + 8 + 7);
    assert_eq!(measure(&["--store", "sqlite:jobs.db"], "10"), 3 + 8 + 7);
}

#[test]
#[ignore = "slow"]
fn stream_measures_writes_reads_and_a_subscriber() {
    let folder = Folder::new();
    let small = [
        "--seconds",
        "0.05",
        "--callers",
        "4",
        "--batch",
        "50",
        "--events",
        "2500",
        "--messages",
        "5",
    ];
    let figures = folder.json(&[&["bench", "stream"], &small[..]].concat());
    assert_eq!(figures["figures"].as_array().unwrap().len(), 6, "{figures}");
    let text = folder.ok(&[&["bench", "stream"], &small[..]].concat());
    assert!(
        text.contains("events/s") && text.contains("publish to a subscriber"),
        "{text}"
    );
}

#[test]
#[ignore = "slow"]
fn wake_wakes_another_process() {
    let folder = Folder::new();
    let small = ["--messages", "10", "--seconds", "0.1", "--listeners", "3"];
    let figures = folder.json(&[&["bench", "wake"], &small[..]].concat());
    assert!(figures["p50_ms"].as_f64() > Some(0.0), "{figures}");
    assert!(figures["idle_percent_of_a_core"].is_number(), "{figures}");
    let done = folder.run(&[&["bench", "wake", "--store", "memory:"], &small[..]].concat());
    assert!(done.code == Some(2) && done.stderr.contains("memory"), "{done:?}");
}

#[test]
#[ignore = "slow"]
fn rooms_measures_chat_beside_notes() {
    let figures = Folder::new().json(&[
        "bench",
        "rooms",
        "--rooms",
        "3",
        "--members",
        "2",
        "--messages",
        "50",
    ]);
    for sort in ["notes", "chat"] {
        assert!(
            figures[sort]["ok_per_second"].as_f64().unwrap() > 0.0,
            "{figures}"
        );
    }
}

#[test]
#[ignore = "slow"]
fn tenants_measures_listings_and_the_wait_beside_a_backlog() {
    let arguments = "bench tenants --jobs 200,400 --backlog 300 --seconds 0.1";
    let figures = Folder::new().json(&arguments.split(' ').collect::<Vec<_>>());
    let figures = figures["figures"].as_array().unwrap();
    assert_eq!(figures.len(), 2 + 2);
    assert!(
        figures.iter().all(|figure| figure["p50_ms"].as_f64() > Some(0.0)),
        "{figures:?}"
    );
}

#[test]
#[ignore = "slow"]
fn network_measures_mentions_beside_notes() {
    let small = [
        "--follows",
        "5",
        "--each",
        "20",
        "--population",
        "50",
        "--events",
        "50",
    ];
    let figures = Folder::new().json(&[&["bench", "network"], &small[..]].concat());
    for name in ["notes_per_second", "mentions_per_second", "known_seconds"] {
        assert!(figures[name].as_f64().unwrap() > 0.0, "{figures}");
    }
}
