//! `esker doctor` (RELAY-74 to 78).

mod proxy;

use std::{
    fs::{self, Permissions},
    io::{BufRead as _, BufReader},
    os::unix::fs::PermissionsExt as _,
};

use esker_nostr::Keys;
use esker_testing::postgres::Database;
use rustix::process::{Pid, Resource, Rlimit, prlimit};
use serde_json::{Value, json};

use self::proxy::{Mistake, Proxy};
use crate::support::{Folder, Relay, RunningProgram};

/// The checks that go through the public URL.
const PUBLIC: [&str; 5] = [
    "public URL",
    "WebSocket",
    "Host header",
    "client address",
    "metrics",
];

/// A relay that `init` has configured, behind a proxy.
struct Site {
    relay: Relay,
    proxy: Proxy,
    folder: Folder,
}

impl Site {
    fn start(args: &[&str]) -> Self {
        let (folder, proxy) = (Folder::new(), Proxy::start());
        let operator = Keys::from_seed(1).public().to_string();
        folder.ok(&[
            "init",
            "public",
            "--config",
            "esker.toml",
            "--url",
            &proxy.url,
            "--operator",
            &operator,
        ]);
        let relay = Relay::start(&folder, args);
        proxy.route(relay.address(), Mistake::None);
        Self { relay, proxy, folder }
    }

    fn examine(&self, args: &[&str]) -> Report {
        let listen = format!("listen={}", self.relay.address());
        examine(&self.folder, &[&["--set", &listen], args].concat())
    }
}

#[derive(Debug)]
struct Report(Vec<Value>);

/// Runs the command, and checks what holds for every report.
fn examine(folder: &Folder, args: &[&str]) -> Report {
    let done = folder.run(&[&["doctor", "--json", "--config", "esker.toml"], args].concat());
    let report: Value = serde_json::from_str(&done.stdout).unwrap_or_else(|_| panic!("{done:?}"));
    let checks = report["checks"].as_array().unwrap().clone();
    let problems = checks.iter().filter(|check| check["status"] == "problem").count();
    assert_eq!(
        (done.code, &report["problems"]),
        (Some((problems > 0).into()), &problems.into())
    );
    for check in &checks {
        let needs_remedy = check["status"] == "problem" || check["status"] == "warning";
        assert!(!needs_remedy || check["remedy"].is_string(), "{check}");
    }
    Report(checks)
}

impl Report {
    fn get(&self, name: &str) -> &Value {
        self.0.iter().find(|check| check["check"] == name).unwrap()
    }

    fn statuses(&self, names: &[&str]) -> String {
        let statuses: Vec<_> = names
            .iter()
            .map(|name| self.get(name)["status"].as_str().unwrap())
            .collect();
        statuses.join(" ")
    }

    #[track_caller]
    fn has(&self, name: &str, status: &str, text: &str) {
        let check = self.get(name);
        assert!(
            check["status"] == status && check.to_string().contains(text),
            "{check}"
        );
    }
}

#[test]
fn relay_74_without_a_relay_checks_are_skipped_and_no_store_is_created() {
    let (folder, nothing) = (Folder::new(), Proxy::start());
    nothing.route("", Mistake::IsAnOldWebServer);
    folder.write(
        "esker.toml",
        format!("listen = '{}'", &nothing.url["ws://".len()..]),
    );
    let report = examine(&folder, &[]);
    report.has("relay", "problem", "esker serve");
    assert_eq!(
        report.statuses(&PUBLIC),
        "warning skipped skipped skipped skipped"
    );
    assert_eq!(
        report.statuses(&["open files", "program", "store"]),
        "skipped skipped warning"
    );
    assert_eq!(folder.path("").read_dir().unwrap().count(), 1);

    let text = folder.run(&["doctor"]);
    let lines = text
        .stdout
        .lines()
        .filter(|line| line.starts_with(char::is_alphabetic));
    assert_eq!(
        (text.code, lines.count()),
        (Some(1), report.0.len() + 1),
        "{text:?}"
    );
}

