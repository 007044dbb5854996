//! Postgres servers and poolers that belong to one test.

use std::{
    fs,
    io::Write,
    net::{TcpListener, TcpStream},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    thread,
};

use super::{Database, template_cluster};

/// A server that the test starts and stops. It flushes its commits, so that it can crash.
pub struct Server {
    folder: PathBuf,
    port: u16,
    settings: String,
}

impl Server {
    /// Starts a new server.
    pub fn start() -> Self {
        Self::make(String::new(), &[])
    }

    /// Starts a new server with TLS, this certificate and its key.
    pub fn start_with_tls(certificate: &str, key: &str) -> Self {
        let settings = "-c ssl=on -c ssl_cert_file=../server.pem -c ssl_key_file=../server.key";
        Self::make(
            settings.to_owned(),
            &[("server.pem", certificate), ("server.key", key)],
        )
    }

    /// Starts a new server with options for its command line. They can name the files as `../name`.
    pub fn start_with(settings: &str, files: &[(&str, &str)]) -> Self {
        Self::make(settings.to_owned(), files)
    }

    /// Starts a standby that streams from this server.
    #[must_use]
    pub fn standby(&self) -> Self {
        let standby = Self {
            port: free_port(),
            folder: folder("server"),
            settings: String::new(),
        };
        run(unprivileged("pg_basebackup")
            .args(["-R", "-N", "-c", "fast", "-d", &self.admin(), "-D"])
            .arg(standby.data()));
        standby.start_again();
        standby
    }

    /// Waits until this standby has all commits of its primary.
    pub fn catch_up_with(&self, primary: &Self) {
        let end = primary.ask("SELECT pg_current_wal_flush_lsn()");
        crate::poll_while!(
            self.ask(&format!("SELECT pg_last_wal_replay_lsn() >= '{end}'")) != "t",
            thread::yield_now()
        );
    }

    /// Crashes this server and promotes a stopped standby, which lacks the commits since it was stopped.
    pub fn fail_over_to(&self, standby: &Self) {
        self.stop("immediate");
        standby.start_again();
        standby.promote();
    }

    /// Stops the server, and starts it on the files of a stopped standby. With `has_new_timeline`, that resembles a
    /// point-in-time recovery. Otherwise it resembles a restored snapshot of the disk.
    pub fn restore(&self, copy: &Self, has_new_timeline: bool) {
        self.stop("immediate");
        fs::remove_dir_all(self.data()).unwrap();
        run(unprivileged("cp").arg("-a").arg(copy.data()).arg(self.data()));
        fs::remove_file(self.data().join("standby.signal")).unwrap();

        if has_new_timeline {
            let recover =
                "touch \"$0/recovery.signal\"; echo \"restore_command = 'false'\" >> \"$0/postgresql.conf\"";
            run(unprivileged("sh").args(["-c", recover]).arg(self.data()));
        }

        self.start_again();
        crate::poll_while!(self.ask("SELECT pg_is_in_recovery()") == "t");
    }

    /// Lets this standby take writes.
    pub fn promote(&self) {
        run(unprivileged("pg_ctl")
            .args(["promote", "-w", "-s", "-D"])
            .arg(self.data()));
    }

    /// The URL of whichever of some servers is the primary.
    pub fn url_of_primary(servers: &[&Self]) -> String {
        let hosts: Vec<_> = servers
            .iter()
            .map(|server| format!("127.0.0.1:{}", server.port))
            .collect();
        format!(
            "postgres://postgres@{}/postgres?target_session_attrs=read-write",
            hosts.join(",")
        )
    }

