//! `queue`, `stream` and `schedule`, on a SQLite file and on Postgres.

use std::io::{BufRead as _, BufReader, Write as _};

use esker_coord::sqlite::rusqlite::Connection;
use esker_testing::postgres::Database;

use crate::support::{Folder, Relay, RunningProgram, lines, note, with_store, words};

#[test]
fn jobs_are_enqueued_shown_and_cancelled() {
    let folder = Folder::new();
    let id = folder.ok(&[
        "queue",
        "enqueue",
        "mails",
        "{\"to\":\"ada\"}",
        "--priority",
        "-3",
        "--delay",
        "3600",
    ]);
    let id = id.trim();
    let job = folder.json(&["queue", "show", "mails", id]);
    assert_eq!(job["payload"], "{\"to\":\"ada\"}");
    assert_eq!(
        job["run_at"].as_i64().unwrap() - job["created_at"].as_i64().unwrap(),
        3600
    );
    assert_eq!(
        (&job["state"], &job["priority"]),
        (&"pending".into(), &(-3).into())
    );
    let shown = folder.ok(&["queue", "show", "mails", id]);
    assert!(shown.contains("payload       {\"to\":\"ada\"}"), "{shown}");

    let queues = folder.json(&["queue", "list"]);
    assert_eq!(
        (&queues[0]["name"], &queues[0]["scheduled"]),
        (&"mails".into(), &1.into())
    );
    assert!(
        folder
            .ok(&["queue", "list"])
            .lines()
            .any(|line| line.trim_start().starts_with("mails"))
    );

    assert_eq!(folder.ok(&["queue", "cancel", "mails", id]), "cancelled 1\n");
    let gone = folder.run(&["queue", "cancel", "mails", id]);
    assert_eq!((gone.code, gone.stdout.as_str()), (Some(1), "cancelled 0\n"));
    assert!(
        gone.stderr
            .contains(&format!("no pending or processing job {id} in `mails`")),
        "{}",
        gone.stderr
    );
    assert_eq!(folder.run(&["queue", "show", "mails", id]).code, Some(1));
}

#[test]
fn each_line_of_standard_input_is_a_job() {
    let folder = Folder::new();
    let lines: Vec<String> = (0..2_500).map(|n| format!("{{\"n\":{n}}}")).collect();
    let done = folder.pipe(
        &["queue", "enqueue", "work", "--lines"],
        lines.join("\n").as_bytes(),
    );
    assert_eq!(done.code, Some(0), "{}", done.stderr);
    let ids: Vec<i64> = done.stdout.lines().map(|id| id.parse().unwrap()).collect();
    assert!(ids.len() == 2_500 && ids.is_sorted());
    let last = folder.json(&["queue", "show", "work", &ids[2_499].to_string()]);
    assert_eq!(last["payload"], "{\"n\":2499}");

    let whole = folder.pipe(&["queue", "enqueue", "work", "-"], b"two\nlines\xff");
    let bytes = folder.json(&["queue", "show", "work", whole.stdout.trim()]);
    assert_eq!(bytes["payload"]["hex"], "74776f0a6c696e6573ff");
}

#[test]
fn each_line_is_enqueued_without_waiting_for_the_next() {
    let folder = Folder::new();
    let mut running = RunningProgram::start(&folder, &["queue", "enqueue", "work", "--lines"]);
    let mut ids = BufReader::new(running.0.stdout.take().unwrap());
    let mut input = running.0.stdin.take().unwrap();
    let mut id = String::new();
    for n in 0..2 {
        writeln!(input, "{n}").unwrap();
        id.clear();
        ids.read_line(&mut id).unwrap();
        assert_eq!(
            folder.json(&["queue", "show", "work", id.trim()])["payload"],
            n.to_string()
        );
    }
    drop(input);
    assert_eq!(running.0.wait().unwrap().code(), Some(0));
}

