//! Runs the program: commands to their end, a relay until it is stopped, and clients on sockets.

use std::{
    io::{BufRead as _, BufReader, Read as _, Write as _},
    ops::{Deref, DerefMut},
    path::{Path, PathBuf},
    process::{Child, ChildStderr, Command, ExitStatus, Output, Stdio},
    sync::mpsc::{self, RecvTimeoutError},
    time::Duration,
};

use esker_coord::{Clock, Store, sqlite::SqliteEngine};
use esker_nostr::{Event, Keys, kind};
use esker_testing::websocket::WebSocket;
pub(crate) use esker_testing::websocket::patiently;
use rustix::process::{Pid, Signal, kill_process};
use tokio::net::TcpStream;
use tokio_tungstenite::{MaybeTlsStream, WebSocketStream, tungstenite::Message};

/// A temporary folder in which the program runs.
pub(crate) struct Folder(tempfile::TempDir);

/// The output and exit code of a command.
#[derive(Debug)]
pub(crate) struct Done {
    pub(crate) code: Option<i32>,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

impl Folder {
    pub(crate) fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    pub(crate) fn write(&self, name: &str, text: impl AsRef<[u8]>) {
        std::fs::write(self.path(name), text).unwrap();
    }

    pub(crate) fn read(&self, name: &str) -> Vec<u8> {
        std::fs::read(self.path(name)).unwrap()
    }

    /// A command that runs the program in this folder, without the `ESKER_*` variables of the environment.
    pub(crate) fn esker<S: AsRef<std::ffi::OsStr>>(&self, args: impl IntoIterator<Item = S>) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_esker"));
        for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("ESKER_"))
        {
            command.env_remove(name);
        }
        command.current_dir(self.0.path()).args(args).stdin(Stdio::null());
        command
    }

    /// Starts the program with pipes for its input and output.
    fn spawn(&self, args: &[&str]) -> Child {
        let mut command = self.esker(args);
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap()
    }

    /// Runs the program to its end.
    pub(crate) fn run(&self, args: &[&str]) -> Done {
        self.esker(args).output().unwrap().into()
    }

    /// Runs the program, which must succeed, and returns its output.
    pub(crate) fn ok(&self, args: &[&str]) -> String {
        let done = self.run(args);
        assert_eq!(done.code, Some(0), "{args:?}: {done:?}");
        done.stdout
    }

    /// Runs the program with `--json`, which must succeed, and returns its output.
    pub(crate) fn json(&self, args: &[&str]) -> serde_json::Value {
        serde_json::from_str(&self.ok(&[args, &["--json"]].concat())).unwrap()
    }

    /// Runs the program with `input` on standard input.
    pub(crate) fn pipe(&self, args: &[&str], input: &[u8]) -> Done {
        let mut child = self.spawn(args);
        let mut stdin = child.stdin.take().unwrap();
        // Fails if the program refuses its arguments and does not read.
        let _ = stdin.write_all(input);
        drop(stdin);
        child.wait_with_output().unwrap().into()
    }
}

impl From<Output> for Done {
    fn from(output: Output) -> Self {
        Self {
            code: output.status.code(),
            stdout: String::from_utf8(output.stdout).unwrap(),
            stderr: String::from_utf8(output.stderr).unwrap(),
        }
    }
}

/// Opens the store of the folder as another program.
fn store(folder: &Folder) -> Store {
    Store::new(
        SqliteEngine::open(&folder.path("esker.db"), esker_coord::sqlite::Settings::default()).unwrap(),
    )
}

/// Opens the store of the folder as another program, runs `work`, and closes the store.
pub(crate) fn with_store<T>(folder: &Folder, work: impl AsyncFnOnce(&Store) -> T) -> T {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let store = store(folder);
        let value = work(&store).await;
        store.close().await;
        value
    })
}

/// A port that is free, and that the system gives to nobody who asks for any. It stays this test's until the process ends.
pub(crate) fn free_port() -> u16 {
    loop {
        let port = fastrand::u16(10_000..15_000);
        // Other tests see the mark before anybody listens.
        let mark = std::net::UdpSocket::bind(("127.0.0.1", port + 5000));
        if mark.is_ok() && std::net::TcpListener::bind(("127.0.0.1", port)).is_ok() {
            std::mem::forget(mark);
            return port;
        }
    }
}

