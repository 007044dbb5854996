//! The usual mistakes on a command line, and `doctor` on a job database.

use crate::support::{Folder, lines, note, words};

#[test]
fn ci_09_doctor_checks_the_queues_of_a_job_database_unless_a_relay_is_configured() {
    let folder = Folder::new();
    folder.ok(&words("queue enqueue mails hello"));
    let report = folder.ok(&["doctor"]);
    assert!(
        report.contains("1 queue,") && !report.contains("relay"),
        "{report}"
    );
    let listen = format!("listen=127.0.0.1:{}", crate::support::free_port());
    let of_relay = folder.run(&["doctor", "--set", &listen]);
    assert!(
        of_relay.code == Some(1) && of_relay.stdout.contains("esker serve"),
        "{of_relay:?}"
    );
}

#[test]
fn ci_10_a_time_in_milliseconds_changes_nothing() {
    let folder = Folder::new();
    folder.pipe(
        &words("import -"),
        &lines(&[note(1, 1_500_000_000, "old"), note(1, 1_700_000_000, "new")]),
    );
    for line in [
        r#"delete {"until":1600000000000}"#,
        r#"delete {"until":1600000000000000}"#,
        r#"delete {"until":1600000000000000000}"#,
        r#"delete {"kinds":[1]} {"since":1600000000000}"#,
        "queue enqueue mails hello --run-at 1600000000000",
        "stream seek news reader --time 1600000000000",
    ] {
        let done = folder.run(&words(line));
        assert!(
            done.code == Some(2) && done.stderr.contains("use 1600000000 for 2020-09-13"),
            "{done:?}"
        );
    }
    assert_eq!(folder.ok(&words(r#"delete {"until":1600000000}"#)), "deleted 1\n");
    assert_eq!(
        folder.ok(&words("queue enqueue mails hello --run-at 2100-01-01")),
        "1\n"
    );
    assert_eq!(
        folder.json(&words("queue show mails 1"))["run_at"],
        4_102_444_800_i64
    );
}

#[test]
fn ci_11_a_habit_from_another_tool_gets_a_hint() {
    let folder = Folder::new();
    for (line, hint) in [
        ("start", "`esker serve`"),
        ("--store app.db status", "`esker doctor`"),
        ("version", "`--version`"),
        ("-v", "`--version`"),
        ("jobs", "`esker queue jobs QUEUE`"),
        ("search harbour", r#"esker query '{"search":"WORD"}'"#),
        ("--db app.db stats", "`--store FILE`"),
        ("queue list --db app.db", "`--store FILE`"),
        ("stats app.db", "`--store FILE`"),
        ("unban someone", "ban --lift"),
        ("queue retry mails 1", "queue redrive"),
        ("serve --port 8080", "--listen ADDRESS:PORT"),
        ("serve -c relay.toml", "--config FILE"),
        ("-c relay.toml serve", "--config FILE"),
        ("worker jobs.py", "python -m esker worker"),
        ("worker jobs.mjs", "app.work()"),
        ("follow --exec jq .id", "one shell line"),
        ("queue jobs mails --state pending", "`ready` or `scheduled`"),
        ("serv", "similar subcommand"),
    ] {
        let done = folder.run(&words(line));
        assert!(
            done.code == Some(2) && done.stderr.contains(hint),
            "{line}: {done:?}"
        );
    }
}

#[test]
fn ci_11_a_worker_explains_what_exec_takes() {
    let folder = Folder::new();
    folder.ok(&words("queue enqueue mails hello"));
    let warns = |line| {
        folder
            .run(&words(line))
            .stderr
            .contains("put --store before --exec")
    };
    assert!(warns("queue work mails --exec ./missing --store app.db"));
    assert!(!warns(
        "queue work mails --store esker.db --exec ./missing --store app.db"
    ));
    assert!(!warns("queue work mails --store esker.db --exec ./missing"));
    let quoted = folder.run(&["queue", "work", "mails", "--exec", "python3 send.py"]);
    assert!(quoted.stderr.contains("leave out the quotes"), "{quoted:?}");
}