#[test]
fn dead_jobs_are_listed_redriven_and_purged_also_those_of_an_outbox() {
    let folder = Folder::new();
    let (one, two) = with_store(&folder, async |store| {
        let queue = store.queue("q", esker_coord::QueueOptions::default()).unwrap();
        let mut ids = Vec::new();
        for error in ["no such customer", "bad\u{1b}[2J"] {
            ids.push(queue.enqueue("x").await.unwrap());
            queue
                .claim_one("w")
                .await
                .unwrap()
                .unwrap()
                .fail(Some(error))
                .await
                .unwrap();
        }
        store.outbox("hooks").unwrap().enqueue("y").await.unwrap();
        (ids[0].to_string(), ids[1].to_string())
    });
    let dead = folder.json(&["queue", "dead", "q"]);
    assert_eq!(dead[0]["last_error"], "no such customer");
    assert_eq!(
        folder
            .json(&["queue", "dead", "q", "--after", &one])
            .as_array()
            .unwrap()
            .len(),
        1
    );
    let shown = folder.ok(&["queue", "dead", "q"]);
    assert!(
        shown.contains("1/3") && shown.contains("bad\\u{1b}[2J"),
        "{shown}"
    );

    assert_eq!(folder.json(&["queue", "redrive", "q", &one])["redriven"], 1);
    assert_eq!(folder.run(&["queue", "redrive", "q", &one]).code, Some(1));
    assert_eq!(folder.ok(&["queue", "redrive", "q", "--all"]), "redriven 1\n");
    assert_eq!(folder.json(&["queue", "show", "q", &two])["state"], "pending");
    assert_eq!(folder.ok(&["queue", "sweep", "q"]), "moved 0\n");
    assert_eq!(folder.ok(&["queue", "purge", "q"]), "deleted 0\n");
    // An outbox goes by the name in the list.
    let queues = folder.json(&["queue", "list"]);
    let outbox = queues
        .as_array()
        .unwrap()
        .iter()
        .find(|queue| queue["name"] != "q")
        .unwrap();
    let listed = folder.ok(&["queue", "dead", outbox["name"].as_str().unwrap()]);
    assert!(
        listed.starts_with("id") || listed.trim_start().starts_with("id"),
        "{listed}"
    );
}

#[test]
fn events_are_published_read_followed_and_trimmed() {
    let folder = Folder::new();
    assert_eq!(
        folder.ok(&["stream", "publish", "orders", "tea", "--key", "ada"]),
        "1\n"
    );
    let done = folder.pipe(&["stream", "publish", "orders", "--lines"], b"milk\nsu\tgar\n");
    assert_eq!(done.stdout, "2\n3\n");
    let read = folder.ok(&["stream", "read", "orders", "--after", "1"]);
    let lines: Vec<Vec<&str>> = read.lines().map(|line| line.split('\t').collect()).collect();
    assert_eq!((lines[0][0], lines[0][3], lines[1][3]), ("2", "milk", "su\\tgar"));
    let first = folder.json(&["stream", "read", "orders", "--limit", "1"]);
    assert_eq!(
        (&first["offset"], &first["key"], &first["payload"]),
        (&1.into(), &"ada".into(), &"tea".into())
    );

    with_store(&folder, async |store| {
        store
            .stream("orders")
            .unwrap()
            .save_offset("billing", 2)
            .await
            .unwrap();
    });
    let offsets = folder.json(&["stream", "offsets", "orders"]);
    assert_eq!(
        offsets,
        serde_json::json!([{ "name": "billing", "offset": 2, "lag": 1, "version": 1, "paused": false }])
    );
    assert!(
        folder
            .ok(&["stream", "read", "orders", "--consumer", "billing"])
            .starts_with("3\t")
    );
    let mistyped = folder.run(&["stream", "read", "orders", "--consumer", "biling", "--limit", "1"]);
    assert!(
        mistyped.stdout.starts_with("1\t")
            && mistyped
                .stderr
                .contains("no consumer `biling` in the store; did you mean `billing`?"),
        "{mistyped:?}"
    );

    let mut running = RunningProgram::start(
        &folder,
        &["stream", "tail", "orders", "--consumer", "billing", "--json"],
    );
    let mut events = BufReader::new(running.0.stdout.take().unwrap()).lines();
    let mut next = || serde_json::from_str::<serde_json::Value>(&events.next().unwrap().unwrap()).unwrap();
    assert_eq!(next()["offset"], 3);
    folder.ok(&["stream", "publish", "orders", "honey"]);
    assert_eq!(next()["payload"], "honey");
    assert_eq!(running.stop(), Some(130));

    assert_eq!(
        folder.ok(&["stream", "trim", "orders", "3", "--force"]),
        "deleted 3\n"
    );
    let streams = folder.json(&["stream", "list"]);
    assert_eq!(
        (&streams[0]["first"], &streams[0]["last"]),
        (&4.into(), &4.into())
    );
    assert!(folder.ok(&["stream", "list"]).contains("orders"));
}