#[test]
fn relay_74_a_relay_that_runs_with_an_older_configuration_is_a_problem() {
    let site = Site::start(&[]);
    assert_eq!(
        site.examine(&[]).statuses(&["configuration", "relay", "store"]),
        "ok ok ok"
    );
    let other = format!("relay.pubkey={}", Keys::from_seed(2).public());
    site.examine(&["--set", &other])
        .has("relay", "problem", "relay.pubkey");
    let other = format!("relay.url={}", site.proxy.url.replace("127.0.0.1", "localhost"));
    site.examine(&["--set", &other])
        .has("relay", "problem", "relay.url");
    site.folder.write("other.db", "");
    site.examine(&["--store", "other.db"])
        .has("store", "problem", "does not use other.db");
    assert_eq!(site.folder.read("other.db"), b"");
}

#[test]
fn relay_75_each_mistake_of_a_proxy_is_named_with_its_remedy() {
    let site = Site::start(&[]);
    for (mistake, statuses, text) in [
        (Mistake::None, "ok ok ok ok ok", "leads to this relay"),
        (
            Mistake::DropsUpgrade,
            "ok problem ok ok ok",
            "Upgrade $http_upgrade",
        ),
        (Mistake::ReplacesHost, "ok ok problem ok ok", "Host $host"),
        (
            Mistake::DropsAddress,
            "ok ok ok problem ok",
            "x-forwarded-for $remote_addr",
        ),
        (
            Mistake::ReportsAnotherAddress,
            "ok ok ok warning ok",
            "proxy.trusted",
        ),
        (
            Mistake::ServesMetrics,
            "ok ok ok ok warning",
            "respond /metrics 404",
        ),
        (Mistake::HidesProxyCheck, "ok ok skipped skipped ok", "/proxyz"),
        (
            Mistake::IsAnOldWebServer,
            "problem skipped skipped skipped skipped",
            "reverse_proxy",
        ),
    ] {
        site.proxy.route(site.relay.address(), mistake);
        let report = site.examine(&[]);
        assert_eq!(report.statuses(&PUBLIC), statuses, "{mistake:?}: {report:#?}");
        assert!(format!("{report:?}").contains(text), "{mistake:?}: {report:#?}");
    }
}

#[test]
fn relay_75_an_untrusted_proxy_and_another_relay_are_problems() {
    let (site, other) = (Site::start(&["--set", "proxy.trusted="]), Site::start(&[]));
    site.examine(&[])
        .has("client address", "problem", "proxy.trusted");
    other
        .examine(&["--set", "proxy.trusted=0.0.0.0/0"])
        .has("client address", "problem", "every client");
    let everywhere = format!("listen={}", site.relay.address().replace("127.0.0.1", "0.0.0.0"));
    site.examine(&["--set", &everywhere])
        .has("metrics", "skipped", "firewall");
    site.proxy.route(other.relay.address(), Mistake::None);
    let report = site.examine(&[]);
    report.has("public URL", "problem", "another relay");
    assert_eq!(report.statuses(&PUBLIC[1..]), "skipped skipped skipped skipped");
}

#[test]
fn relay_76_the_proxy_check_answers_with_verdicts_only() {
    let site = Site::start(&[]);
    for (headers, verdict) in [
        ("", "missing"),
        ("\r\nX-Forwarded-For: unknown", "missing"),
        ("\r\nX-Forwarded-For: 127.0.0.7", "same"),
        ("\r\nX-Forwarded-For: 127.0.0.7, 127.0.0.1", "same"),
        ("\r\nX-Forwarded-For: 127.0.0.7, 127.0.0.8", "other"),
    ] {
        let answer = site
            .relay
            .request(&format!("GET /proxyz?from=127.0.0.7 HTTP/1.1{headers}"), "");
        let body: Value = serde_json::from_str(answer.split_once("\r\n\r\n").unwrap().1).unwrap();
        assert_eq!(
            body,
            json!({ "knows_host": true, "address": verdict }),
            "{headers}"
        );
    }
}

#[test]
fn relay_77_the_file_limit_is_that_of_the_running_relay() {
    let site = Site::start(&[]);
    let limit = Rlimit {
        current: Some(300),
        maximum: Some(300),
    };
    prlimit(
        Some(Pid::from_child(&site.relay.process)),
        Resource::Nofile,
        limit,
    )
    .unwrap();
    let report = site.examine(&[]);
    report.has("open files", "warning", "limit of 300");
    report.has("open files", "warning", "LimitNOFILE=32768");
    site.examine(&["--set", "limits.connections=100"])
        .has("open files", "ok", "limit of 300");
}