/// The arguments of a command line without quotes.
pub(crate) fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// Sends a signal to a process.
pub(crate) fn signal(child: &Child, signal: Signal) {
    kill_process(Pid::from_child(child), signal).unwrap();
}

/// Reads lines of a stream until one contains `text`.
pub(crate) fn wait_for_line(stream: &mut impl std::io::BufRead, text: &str) {
    let mut line = String::new();
    while !line.contains(text) {
        line.clear();
        assert!(stream.read_line(&mut line).unwrap() > 0, "no line with {text:?}");
    }
}

/// Waits for a condition that other processes bring about.
pub(crate) async fn until(mut condition: impl AsyncFnMut() -> bool) {
    patiently(async {
        while !condition().await {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    })
    .await;
}

/// A long-running command. Dropping it kills the process.
pub(crate) struct RunningProgram(pub(crate) Child);

impl RunningProgram {
    pub(crate) fn start(folder: &Folder, args: &[&str]) -> Self {
        Self(folder.spawn(args))
    }

    pub(crate) fn stop(mut self) -> Option<i32> {
        signal(&self.0, Signal::INT);
        self.0.wait().unwrap().code()
    }
}

impl Drop for RunningProgram {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A running relay. Dropping it kills the process.
pub(crate) struct Relay {
    pub(crate) process: Child,
    pub(crate) url: String,
    pub(crate) stderr: BufReader<ChildStderr>,
}

impl Relay {
    /// Starts the relay in the folder, on a free port.
    pub(crate) fn start(folder: &Folder, args: &[&str]) -> Self {
        let command = folder.esker([&["serve", "--listen", "127.0.0.1:0"], args].concat());
        Self::of(command).unwrap_or_else(|log| panic!("the relay did not start: {log}"))
    }

    /// Runs a command that serves. The error is its output.
    pub(crate) fn of(mut command: Command) -> Result<Self, String> {
        let mut process = command
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let mut line = String::new();
        BufReader::new(process.stdout.take().unwrap())
            .read_line(&mut line)
            .unwrap();
        let mut stderr = BufReader::new(process.stderr.take().unwrap());
        let Some(url) = line.trim_end().strip_prefix("listening on ") else {
            let mut log = String::new();
            let _ = stderr.read_to_string(&mut log);
            process.wait().unwrap();
            return Err(line + &log);
        };
        Ok(Self {
            url: url.to_owned(),
            process,
            stderr,
        })
    }

    /// Stops it with SIGTERM and waits for its end.
    pub(crate) fn stop(mut self) -> ExitStatus {
        signal(&self.process, Signal::TERM);
        self.process.wait().unwrap()
    }

    /// Waits for a line of the log that contains `text`. If none comes, it kills the relay, so that the test fails.
    pub(crate) fn wait_for_log(&mut self, text: &str) {
        let process = &self.process;
        let log = &mut self.stderr;
        let (waiting, ended) = mpsc::channel::<()>();
        std::thread::scope(|scope| {
            scope.spawn(move || {
                if ended.recv_timeout(Duration::from_mins(2)) == Err(RecvTimeoutError::Timeout) {
                    signal(process, Signal::KILL);
                }
            });
            wait_for_line(log, text);
            drop(waiting);
        });
    }

    /// Kills it with SIGKILL. Dropping it also waits for its end.
    pub(crate) fn kill(&self) {
        signal(&self.process, Signal::KILL);
    }

    /// Sends an HTTP request, and gives the whole answer.
    pub(crate) fn request(&self, head: &str, body: &str) -> String {
        let (host, length) = (self.address(), body.len());
        let mut stream = std::net::TcpStream::connect(host).unwrap();
        let request = format!("{head}\r\nHost: {host}\r\nContent-Length: {length}\r\n\r\n{body}");
        stream.write_all(request.as_bytes()).unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).unwrap();
        answer
    }

    /// Signs in with a link from `esker admin` with these further arguments, and returns the cookie.
    pub(crate) fn sign_in(&self, folder: &Folder, args: &[&str]) -> String {
        let origin = format!("http://{}", self.address());
        let link = folder.ok(&[&["admin", "--url", &origin], args].concat());
        let answer = self.request(
            &format!("POST {} HTTP/1.1", link.trim().strip_prefix(&origin).unwrap()),
            "",
        );
        let cookie = answer.split_once("set-cookie: ").unwrap().1;
        cookie.split(';').next().unwrap().to_owned()
    }

    /// Returns `true` if `/metrics` has this line.
    pub(crate) fn has_metric(&self, line: &str) -> bool {
        self.request("GET /metrics HTTP/1.1", "")
            .lines()
            .any(|found| found == line)
    }

    /// The host and port.
    pub(crate) fn address(&self) -> &str {
        self.url.strip_prefix("ws://").unwrap().split('/').next().unwrap()
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// A connection to a relay, with the exchanges that these tests repeat.
pub(crate) struct Client(WebSocket);

impl Deref for Client {
    type Target = WebSocket;

    fn deref(&self) -> &WebSocket {
        &self.0
    }
}

impl DerefMut for Client {
    fn deref_mut(&mut self) -> &mut WebSocket {
        &mut self.0
    }
}

impl Client {
    pub(crate) async fn connect(relay: &Relay) -> Self {
        Self(WebSocket::connect(&relay.url).await)
    }

    /// A client that has authenticated a key.
    pub(crate) async fn connect_as(relay: &Relay, keys: &Keys) -> Self {
        let mut client = Self::connect(relay).await;
        // A challenge precedes the refusal of this request.
        let wraps = serde_json::json!(["REQ", "challenge", { "kinds": [kind::GIFT_WRAP] }]);
        client.send(&wraps).await;
        let challenge = client.skip_to("AUTH").await[1].as_str().unwrap().to_owned();
        client.skip_to("CLOSED").await;

        let tags = [vec!["relay", &relay.url], vec!["challenge", &challenge]];
        let answer = keys.sign(kind::AUTH, Clock::system().now(), &tags, "");
        let answer: serde_json::Value = serde_json::from_slice(answer.json()).unwrap();
        client.send(&serde_json::json!(["AUTH", answer])).await;
        assert_eq!(client.next().await.unwrap()[2], true);
        client
    }

    /// The next message that is not a challenge, or `None` at the end of the connection.
    pub(crate) async fn next(&mut self) -> Option<serde_json::Value> {
        loop {
            let message = self.0.next().await?;
            if message[0] != "AUTH" {
                return Some(message);
            }
        }
    }

    /// Sends an event. Returns `false` if the connection is closed.
    pub(crate) async fn publish(&mut self, event: &Event) -> bool {
        let json = std::str::from_utf8(event.json()).unwrap();
        self.try_send(Message::text(format!("[\"EVENT\",{json}]")))
            .await
            .is_ok()
    }

    /// Sends an event and waits for its `OK`. The error is the reason of a refusal.
    pub(crate) async fn offer(&mut self, event: &Event) -> Result<(), String> {
        self.publish(event).await;
        let answer = self.next().await.unwrap();
        if answer[2].as_bool().unwrap() {
            Ok(())
        } else {
            Err(answer[3].as_str().unwrap().to_owned())
        }
    }

    /// The number of stored events that match a filter.
    pub(crate) async fn count(&mut self, filter: serde_json::Value) -> u64 {
        self.send(&serde_json::json!(["COUNT", "count", filter])).await;
        self.next().await.unwrap()[2]["count"].as_u64().unwrap()
    }

    /// The stream, for writing and reading at the same time.
    pub(crate) fn stream(self) -> WebSocketStream<MaybeTlsStream<TcpStream>> {
        self.0.into_stream()
    }
}

/// A signed note. Each number is an author.
pub(crate) fn note(author: u64, created_at: i64, content: &str) -> Event {
    Keys::from_seed(author).sign(1, created_at, &[vec!["t", "esker"]], content)
}

/// Events as JSON lines.
pub(crate) fn lines<'a>(events: impl IntoIterator<Item = &'a Event>) -> Vec<u8> {
    events
        .into_iter()
        .flat_map(|event| [event.json().as_ref(), b"\n"].concat())
        .collect()
}

/// The folder `tests` of this crate.
pub(crate) fn tests_folder() -> &'static Path {
    Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/tests"))
}