#[test]
fn cs_09_a_consumer_is_moved_and_the_effect_is_told() {
    let folder = Folder::new();
    folder.pipe(&["stream", "publish", "orders", "--lines"], b"1\n2\n3\n4\n5\n");
    let seek = |to: &[&'static str]| folder.run(&[&["stream", "seek", "orders", "billing"], to].concat());
    let unknown = seek(&["--end"]);
    assert!(
        unknown.code == Some(1)
            && unknown.stderr.contains("no consumer `billing`")
            && unknown.stderr.contains("--new"),
        "{unknown:?}"
    );
    for (to, told) in [
        (&["--end", "--new"][..], "from offset 0 to 5; events skipped: 5"),
        (&["--after", "2"], "from offset 5 to 2; events to replay: 3"),
        (
            &["--after", "2"],
            "from offset 2 to 2; no events are replayed or skipped",
        ),
        (&["--time", "4000000000"], "from offset 2 to 5; events skipped: 3"),
        (&["--time", "1"], "from offset 5 to 0; events to replay: 5"),
    ] {
        let done = seek(to);
        assert_eq!(done.stdout, format!("moved billing {told}\n"), "{done:?}");
    }
    let beyond = seek(&["--after", "6"]);
    assert!(
        beyond.code == Some(2)
            && beyond
                .stderr
                .contains("past the end of the stream \"orders\", whose latest offset is 5"),
        "{beyond:?}"
    );
    assert_eq!(seek(&[]).code, Some(2));
    // Trimmed events are not read again.
    folder.ok(&["stream", "trim", "orders", "3", "--force"]);
    seek(&["--end"]);
    let moved = folder.json(&["stream", "seek", "orders", "billing", "--start", "--force"]);
    let expected = serde_json::json!({ "from": 5, "to": 0, "read_again": 2, "skipped": 0 });
    assert_eq!(moved, expected);
}

#[test]
fn cs_16_an_event_is_skipped_only_if_it_is_the_next() {
    let folder = Folder::new();
    folder.pipe(&["stream", "publish", "orders", "--lines"], b"1\n2\n");
    folder.ok(&["stream", "seek", "orders", "billing", "--new", "--after", "1"]);
    let skip = |consumer, offset| folder.run(&["stream", "skip", "orders", consumer, offset]);

    for (refused, reason) in [
        (skip("billing", "1"), "next event is 2"),
        (skip("biling", "1"), "did you mean `billing`?"),
    ] {
        assert!(
            refused.code == Some(1) && refused.stderr.contains(reason),
            "{refused:?}"
        );
    }
    assert_eq!(skip("billing", "2").stdout, "billing skips the event 2\n");
    assert!(skip("billing", "2").stderr.contains("has saved all events"));
}

#[test]
fn cs_17_consumed_events_consumers_and_streams_are_deleted() {
    let folder = Folder::new();
    for stream in ["a", "b", "relay.settings"] {
        folder.pipe(&["stream", "publish", stream, "--lines"], b"1\n2\n3\n");
    }
    let trim = || folder.run(&["stream", "trim", "a", "--consumed"]);
    let without_consumers = trim();
    assert!(without_consumers.stdout == "deleted 0\n" && without_consumers.stderr.contains("no consumers"));

    for (consumer, offset) in [("old", "1"), ("new", "2")] {
        folder.ok(&["stream", "seek", "a", consumer, "--new", "--after", offset]);
    }
    assert_eq!(trim().stdout, "deleted 1\n");
    folder.ok(&["stream", "delete-consumer", "a", "old"]);
    assert_eq!(trim().stdout, "deleted 1\n");

    let rewind = folder.run(&["stream", "rewind", "a", "new"]);
    assert!(
        rewind.code == Some(1) && rewind.stderr.contains("no events up to offset 2"),
        "{rewind:?}"
    );
    let seek = |after| {
        folder
            .run(&["stream", "seek", "a", "new", "--after", after])
            .stderr
    };
    assert!(seek("1").contains("`--after 2` replays the rest"));
    assert_eq!(seek("2"), "");

    for (after, warns) in [("1", true), ("2", false)] {
        let read = folder.run(&["stream", "read", "a", "--after", after]);
        assert_eq!(read.stderr.contains("were trimmed before they were read"), warns);
    }

    let page = folder.json(&["stream", "list", "--after", "a", "--limit", "1"]);
    assert_eq!(
        (page.as_array().unwrap().len(), &page[0]["name"]),
        (1, &"b".into())
    );
    assert_eq!(
        folder.ok(&["stream", "delete", "a"]),
        "deleted the stream a; events: 1\n"
    );
    assert_eq!(folder.json(&["stream", "list"])[0]["name"], "b");

    for (args, code) in [
        (&["delete", "a"][..], 1),
        (&["delete-consumer", "b", "old"], 1),
        (&["delete", "relay.settings"], 2),
        (&["trim", "relay.settings", "--consumed"], 2),
        (&["trim", "b"], 2),
        (&["trim", "b", "1", "--consumed"], 2),
    ] {
        assert_eq!(
            folder.run(&[&["stream"], args].concat()).code,
            Some(code),
            "{args:?}"
        );
    }
    assert_eq!(folder.ok(&["stream", "publish", "a", "again"]), "4\n");
}

#[test]
fn tail_ends_when_its_reader_closes_the_pipe() {
    let folder = Folder::new();
    folder.ok(&["stream", "publish", "s", "1"]);
    let mut running = RunningProgram::start(&folder, &["stream", "tail", "s", "--after", "0"]);
    let mut line = String::new();
    BufReader::new(running.0.stdout.take().unwrap())
        .read_line(&mut line)
        .unwrap();
    assert!(line.starts_with("1\t"));
    // It ends without another event.
    assert_eq!(running.0.wait().unwrap().code(), Some(0));
}

#[test]
fn an_unknown_name_is_an_error_and_an_empty_queue_or_stream_is_not() {
    let folder = Folder::new();
    let id = folder.ok(&["queue", "enqueue", "mails", "x"]);
    folder.ok(&["queue", "cancel", "mails", id.trim()]);
    folder.ok(&["stream", "publish", "orders", "x"]);
    folder.ok(&["stream", "trim", "orders", "1"]);
    folder.ok(&[
        "schedule",
        "add",
        "nightly",
        "0 3 * * * Europe/Berlin",
        "reports",
        "x",
    ]);
    for (args, message) in [
        (
            &["queue", "show", "mial", "1"][..],
            "no queue `mial` in the store",
        ),
        (&["queue", "dead", "mial"], "did you mean `mails`?"),
        (&["queue", "dead", "mial", "--json"], "did you mean `mails`?"),
        (&["queue", "redrive", "mial", "1"], "did you mean `mails`?"),
        (&["queue", "redrive", "mial", "--all"], "did you mean `mails`?"),
        (&["queue", "purge", "mial"], "did you mean `mails`?"),
        (&["queue", "cancel", "mial", "1"], "did you mean `mails`?"),
        (&["queue", "sweep", "somewhere else"], "the only one is `mails`"),
        (
            &["stream", "read", "order"],
            "no stream `order` in the store; did you mean `orders`?",
        ),
        (
            &["stream", "read", "order", "--consumer", "c"],
            "did you mean `orders`?",
        ),
        (&["stream", "trim", "order", "1"], "did you mean `orders`?"),
        (&["stream", "offsets", "order"], "did you mean `orders`?"),
        (
            &["schedule", "remove", "nigthly"],
            "no schedule `nigthly` in the store; did you mean `nightly`?",
        ),
    ] {
        let done = folder.run(args);
        assert!(
            done.code == Some(1) && done.stdout.is_empty() && done.stderr.contains(message),
            "{args:?}: {done:?}"
        );
    }
    for args in [
        &["queue", "dead", "mails"][..],
        &["queue", "redrive", "mails", "--all"],
        &["queue", "purge", "mails"],
        &["queue", "sweep", "mails"],
        &["stream", "read", "orders"],
        &["stream", "trim", "orders", "1"],
        &["stream", "offsets", "orders"],
    ] {
        folder.ok(args);
    }
}

#[test]
fn tail_waits_for_the_first_event_of_an_unknown_stream() {
    let folder = Folder::new();
    folder.ok(&["stream", "publish", "orders", "x"]);
    let mut running = RunningProgram::start(&folder, &["stream", "tail", "ordres"]);
    let mut message = String::new();
    let mut stderr = BufReader::new(running.0.stderr.take().unwrap());
    stderr.read_line(&mut message).unwrap();
    assert_eq!(
        message,
        "no stream `ordres` in the store; did you mean `orders`?\n"
    );
    folder.ok(&["stream", "publish", "ordres", "first"]);
    let mut line = String::new();
    let mut stdout = BufReader::new(running.0.stdout.take().unwrap());
    stdout.read_line(&mut line).unwrap();
    assert!(line.starts_with("1\t") && line.ends_with("first\n"), "{line}");
    assert_eq!(running.stop(), Some(130));
}

#[test]
fn a_path_that_cannot_be_a_store_is_explained() {
    let folder = Folder::new();
    folder.write("notes", "these are notes, and no database at all\n".repeat(9));
    std::fs::create_dir(folder.path("data")).unwrap();
    let read_only = if rustix::process::geteuid().is_root() {
        "/proc/a.db cannot be created or opened"
    } else {
        "/proc is not writable by this process's user"
    };
    for (store, message) in [
        ("data", "data is a folder; specify a file"),
        ("notes", "notes is not a SQLite database and was not changed"),
        ("none/a.db", "none does not exist: create it"),
        ("notes/a.db", "notes is not a folder"),
        ("/dev/null", "/dev/null is not a regular file"),
        ("/proc/a.db", read_only),
    ] {
        for command in [
            &["serve", "--listen", "127.0.0.1:0"][..],
            &["queue", "enqueue", "q", "x"],
        ] {
            let done = folder.run(&[command, &["--store", store]].concat());
            assert!(
                done.code == Some(1) && done.stderr.contains(message) && !done.stderr.contains("rror code"),
                "{store}: {done:?}"
            );
        }
    }
}

#[test]
fn schedules_are_added_run_and_removed() {
    let folder = Folder::new();
    folder.ok(&[
        "schedule",
        "add",
        "tick",
        "@every 1s",
        "ticks",
        "now",
        "--attempts",
        "7",
    ]);
    let schedules = folder.json(&["schedule", "list"]);
    assert_eq!(
        (&schedules[0]["spec"], &schedules[0]["queue"]),
        (&"@every 1s".into(), &"ticks".into())
    );
    let unrun = folder.run(&["schedule", "list"]);
    assert!(
        unrun.stdout.contains("@every 1s") && unrun.stderr.contains("no process is running these schedules"),
        "{unrun:?}"
    );

    let running = RunningProgram::start(&folder, &["schedule", "run"]);
    let job = with_store(&folder, async |store| {
        let queue = store
            .queue("ticks", esker_coord::QueueOptions::default())
            .unwrap();
        let mut wakes = queue.listen().await.unwrap();
        loop {
            if let Some(handle) = queue.claim_one("w").await.unwrap() {
                break handle.job().clone();
            }
            wakes.recv().await.unwrap();
        }
    });
    assert_eq!(
        (job.payload.as_bytes(), job.options.max_attempts),
        (&b"now"[..], 7)
    );
    assert_eq!(job.boundary, Some(job.run_at));
    assert_eq!(folder.run(&["schedule", "list"]).stderr, "");
    assert_eq!(running.stop(), Some(0));
    // The leader released its lock.
    assert_eq!(folder.json(&["lock", "list"]), serde_json::json!([]));

    assert_eq!(folder.ok(&["schedule", "remove", "tick"]), "removed tick\n");
    assert_eq!(folder.run(&["schedule", "remove", "tick"]).code, Some(1));
}

#[test]
fn mistakes_are_reported_before_anything_is_done() {
    let folder = Folder::new();
    for args in [
        &["queue", "list"][..],
        &["stream", "read", "s"],
        &["lock", "list"],
        &["schedule", "run"],
    ] {
        let done = folder.run(args);
        assert!(
            done.code == Some(1) && done.stderr.contains("no store at esker.db"),
            "{args:?}: {done:?}"
        );
    }
    let created = folder.run(&["stream", "publish", "s", "x"]);
    assert!(
        created.code == Some(0) && created.stderr == "created a new store at esker.db\n",
        "{created:?}"
    );
    assert_eq!(folder.run(&["stream", "publish", "s", "x"]).stderr, "");
    for (args, message) in [
        (&["lock", "release", "__alkstore_scheduler"][..], "is reserved"),
        (&["queue", "enqueue", " ", "x"][..], "must not be blank"),
        (&["queue", "purge", "__alkstore_x"], "is reserved"),
        (
            &["queue", "enqueue", "q", "x", "--attempts", "0"],
            "max_attempts is invalid",
        ),
        (&["queue", "redrive", "q"], "<ID|--all>"),
        (&["queue", "redrive", "q", "1", "--all"], "cannot be used with"),
        (&["stream", "publish", "s"], "<PAYLOAD|--lines>"),
        (&["stream", "offsets", ""], "must not be blank"),
        (
            &["schedule", "add", "s", "0 3 * * * Europe/Atlantis", "q", "x"],
            "a known time zone",
        ),
        (
            // The jobs of a schedule are ready at their boundaries.
            &["schedule", "add", "s", "@every 9s", "q", "x", "--delay", "5"],
            "unexpected argument '--delay'",
        ),
        (&["schedule", "run", "--ttl", "0"], "ttl_s is invalid"),
        (&["queue", "list", "--store", "memory:"], "sqlite:PATH"),
    ] {
        let done = folder.run(args);
        assert!(
            done.code == Some(2) && done.stderr.contains(message),
            "{args:?}: {done:?}"
        );
    }
}

#[test]
fn the_relay_and_its_queues_share_a_file() {
    let folder = Folder::new();
    let relay = Relay::start(&folder, &[]);
    folder.ok(&["queue", "enqueue", "q", "x"]);
    folder.ok(&["stream", "publish", "s", "x"]);
    folder.write("in.jsonl", lines(&[note(1, 1_700_000_000, "hello")]));
    folder.ok(&["import", "in.jsonl"]);
    assert!(relay.stop().success());
    assert_eq!(folder.ok(&["count", "{\"kinds\":[1]}"]).trim(), "1");
    assert_eq!(folder.json(&["queue", "list"])[0]["ready"], 1);
}

#[test]
fn db_33_check_finds_and_repairs_a_lagging_counter_with_and_without_events() {
    for has_events in [false, true] {
        let folder = Folder::new();
        if has_events {
            folder.write("in.jsonl", lines(&[note(1, 1_700_000_000, "hello")]));
            folder.ok(&["import", "in.jsonl"]);
        }
        for _ in 0..2 {
            folder.ok(&["queue", "enqueue", "q", "x"]);
        }
        folder.ok(&["check"]);

        let file = Connection::open(folder.path("esker.db")).unwrap();
        file.execute("UPDATE esker_job_ids SET last_id = 1", []).unwrap();
        drop(file);
        let checked = folder.run(&["check"]);
        let report = format!("{checked:?}");
        assert_ne!(checked.code, Some(0), "{report}");
        assert!(report.contains("job ids is at 1, but 2 is in use"), "{report}");

        folder.ok(&["check", "--repair"]);
        folder.ok(&["check"]);
        assert_eq!(folder.ok(&["queue", "enqueue", "q", "x"]).trim(), "3");
    }
}

/// Gives the configured store two jobs and an event in a stream, and optionally a Nostr event.
fn use_counters(folder: &Folder, has_events: bool) {
    if has_events {
        folder.write("in.jsonl", lines(&[note(1, 1_700_000_000, "hello")]));
        folder.ok(&["import", "in.jsonl"]);
    }
    folder.ok(&["queue", "enqueue", "q", "x"]);
    folder.ok(&["queue", "enqueue", "q", "x"]);
    folder.ok(&["stream", "publish", "s", "x"]);
}

/// Asserts that `check` reports these counters and no others, and that only `--repair` moves them.
fn assert_repairs_counters(folder: &Folder, counters: &[&str]) {
    for (command, code, is_mended) in [("check", 1, false), ("check --repair", 0, true)] {
        let checked = folder.run(&words(&format!("{command} --json")));
        assert_eq!(checked.code, Some(code), "{checked:?}");

        let report: serde_json::Value = serde_json::from_str(&checked.stdout).unwrap();
        let findings = report["findings"].as_array().unwrap();
        assert_eq!(findings.len(), counters.len(), "{report}");
        for (finding, counter) in findings.iter().zip(counters) {
            assert!(finding["problem"].as_str().unwrap().contains(counter), "{report}");
            assert_eq!(finding["mended"], is_mended, "{report}");
        }
        if !is_mended {
            assert!(
                folder
                    .run(&["check"])
                    .stdout
                    .contains("run `esker check --repair`")
            );
        }
    }

    folder.ok(&["check"]);
    assert_eq!(folder.ok(&["stream", "publish", "s", "x"]).trim(), "2");
}

#[test]
fn db_33_check_reports_every_lagging_counter_and_only_repair_moves_them() {
    for has_events in [false, true] {
        let folder = Folder::new();
        use_counters(&folder, has_events);

        let damage =
            "UPDATE esker_job_ids SET last_id = 1; UPDATE esker_streams SET last_offset = 0 WHERE name = 's'";
        Connection::open(folder.path("esker.db"))
            .unwrap()
            .execute_batch(damage)
            .unwrap();

        assert_repairs_counters(&folder, &["job ids", "offsets in the stream"]);
    }
}

#[test]
fn db_33_check_reports_and_repairs_a_lagging_offset_of_events() {
    let folder = Folder::new();
    use_counters(&folder, true);

    let damage = "UPDATE sqlite_sequence SET seq = 0 WHERE name = 'esker_events'";
    Connection::open(folder.path("esker.db"))
        .unwrap()
        .execute_batch(damage)
        .unwrap();
    // With this file, opening the store would notice that it has gone back, and move the counter before `check` does.
    std::fs::remove_file(folder.path("esker.db-seen")).unwrap();

    assert_repairs_counters(&folder, &["the offset counter is at 0"]);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn db_33_check_reports_every_lagging_counter_and_only_repair_moves_them_on_postgres() {
    for has_events in [false, true] {
        let folder = Folder::new();
        let database = Database::new();
        folder.write("esker.toml", format!("store = '{}'", database.url()));
        use_counters(&folder, has_events);

        let damage =
            "SELECT setval('esker.job_id', 1); UPDATE esker.streams SET last_offset = 0 WHERE name = 's'";
        database.client().await.batch_execute(damage).await.unwrap();

        assert_repairs_counters(&folder, &["job ids", "offsets in the stream"]);
    }
}

#[test]
#[ignore = "needs PostgreSQL"]
fn queues_streams_and_schedules_work_on_postgres() {
    let database = Database::new();
    let url = database.url();
    let folder = Folder::new();
    let on = |args: &[&'static str]| folder.json(&[args, &["--store", url.as_str()]].concat());
    let missing = folder.run(&["queue", "list", "--store", &url]);
    assert!(
        missing.code == Some(1) && missing.stderr.contains("no store in the schema esker"),
        "{missing:?}"
    );
    let id = on(&["queue", "enqueue", "mails", "hello"]).to_string();
    let job = folder.json(&["queue", "show", "mails", &id, "--store", &url]);
    assert_eq!(job["payload"], "hello");
    assert_eq!(on(&["stream", "publish", "s", "x"]), 1);
    assert_eq!(on(&["stream", "read", "s"])["payload"], "x");
    on(&["schedule", "add", "tick", "@every 1h", "q", "x"]);
    assert_eq!(on(&["schedule", "list"])[0]["spec"], "@every 1h");
    assert_eq!(on(&["queue", "list"])[0]["ready"], 1);
}