#[test]
fn relay_77_a_clock_that_differs_from_the_servers_is_a_problem() {
    let site = Site::start(&[]);
    site.proxy.route("", Mistake::IsAnOldWebServer);
    site.examine(&[])
        .has("clock", "problem", "timedatectl set-ntp true");
}

#[test]
fn relay_77_programs_are_checked_without_running_them() {
    let site = Site::start(&[]);
    for (name, text, mode) in [
        ("good", "#!/bin/sh\ntouch ran\n", 0o755),
        ("plain", "#!/bin/sh\ntouch ran\n", 0o644),
        ("windows", "#!/bin/sh\r\n", 0o755),
        ("orphan", "#!/usr/bin/env no-such-language\n", 0o755),
    ] {
        site.folder.write(name, text);
        fs::set_permissions(site.folder.path(name), Permissions::from_mode(mode)).unwrap();
    }
    for (command, status, text) in [
        ("./good --flag", "ok", "policy.plugin"),
        ("exec sh plain", "ok", "can start sh"),
        ("./plain", "problem", "chmod a+rx"),
        ("./missing", "problem", "no file"),
        ("sh missing", "problem", "no file"),
        ("no-such-program", "problem", "PATH"),
        ("./windows", "problem", "line endings"),
        ("./orphan", "problem", "no-such-language"),
        ("cd x && ./good", "skipped", "shell"),
        ("sh -c ./missing", "skipped", "shell"),
    ] {
        site.examine(&["--set", &format!("policy.plugin={command}")])
            .has("program", status, text);
    }
    let hook = b"[[hook]]\nname = 'greeter'\nexec = './plain'\n";
    site.folder.write(
        "esker.toml",
        [&site.folder.read("esker.toml"), &hook[..]].concat(),
    );
    site.examine(&[]).has("program", "problem", "hook greeter");
    assert!(!site.folder.path("ran").exists());
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn relay_78_postgres_is_checked_without_creating_a_store() {
    let (folder, database) = (Folder::new(), Database::new());
    let (url, client) = (database.url(), database.client().await);
    folder.write("esker.toml", format!("store = '{url}'\nlisten = '127.0.0.1:0'"));
    let report = examine(&folder, &[]);
    assert_eq!(
        report.statuses(&["store", "durability", "connections"]),
        "warning skipped skipped"
    );
    let schemas = "SELECT FROM pg_namespace WHERE nspname = 'esker'";
    assert!(client.query(schemas, &[]).await.unwrap().is_empty());

    let missing = url.replacen('@', ":hunter2@", 1) + "_missing";
    let report = examine(&folder, &["--store", &missing]);
    report.has("store", "problem", "does not exist");
    assert!(!format!("{report:?}").contains("hunter2"));
}

#[test]
#[ignore = "needs PostgreSQL"]
fn db_37_the_advised_start_creates_a_missing_store() {
    let folder = Folder::new();
    let database = Database::new();
    folder.write(
        "esker.toml",
        format!("store = '{}'\nlisten = '127.0.0.1:0'", database.url()),
    );
    examine(&folder, &[]).has("store", "warning", "`esker serve` creates it");

    assert!(Relay::start(&folder, &[]).stop().success());

    assert_eq!(examine(&folder, &[]).statuses(&["store"]), "ok");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn relay_78_missing_rights_are_named_by_the_doctor_and_the_relay() {
    let (server, folder) = (
        esker_testing::postgres::Server::start_with("", &[]),
        Folder::new(),
    );
    assert!(
        Relay::start(&folder, &["--store", &server.admin()])
            .stop()
            .success()
    );
    let url = server.admin().replacen("postgres@", "guest@", 1);
    folder.write("esker.toml", format!("store = '{url}'\nlisten = '127.0.0.1:0'"));
    for step in [
        "CREATE ROLE guest LOGIN",
        "GRANT ALL ON ALL TABLES IN SCHEMA esker TO guest",
        "GRANT USAGE ON SCHEMA esker TO guest; REVOKE INSERT, UPDATE, DELETE ON esker.secrets FROM guest",
        "REVOKE ALL ON esker.secrets FROM guest",
    ] {
        server.ask(step);
        examine(&folder, &[]).has("store", "problem", "lacks rights");
    }
    let mut relay = RunningProgram::start(&folder, &["serve"]);
    let mut log = BufReader::new(relay.0.stderr.take().unwrap())
        .lines()
        .map(Result::unwrap);
    let line = log.find(|line| line.contains("clients have to wait")).unwrap();
    assert!(line.contains("permission denied for table secrets"), "{line}");
    drop(relay);
    server.ask("GRANT ALL ON esker.secrets TO guest");
    assert_eq!(examine(&folder, &[]).statuses(&["store"]), "ok");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn relay_78_settings_of_postgres_that_can_lose_events_are_named() {
    let server = esker_testing::postgres::Server::start_with(
        "-c fsync=on -c synchronous_commit=on -c full_page_writes=on",
        &[],
    );
    let (folder, url) = (Folder::new(), server.admin());
    folder.write("esker.toml", format!("store = '{url}'\nlisten = '127.0.0.1:0'"));
    assert!(Relay::start(&folder, &[]).stop().success());
    let checks = [
        "store",
        "durability",
        "autovacuum",
        "connections",
        "notifications",
        "database clock",
        "fail-over",
    ];
    assert_eq!(
        examine(&folder, &[]).statuses(&checks),
        "ok ok ok ok ok ok skipped"
    );

    server.ask("ALTER SYSTEM SET autovacuum = off");
    server.stop("fast");
    server.start_again();
    let careless = format!("{url}?pool_size=5000&options=-c%20synchronous_commit%3Doff");
    let report = examine(
        &folder,
        &[
            "--store",
            &careless,
            "--set",
            &format!("postgres.read_urls={url}"),
        ],
    );
    report.has(
        "durability",
        "problem",
        "remove `synchronous_commit` from `options`",
    );
    report.has("autovacuum", "warning", "SET autovacuum = on");
    report.has("sizing", "ok", "KiB");
    report.has("connections", "warning", "max_connections");
    report.has("read replica", "warning", "not a standby");

    let all_servers = format!("postgres.read_urls={url},postgres://postgres@127.0.0.1:1/none");
    let report = examine(&folder, &["--store", &url, "--set", &all_servers]);
    report.has("read replica", "ok", "is the primary");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL, PgBouncer"]
async fn ci_28_a_job_that_a_lost_worker_locks_is_named_with_its_remedies() {
    const SETTING: &str = "idle_in_transaction_session_timeout";
    let (folder, database) = (Folder::new(), Database::new());
    folder.write(
        "esker.toml",
        format!("store = '{}'\nlisten = '127.0.0.1:0'", database.url()),
    );
    folder.ok(&["queue", "enqueue", "mail", "{}"]);
    let (client, worker) = (database.client().await, database.client().await);
    let expire = async |seconds_ago: i64| {
        let claim = format!(
            "UPDATE esker.jobs SET state = 'processing', token = 1, worker = 'w', \
             claim_expires_at = date_part('epoch', now()) - {seconds_ago}"
        );
        client.batch_execute(&claim).await.unwrap();
    };
    let lock = "BEGIN; DELETE FROM esker.jobs";

    // A job that is locked but not overdue, and one that is overdue but not locked.
    expire(-600).await;
    worker.batch_execute(lock).await.unwrap();
    examine(&folder, &[]).has("locked jobs", "ok", SETTING);
    worker.batch_execute("ROLLBACK").await.unwrap();
    expire(12).await;
    examine(&folder, &[]).has("locked jobs", "ok", SETTING);

    let session: i32 = worker
        .query_one("SELECT pg_backend_pid()", &[])
        .await
        .unwrap()
        .get(0);
    worker.batch_execute(lock).await.unwrap();
    let report = examine(&folder, &[]);
    let end = format!("SELECT pg_terminate_backend({session})");
    for text in ["job 1 of the queue mail", &end, SETTING] {
        report.has("locked jobs", "warning", text);
    }
    assert!(!report.get("locked jobs").to_string().contains("0 more"));
    client.batch_execute(&end).await.unwrap();

    let pooler = esker_testing::postgres::Pooler::start(&database);
    examine(&folder, &["--store", &pooler.url()]).has("locked jobs", "warning", "behind a pooler");
    let set = format!(
        "ALTER ROLE postgres IN DATABASE {} SET {SETTING} = '1min'",
        database.name()
    );
    client.batch_execute(&set).await.unwrap();
    examine(&folder, &[]).has("locked jobs", "ok", "ends idle transactions");
}
