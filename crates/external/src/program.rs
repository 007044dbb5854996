//! Runs a child process, such as a plugin, a hook or a job's command, and kills it with its descendants when it is
//! dropped or when this process is about to exit (RELAY-90).

use std::{
    io::{self, Write as _},
    pin::pin,
    process::ExitStatus,
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    process::{Child, ChildStderr, ChildStdin, ChildStdout, Command},
    time::timeout,
};

use crate::system::{DRAIN_TIMEOUT, ProcessTree, Signal};

/// The exit code with which a job's command fails the job without a retry: `EX_DATAERR` of `sysexits.h`.
pub const EXIT_FAIL: i32 = 65;
/// The exit code with which a job's command asks to run again later: `EX_TEMPFAIL` of `sysexits.h`.
pub const EXIT_SNOOZE: i32 = 75;

const STDERR_TAIL_BYTES: usize = 2000;

/// The programs that this process runs.
static RUNNING: Mutex<Vec<Arc<ProcessTree>>> = Mutex::new(Vec::new());

/// How a program relates to this process, and to its own children.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Scope {
    /// It has a process group of its own, which is killed when it exits.
    Contained,
    /// It has a process group of its own. If it exits by itself, its children may go on.
    Background,
    /// It stays in this process's group, so it can use the terminal and gets Ctrl-C. If it exits by itself, its
    /// children may go on.
    Foreground,
}

/// A running program. Dropping it kills the program and its children.
pub struct Program {
    child: Child,
    scope: Scope,
    /// `None` once the program has exited, because another process may get its id.
    tree: Option<Arc<ProcessTree>>,
    watchdog: Option<Child>,
}

/// What [`Program::finish`] does with the program's piped streams.
#[derive(Default)]
pub struct Exchange<'a> {
    /// Its standard input, which it need not read.
    pub input: &'a [u8],
    /// The bytes of standard output to read. After them, the pipe is closed.
    pub output_limit: u64,
    /// Also copy its standard error to this process's.
    pub echo_errors: bool,
    /// The time from SIGTERM to SIGKILL if it is stopped.
    pub grace: Duration,
}

/// The result of a program.
#[non_exhaustive]
pub struct Finished<T> {
    /// Its exit status.
    pub status: ExitStatus,
    /// The reason why it was stopped, unless it exited by itself.
    pub stopped: Option<T>,
    /// Its standard output.
    pub output: Vec<u8>,
    /// The end of its standard error.
    pub errors: String,
}

impl Program {
    /// Starts a command. Fails if its file is missing or cannot be executed.
    pub fn start(command: &mut Command, scope: Scope) -> io::Result<Self> {
        // Held across the start, so that `kill_all` misses no program.
        let mut running = RUNNING.lock();
        let own_group = scope != Scope::Foreground;
        let (child, tree) = ProcessTree::spawn(command, own_group)?;
        let tree = Arc::new(tree);
        running.push(Arc::clone(&tree));
        Ok(Self {
            child,
            scope,
            tree: Some(tree),
            watchdog: None,
        })
    }

    /// Makes the program end even if this process is killed.
    pub fn end_with_this_process(mut self) -> io::Result<Self> {
        if let Some(tree) = &self.tree {
            self.watchdog = tree.watchdog()?;
        }
        Ok(self)
    }

    /// Kills all programs of this process, which is about to exit. No other starts until `then` has returned.
    pub fn kill_all<T>(then: impl FnOnce() -> T) -> T {
        let running = RUNNING.lock();
        for tree in running.iter() {
            tree.signal(Signal::Kill);
        }
        then()
    }

    /// Collects the exit status of each ended child that is not a `Program`, which removes its zombie.
    /// The caller must start child processes in no other way.
    #[cfg(target_os = "linux")]
    pub fn reap_orphans() {
        ProcessTree::reap_children_except(&RUNNING.lock());
    }

    /// Takes its standard input and output, if both are piped.
    pub fn take_pipes(&mut self) -> Option<(ChildStdin, ChildStdout)> {
        self.child.stdin.take().zip(self.child.stdout.take())
    }

    /// Sends a signal to the program and its children.
    pub fn signal(&self, signal: Signal) {
        if let Some(tree) = &self.tree {
            tree.signal(signal);
        }
    }

