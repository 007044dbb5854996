//! One process of `esker worker`, from its start to its exit (WORK-01, WORK-17, WORK-23).
//!
//! A process must say `hello` first. To stop it, Esker closes its own side of the socket, waits, and finally kills
//! the process. A process that has ignored the cancellation of a run is killed at once.
//!
//! However a process ends, its [`Link`] ends too, so no run waits for a process that is gone.

use std::{
    ffi::OsString,
    fmt,
    future::pending,
    io,
    os::{
        fd::{OwnedFd, RawFd},
        unix::net::UnixStream,
    },
    process::Stdio,
    sync::Arc,
    time::Duration,
};

use anyhow::anyhow;
use command_fds::{CommandFdExt as _, FdMapping};
use esker_coord_runtime::Store;
use esker_external::{Program, Scope, Signal};
use futures_util::{
    FutureExt as _,
    future::{LocalBoxFuture, MaybeDone, maybe_done},
};
use tokio::{process::Command, sync::oneshot, time::timeout};
use tokio_util::sync::CancellationToken;

use super::{
    link::{Link, Parsed},
    messages::Hello,
    session::Session,
};
use crate::WORKER;

/// The time in which a process must say `hello`.
const START_TIMEOUT: Duration = Duration::from_mins(2);

/// The time that a process has to close its socket after Esker has closed its own side. It then has the same
/// time again to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);

/// The socket's descriptor with `--socket-fd`, and the variable that names it.
const SOCKET_FD: RawFd = 3;
const SOCKET_FD_VARIABLE: &str = "ESKER_WORKER_FD";

/// The way to start a worker's processes.
#[derive(Clone, Copy)]
pub enum Launch<'a> {
    /// Esker starts the processes.
    Exec {
        /// The program and its arguments.
        command: &'a [OsString],
        /// Whether the socket is a descriptor of its own, instead of standard input.
        socket_fd: bool,
    },
    /// The process that has started Esker is the only worker process.
    Parent,
}

impl fmt::Display for Launch<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Exec { command, .. } => command[0].display().fmt(f),
            Self::Parent => f.write_str("--parent"),
        }
    }
}

/// A process that has said `hello`. Its lines are read only while one of its methods is awaited.
pub(super) struct Process<'a> {
    pub(super) link: Arc<Link>,
    /// Serves the process's lines until it has exited.
    serving: MaybeDone<LocalBoxFuture<'a, ()>>,
}

impl<'a> Process<'a> {
    /// Starts a process, which is told to exit when `shutdown` is cancelled.
    pub(super) async fn start(
        launch: Launch<'a>,
        store: &'a Store,
        shutdown: &'a CancellationToken,
    ) -> anyhow::Result<(Self, Hello)> {
        let link = Arc::new(Link::default());
        let (hello_sender, hello) = oneshot::channel();
        let mut process = Self {
            link: Arc::clone(&link),
            serving: maybe_done(Box::pin(async move {
                let session = Session {
                    store,
                    link: &link,
                    // Only `esker connect` can have a test's clock.
                    clock: None,
                    has_own_thread: false,
                };
                let served = match launch {
                    Launch::Exec { command, socket_fd } => {
                        serve_child(&session, command, socket_fd, hello_sender, shutdown).await
                    }
                    Launch::Parent => serve_parent(&session, hello_sender, shutdown).await,
                };
                if let Err(error) = served {
                    link.note_ended(error.to_string());
                }
            })),
        };

        // From the outside in, the results are those of the timeout, the channel, and the parsing of `hello`.
        let reason = match process.during(timeout(START_TIMEOUT, hello)).await {
            Ok(Ok(Ok(hello))) => {
                // A parent is welcomed only after its queues are declared, so that the answer tells it that
                // the worker is ready.
                if let Launch::Exec { .. } = launch {
                    process.link.welcome(&hello);
                }
                return Ok((process, hello));
            }
            Ok(Ok(Err(reason))) => reason,
            Ok(Err(_)) => format!("it has ended before its `hello`, with {}", process.ended().await),
            Err(_) => format!("it has sent no `hello` within {} s", START_TIMEOUT.as_secs()),
        };
        Err(anyhow!(reason).context(format!("cannot start `{launch}`")))
    }

    /// Serves the process until `work` is done.
    pub(super) async fn during<T>(&mut self, work: impl Future<Output = T>) -> T {
        tokio::select! {
            biased;
            // If the process ends first, this branch stays pending, so that `work` still finishes.
            never = (&mut self.serving).then(|()| pending()) => never,
            result = work => result,
        }
    }

