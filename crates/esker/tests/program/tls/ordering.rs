//! Certificates from pebble, the test authority of Let's Encrypt (RELAY-132, 133, 135).

mod recovery;

use std::{
    fs::File,
    process::{Command, Stdio},
};

use esker_testing::{authority::Authority, postgres::Database, thorough::scaled};
use rustix::process::Signal;
use serde_json::{Value, json};

use super::{HOST, Visitor, health};
use crate::support::{Client, Folder, Relay, RunningProgram, free_port, note, signal, tests_folder, until};

/// The authority, and a name server that gives every name this machine's address.
struct Pebble {
    folder: Folder,
    /// The issuer of the certificate for its own port.
    own: Authority,
    /// The certificate of the root that it issues from.
    root: String,
    port: u16,
    /// The ports at which it validates.
    tls_port: u16,
    http_port: u16,
    processes: Vec<RunningProgram>,
}

async fn is_listening(port: u16) {
    until(async || std::net::TcpStream::connect(("127.0.0.1", port)).is_ok()).await;
}

impl Pebble {
    async fn start(seconds: u64) -> Self {
        let (folder, own) = (Folder::new(), Authority::generate());
        let [port, management, dns, dns_management, tls_port, http_port] = [(); 6].map(|()| free_port());
        let (certificate, key) = own.issue(&["localhost", "127.0.0.1"]);
        folder.write("root.pem", own.pem());
        folder.write("pebble.pem", certificate.pem());
        folder.write("pebble.key", key.serialize_pem());
        let local = |port| format!("127.0.0.1:{port}");
        let config = json!({ "pebble": {
            "listenAddress": local(port), "managementListenAddress": local(management), "certificate": "pebble.pem",
            "privateKey": "pebble.key", "httpPort": http_port, "tlsPort": tls_port, "certificateValidityPeriod": seconds,
        } });
        folder.write("pebble.json", config.to_string());
        let mut pebble = Self {
            folder,
            own,
            root: String::new(),
            port,
            tls_port,
            http_port,
            processes: Vec::new(),
        };
        let off = ["-http01", "-https01", "-tlsalpn01", "-defaultIPv6"].map(|flag| [flag, ""]);
        pebble.run(
            "pebble-challtestsrv",
            &[
                &["-dns01", &local(dns), "-management", &local(dns_management)],
                off.as_flattened(),
            ]
            .concat(),
        );
        pebble.run("pebble", &["-config", "pebble.json", "-dnsserver", &local(dns)]);
        for port in [port, management, dns_management] {
            is_listening(port).await;
        }
        let mut visitor = Visitor::new(pebble.own.pem(), management);
        visitor.config.alpn_protocols.clear();
        pebble.root = visitor.request("localhost", "GET /roots/0 HTTP/1.0").await;
        pebble
    }

    fn run(&mut self, program: &str, args: &[&str]) {
        let log = File::create(self.folder.path(&format!("{program}.log"))).unwrap();
        let mut command = Command::new(program);
        command
            .args(args)
            .current_dir(self.folder.path(""))
            .stdin(Stdio::null())
            .stdout(log)
            .stderr(Stdio::null());
        command.envs([
            ("PEBBLE_VA_NOSLEEP", "1"),
            ("PEBBLE_WFE_NONCEREJECT", "0"),
            ("PEBBLE_AUTHZREUSE", "0"),
        ]);
        self.processes
            .push(RunningProgram(command.spawn().expect("./test installs it")));
    }

    /// Puts `authority.mjs` before it.
    async fn scripted(mut self, mode: &str) -> Self {
        let (script, port) = (tests_folder().join("nostr-tools/authority.mjs"), free_port());
        self.run(
            "node",
            &[
                script.to_str().unwrap(),
                &port.to_string(),
                &self.port.to_string(),
                mode,
            ],
        );
        is_listening(port).await;
        Self { port, ..self }
    }

    fn log(&self, program: &str) -> String {
        String::from_utf8(self.folder.read(&format!("{program}.log"))).unwrap()
    }

    fn issued(&self) -> usize {
        self.log("pebble").matches("Issued certificate").count()
    }

    fn configure(&self, more: &str) -> Folder {
        configure(self.port, more)
    }

    fn serve(&self, folder: &Folder, port: u16) -> (Relay, Visitor) {
        let mut command = folder.esker([
            "serve",
            "--listen",
            "127.0.0.1:0",
            "--set",
            &format!("tls.listen=127.0.0.1:{port}"),
        ]);
        command.env("SSL_CERT_FILE", self.folder.path("root.pem"));
        (Relay::of(command).unwrap(), Visitor::new(&self.root, port))
    }
}

/// A folder for a relay whose authority is at this port.
fn configure(port: u16, more: &str) -> Folder {
    let folder = Folder::new();
    folder.write("esker.toml", format!("relay.url = 'wss://{HOST}'\ntls.acme = true\ntls.acme_directory = 'https://127.0.0.1:{port}/dir'\n{more}"));
    folder
}

fn has_failed(relay: &Relay) -> bool {
    health(relay)["found"]
        .as_str()
        .unwrap()
        .contains("the last attempt to get one failed")
}