    /// Waits until the program exits. This is cancel safe.
    pub async fn wait(&mut self) -> io::Result<ExitStatus> {
        let status = self.child.wait().await?;
        let kill_children = self.scope == Scope::Contained;
        Ok(self
            .unregister()
            .map_or(status, |tree| tree.exited(status, kill_children)))
    }

    /// Sends SIGTERM, and SIGKILL once the program has exited or `grace` has passed.
    pub async fn stop(&mut self, grace: Duration) -> io::Result<ExitStatus> {
        // With this scope, `wait` kills the children that outlive the program.
        self.scope = Scope::Contained;
        self.signal(Signal::Terminate);
        if let Ok(status) = timeout(grace, self.wait()).await {
            return status;
        }
        self.signal(Signal::Kill);
        self.wait().await
    }

    /// Feeds the program and collects what it prints, until it exits. If `stop` resolves first, it is stopped.
    pub async fn finish<T>(
        mut self,
        exchange: Exchange<'_>,
        stop: impl Future<Output = T>,
    ) -> io::Result<Finished<T>> {
        let mut output = Vec::new();
        let mut errors = Vec::new();
        let feeding = feed(self.child.stdin.take(), exchange.input);
        let reading = read(self.child.stdout.take(), exchange.output_limit, &mut output);
        let tailing = tail(self.child.stderr.take(), exchange.echo_errors, &mut errors);

        // The pipes are served while the program runs, or a full pipe would block it.
        let (status, stopped) = {
            let mut pipes = pin!(async { tokio::join!(reading, tailing, feeding).0 });
            let mut exit = pin!(async {
                tokio::select! {
                    biased;
                    status = self.wait() => (status, None),
                    reason = stop => (self.stop(exchange.grace).await, Some(reason)),
                }
            });
            tokio::select! {
                read = &mut pipes => {
                    read?;
                    exit.await
                }
                exit = &mut exit => {
                    // A detached child can keep the pipes open forever.
                    timeout(DRAIN_TIMEOUT, pipes).await.unwrap_or(Ok(()))?;
                    exit
                }
            }
        };

        // A full buffer means that the beginning was probably cut off.
        let mark = if errors.len() == STDERR_TAIL_BYTES {
            "…"
        } else {
            ""
        };
        let errors = String::from_utf8_lossy(&errors);
        // The cut may have split a character.
        let errors = errors.trim_start_matches(char::REPLACEMENT_CHARACTER).trim();
        Ok(Finished {
            status: status?,
            stopped,
            output,
            errors: format!("{mark}{errors}"),
        })
    }

    /// Removes the program from `RUNNING`, and returns its process tree the first time.
    fn unregister(&mut self) -> Option<Arc<ProcessTree>> {
        self.watchdog = None;
        let tree = self.tree.take()?;
        RUNNING.lock().retain(|other| !Arc::ptr_eq(other, &tree));
        Some(tree)
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        self.signal(Signal::Kill);
        self.unregister();
    }
}

/// Writes the input, and closes the pipe.
async fn feed(pipe: Option<ChildStdin>, input: &[u8]) {
    if let Some(mut pipe) = pipe {
        let _unread = pipe.write_all(input).await;
    }
}

async fn read(pipe: Option<ChildStdout>, limit: u64, output: &mut Vec<u8>) -> io::Result<()> {
    if let Some(pipe) = pipe {
        let mut pipe = pipe.take(limit);
        while pipe.read_buf(output).await? > 0 {}
    }
    Ok(())
}

/// Reads standard error, and keeps its last [`STDERR_TAIL_BYTES`].
async fn tail(pipe: Option<ChildStderr>, echo: bool, tail: &mut Vec<u8>) {
    let Some(mut pipe) = pipe else { return };
    let mut chunk = vec![0; 8192];
    while let Ok(length @ 1..) = pipe.read(&mut chunk).await {
        if echo {
            let _closed = io::stderr().write_all(&chunk[..length]);
        }
        tail.extend_from_slice(&chunk[..length]);
        tail.drain(..tail.len().saturating_sub(STDERR_TAIL_BYTES));
    }
}
