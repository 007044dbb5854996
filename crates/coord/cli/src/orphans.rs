//! Reaps orphaned processes when a worker runs as a container's first process (WORK-29).
//!
//! A job's program may start processes that outlive it. PID 1 inherits those, and they stay zombies until it waits for
//! them.

use std::{io, time::Duration};

use esker_external::Program;
use rustix::process::{Pid, getpid, getppid, set_child_subreaper};
use tokio::signal::unix::{SignalKind, signal};

/// The least time between two scans of the process table.
const SCAN_INTERVAL: Duration = Duration::from_secs(1);

/// Reaps orphans from now on, if this process or its parent is PID 1. That parent may be Node, which cannot reap them,
/// so this process then becomes a subreaper and inherits them instead.
pub(crate) fn start_reaping() -> io::Result<()> {
    let inherits_orphans = getpid().is_init()
        || (getppid().is_some_and(Pid::is_init) && set_child_subreaper(Some(getpid())).is_ok());
    if !inherits_orphans {
        return Ok(());
    }

    let mut exits = signal(SignalKind::child())?;
    tokio::spawn(async move {
        while exits.recv().await.is_some() {
            Program::reap_orphans();
            tokio::time::sleep(SCAN_INTERVAL).await;
        }
    });
    Ok(())
}
