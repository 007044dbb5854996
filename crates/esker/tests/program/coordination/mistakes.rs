//! What the commands say of unknown names, unusable paths and invalid arguments.

use crate::support::Folder;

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