/// Makes the next attempt due, as if its pause had passed.
fn hurry(folder: &Folder) {
    let sql = esker_db_sqlite::rusqlite::Connection::open(folder.path("esker.db")).unwrap();
    let entry = "'$.\"' || (SELECT key FROM json_each(CAST(state AS TEXT))) || '\"";
    let due = format!("json_set(CAST(state AS TEXT), {entry}.not_before', 0, {entry}.renew_at', 0)");
    let changed = sql.execute(&format!("UPDATE esker_event_reader_states SET state = CAST({due} AS BLOB) WHERE name = 'relay.certificates'"), []);
    assert_eq!(changed.unwrap(), 1);
}

#[tokio::test]
#[ignore = "needs PostgreSQL, Pebble; slow"]
async fn relay_132_two_nodes_make_one_order_and_subscriptions_outlive_three_renewals() {
    let (pebble, database) = (Pebble::start(scaled(10, 60)).await, Database::new());
    let folder = pebble.configure(&format!("store = '{}'\nsearch.enabled = false", database.url()));
    // The leader orders, and the other node gets the challenge. Until that runs, the authority is stopped.
    signal(&pebble.processes[1].0, Signal::STOP);
    let (leader, first) = pebble.serve(&folder, free_port());
    until(async || leader.has_metric("esker_health{check=\"leader\"} 0")).await;
    let (other, second) = pebble.serve(&folder, pebble.tls_port);
    health(&other);
    signal(&pebble.processes[1].0, Signal::CONT);
    let mut sockets = [first.subscribe().await, second.subscribe().await];
    for socket in &mut sockets {
        socket.skip_to("EOSE").await;
    }
    let mut seen = Vec::new();
    for _ in 0..4 {
        until(async || {
            let new = second
                .certificate(HOST)
                .await
                .filter(|certificate| !seen.contains(certificate));
            new.map(|new| seen.push(new)).is_some()
        })
        .await;
    }
    Client::connect(&leader)
        .await
        .offer(&note(1, 1_700_000_000, "still here"))
        .await
        .unwrap();
    for socket in &mut sockets {
        assert_eq!(socket.skip_to("EVENT").await[2]["content"], "still here");
    }
    assert_eq!(pebble.log("pebble").matches("POST /sign-me-up").count(), 1);
}

#[tokio::test]
#[ignore = "needs Pebble"]
async fn relay_132_a_restart_needs_no_authority_and_a_failed_renewal_keeps_the_certificate() {
    let mut pebble = Pebble::start(86_400).await;
    let folder = pebble.configure("");
    let (relay, visitor) = pebble.serve(&folder, pebble.tls_port);
    until(async || health(&relay)["status"] == "ok").await;
    let certificate = visitor.certificate(HOST).await.unwrap();
    assert!(relay.stop().success() && pebble.issued() == 1);
    pebble.processes.clear();
    folder.ok(&["copy", "moved.db"]);
    hurry(&folder);
    let (relay, visitor) = pebble.serve(&folder, pebble.tls_port);
    until(async || has_failed(&relay)).await;
    assert_eq!(
        (visitor.certificate(HOST).await, health(&relay)["status"].take()),
        (Some(certificate.clone()), json!("warning"))
    );
    assert!(relay.stop().success());

    let config = String::from_utf8(folder.read("esker.toml")).unwrap();
    folder.write("esker.toml", format!("store = 'moved.db'\n{config}"));
    let (relay, visitor) = pebble.serve(&folder, pebble.tls_port);
    assert_eq!(visitor.certificate(HOST).await, Some(certificate));
    assert!(relay.stop().success());
    folder.write("esker.toml", config.replace("/dir", "/another"));
    let (relay, visitor) = pebble.serve(&folder, pebble.tls_port);
    assert_eq!(visitor.certificate(HOST).await, None);
    assert!(relay.stop().success());
    folder.write("esker.toml", format!("store = 'moved.db'\n{config}"));
    folder.ok(&["rotate", "key"]);
    let (_relay, visitor) = pebble.serve(&folder, pebble.tls_port);
    assert_eq!(visitor.certificate(HOST).await, None);
}

#[tokio::test]
#[ignore = "needs Node, Pebble; slow"]
async fn relay_133_a_busy_authority_is_asked_again_when_it_says() {
    let pebble = Pebble::start(86_400).await.scripted("busy").await;
    let folder = pebble.configure("");
    let (_relay, visitor) = pebble.serve(&folder, pebble.tls_port);
    until(async || visitor.certificate(HOST).await.is_some()).await;
    let orders: Vec<Value> = pebble
        .log("node")
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect();
    let [refused, taken] = &orders[..] else {
        panic!("{orders:?}")
    };
    assert!(taken["at"].as_i64().unwrap() - refused["at"].as_i64().unwrap() >= 8000);
}

#[tokio::test]
#[ignore = "needs Node, Pebble"]
async fn relay_133_the_authority_can_ask_for_an_early_renewal() {
    let pebble = Pebble::start(86_400).await.scripted("renews").await;
    let folder = pebble.configure("");
    let _relay = pebble.serve(&folder, pebble.tls_port);
    let renewal = "SELECT min(value ->> 'renew_at' BETWEEN 1 AND unixepoch()) FROM esker_event_reader_states, json_each(CAST(state AS TEXT)) \
                   WHERE name = 'relay.certificates'";
    let sql = esker_db_sqlite::rusqlite::Connection::open(folder.path("esker.db")).unwrap();
    until(async || sql.query_one(renewal, [], |row| row.get(0)) == Ok(Some(true))).await;
    // The limit on new certificates holds even so.
    assert_eq!(pebble.issued(), 1);
}
