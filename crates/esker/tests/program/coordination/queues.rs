//! Jobs are enqueued, shown, cancelled, redriven and purged.

use std::io::{BufRead as _, BufReader, Write as _};

use crate::support::{Folder, RunningProgram, with_store};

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