    /// Runs SQL as the administrator, and returns the result as text.
    pub fn ask(&self, sql: &str) -> String {
        let output = Command::new("psql")
            .args(["-XAtc", sql, &self.admin()])
            .output()
            .unwrap();
        assert!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&output.stderr)
        );
        String::from_utf8_lossy(output.stdout.trim_ascii()).into_owned()
    }

    /// Replaces `pg_hba.conf`.
    pub fn set_access(&self, rules: &str) {
        self.stop("fast");
        fs::write(self.data().join("pg_hba.conf"), rules).unwrap();
        self.start_again();
    }

    /// The port on which it listens.
    pub fn port(&self) -> u16 {
        self.port
    }

    fn make(settings: String, files: &[(&str, &str)]) -> Self {
        let folder = folder("server");
        for (name, content) in files {
            // The server refuses a key that others may read.
            let mut write = unprivileged("sh")
                .args(["-c", "umask 077; cat > \"$0\""])
                .arg(folder.join(name))
                .stdin(Stdio::piped())
                .spawn()
                .unwrap();
            write.stdin.take().unwrap().write_all(content.as_bytes()).unwrap();
            assert!(write.wait().unwrap().success());
        }

        let server = Self {
            port: free_port(),
            folder,
            settings,
        };
        let data = server.data();
        match template_cluster() {
            Some(template) => run(unprivileged("cp").arg("-a").arg(template).arg(&data)),
            None => run(unprivileged("initdb")
                .args("-U postgres -A trust -E UTF8 --locale=C -N -D".split(' '))
                .arg(&data)),
        }

        server.start_again();
        server
    }

    /// Starts the server after a stop, on the same data.
    pub fn start_again(&self) {
        let settings = format!(
            "-p {} -k {} -c listen_addresses=127.0.0.1 -c max_connections=100 -c shared_buffers=32MB {}",
            self.port,
            self.folder.display(),
            self.settings,
        );
        let log = self.folder.join("log");
        run(unprivileged("pg_ctl")
            .args(["start", "-w", "-s", "-o", &settings, "-D"])
            .arg(self.data())
            .arg("-l")
            .arg(log));
    }

    /// Stops the server: `fast` ends the sessions and shuts down, `immediate` is a crash.
    pub fn stop(&self, mode: &str) {
        run(unprivileged("pg_ctl")
            .args(["stop", "-w", "-s", "-m", mode, "-D"])
            .arg(self.data()));
    }

    /// The URL of its administrator.
    pub fn admin(&self) -> String {
        format!("postgres://postgres@127.0.0.1:{}/postgres", self.port)
    }

    fn data(&self) -> PathBuf {
        self.folder.join("data")
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let stop = unprivileged("pg_ctl")
            .args(["stop", "-s", "-m", "immediate", "-D"])
            .arg(self.data())
            .output();
        drop(stop);
        let _stays = fs::remove_dir_all(&self.folder);
    }
}

/// A pooler in transaction mode in front of a database.
pub struct Pooler {
    folder: PathBuf,
    process: Child,
    port: u16,
    name: String,
}

impl Pooler {
    /// Starts a pooler.
    pub fn start(database: &Database) -> Self {
        let folder = folder("pooler");
        let config: tokio_postgres::Config = database.url().parse().unwrap();
        let tokio_postgres::config::Host::Tcp(host) = &config.get_hosts()[0] else {
            panic!("the test server listens on TCP");
        };

        let server = config.get_ports()[0];
        let port = free_port();
        let settings = format!(
            "[databases]\n{name} = host={host} port={server} user=postgres\n[pgbouncer]\nlisten_addr = 127.0.0.1\n\
             listen_port = {port}\nauth_type = any\npool_mode = transaction\nunix_socket_dir =\n\
             default_pool_size = 3\nmax_client_conn = 100\n",
            name = database.name(),
        );
        let file = folder.join("ini");
        fs::write(&file, settings).unwrap();

        let mut process = unprivileged("pgbouncer")
            .arg(&file)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();

        // It listens a moment after it was started.
        crate::poll_while!(TcpStream::connect(("127.0.0.1", port)).is_err(), {
            let ended = process.try_wait().unwrap();
            assert!(ended.is_none(), "pgbouncer has ended; is it installed?");
            thread::yield_now();
        });

        Self {
            folder,
            process,
            port,
            name: database.name().to_owned(),
        }
    }

    /// The URL of the database by way of the pooler.
    pub fn url(&self) -> String {
        format!("postgres://postgres@127.0.0.1:{}/{}", self.port, self.name)
    }
}

impl Drop for Pooler {
    fn drop(&mut self) {
        let _ended = self.process.kill();
        let _ended = self.process.wait();
        let _stays = fs::remove_dir_all(&self.folder);
    }
}

/// A command that runs as an ordinary user, for programs that refuse to run as root.
fn unprivileged(program: &str) -> Command {
    let mut command = if is_root() {
        let mut command = Command::new("setpriv");
        command.args(["--reuid=postgres", "--regid=postgres", "--clear-groups", program]);
        command
    } else {
        Command::new(program)
    };
    command.current_dir("/");
    command
}

fn is_root() -> bool {
    let uid = Command::new("id").arg("-u").output().unwrap();
    uid.stdout.trim_ascii() == b"0"
}

/// Creates a temporary folder that an ordinary user may write to.
fn folder(what: &str) -> PathBuf {
    let made = unprivileged("mktemp")
        .arg("-d")
        .arg(std::env::temp_dir().join(format!("esker-{what}.XXXXXX")))
        .output()
        .unwrap();
    let path = String::from_utf8(made.stdout).unwrap();
    Path::new(path.trim_end()).to_owned()
}

fn run(command: &mut Command) {
    let output = command.stdout(Stdio::null()).stderr(Stdio::piped()).output();
    let output = output.expect("the server's programs must be in PATH: run ./test, which adds them");
    assert!(
        output.status.success(),
        "{command:?}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
}

fn free_port() -> u16 {
    TcpListener::bind("127.0.0.1:0")
        .unwrap()
        .local_addr()
        .unwrap()
        .port()
}