    /// Serves the process to its end, and says how it has ended.
    pub(super) async fn ended(mut self) -> String {
        (&mut self.serving).await;
        self.link.ended().await.to_owned()
    }
}

impl Drop for Process<'_> {
    fn drop(&mut self) {
        self.link.note_ended("it was killed".to_owned());
    }
}

/// Starts a child process, serves its requests, and makes sure that it exits.
async fn serve_child(
    session: &Session<'_>,
    command: &[OsString],
    socket_fd: bool,
    hello_sender: oneshot::Sender<Parsed<Hello>>,
    shutdown: &CancellationToken,
) -> io::Result<()> {
    let link = session.link;
    let (mut program, mut socket) = spawn(command, socket_fd)?;
    let (input, output) = socket.split();
    let mut serving = Box::pin(async {
        // The end of the writing must not end the reading: a program that has exited may have left unread lines.
        tokio::select! {
            cleanup = session.take_requests(input, Some(hello_sender)) => Some(cleanup),
            cleanup = link.write(output).then(|()| pending()) => cleanup,
        }
    });

    // Serve until there is a reason to stop. `cleanup` is `Some` once the program has closed its side: it is the
    // future that finishes the program's open requests.
    let mut cleanup = tokio::select! {
        cleanup = &mut serving => cleanup,
        _ = program.wait() => None,
        () = shutdown.cancelled() => None,
        () = link.is_stuck.cancelled() => None,
        () = link.retired() => None,
    };

    if link.is_stuck.is_cancelled() {
        tracing::warn!(
            "a job has ignored its cancellation or timeout, so its process is killed with all of its jobs"
        );
        program.signal(Signal::Kill);
    }
    link.close();
    // Give the program time to close its side.
    if cleanup.is_none() {
        cleanup = timeout(EXIT_TIMEOUT, &mut serving).await.ok().flatten();
    }

    // A program that has not closed its side by now has already had its time.
    let time_left = if cleanup.is_some() {
        EXIT_TIMEOUT
    } else {
        Duration::from_secs(1)
    };
    let status = match timeout(time_left, program.wait()).await {
        Ok(status) => status,
        Err(_) => program.stop(Duration::ZERO).await,
    };
    link.note_ended(status.map_or_else(|error| error.to_string(), |status| status.to_string()));

    if let Some(cleanup) = cleanup {
        cleanup.await;
    }
    Ok(())
}

/// Starts the program with a socket to Esker, so that its standard output stays free for `print`.
fn spawn(words: &[OsString], socket_fd: bool) -> io::Result<(Program, tokio::net::UnixStream)> {
    let (ours, theirs) = UnixStream::pair()?;
    ours.set_nonblocking(true)?;

    let mut command = Command::new(&words[0]);
    command.args(&words[1..]).env(WORKER, "1");
    if socket_fd {
        let mapping = FdMapping {
            parent_fd: theirs.into(),
            child_fd: SOCKET_FD,
        };
        command
            .as_std_mut()
            .fd_mappings(vec![mapping])
            .map_err(io::Error::other)?;
        command
            .env(SOCKET_FD_VARIABLE, SOCKET_FD.to_string())
            .stdin(Stdio::null());
    } else {
        command
            .env_remove(SOCKET_FD_VARIABLE)
            .stdin(OwnedFd::from(theirs));
    }

    // `Contained` gives the program a process group of its own, which is killed when the program exits.
    let program = Program::start(&mut command, Scope::Contained)?;
    Ok((program, tokio::net::UnixStream::from_std(ours)?))
}

/// Serves the parent process on standard input and output.
async fn serve_parent(
    session: &Session<'_>,
    hello_sender: oneshot::Sender<Parsed<Hello>>,
    shutdown: &CancellationToken,
) -> io::Result<()> {
    // Dropping `_restore` makes the two streams blocking again.
    let (input, output, _restore) = super::stdio::nonblocking()?;

    let stopping = async {
        shutdown.cancelled().await;
        session.link.note_ended("the worker has stopped".to_owned());
        // Ending the link makes `serve` finish. This sleep only limits the wait for that.
        tokio::time::sleep(EXIT_TIMEOUT).await;
    };
    tokio::select! {
        () = session.serve(input, output, Some(hello_sender)) => {}
        () = stopping => {}
    }
    Ok(())
}
