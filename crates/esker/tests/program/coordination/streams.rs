//! Events are published, read and trimmed, and consumers are moved.

use std::io::{BufRead as _, BufReader};

use crate::support::{Folder, RunningProgram, with_store};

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
