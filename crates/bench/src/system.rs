//! Everything that depends on the operating system.

use std::fs;

pub(crate) use self::calls::{now, processor_time, terminate};

/// The resources that the process of a relay has used so far.
#[derive(Debug, Clone, Copy, serde::Serialize)]
pub(crate) struct Usage {
    /// Processor time, in microseconds.
    pub(crate) cpu_us: u64,
    /// Resident memory, in bytes.
    pub(crate) resident: u64,
    /// The resident memory that is not a mapped file, in bytes.
    pub(crate) anonymous: u64,
}

impl Usage {
    /// The resources of a process. `None` if there is no such process in `/proc`.
    pub(crate) fn of(id: u32) -> Option<Self> {
        let stat = fs::read_to_string(format!("/proc/{id}/stat")).ok()?;
        let status = fs::read_to_string(format!("/proc/{id}/status")).ok()?;
        // Fields 14 and 15 are the processor time, in hundredths of a second. The name in parentheses may have spaces.
        let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
        // `fields` begins with field 3, so fields 14 (user time) and 15 (system time) have the indexes 11 and 12.
        let ticks = fields.get(11)?.parse::<u64>().ok()? + fields.get(12)?.parse::<u64>().ok()?;

        let kib = |name: &str| -> Option<u64> {
            status
                .lines()
                .find_map(|line| line.strip_prefix(name))?
                .split_whitespace()
                .next()?
                .parse()
                .ok()
        };
        Some(Self {
            cpu_us: ticks * 10_000,
            resident: kib("VmRSS:")? << 10,
            anonymous: kib("RssAnon:")? << 10,
        })
    }
}

/// Refuses a benchmark whose verdict depends on a relay's memory, unless the system reports that.
pub(crate) fn require_usage() -> anyhow::Result<()> {
    anyhow::ensure!(
        cfg!(target_os = "linux"),
        "this benchmark watches the relay's memory, which needs Linux"
    );
    Ok(())
}

/// The number of files that a process has open, sockets included.
pub(crate) fn open_files(id: u32) -> usize {
    fs::read_dir(format!("/proc/{id}/fd")).map_or(0, Iterator::count)
}

#[cfg(unix)]
mod calls {
    use std::{io, time::Duration};

    use rustix::{
        process::{Pid, Signal, kill_process},
        time::{ClockId, clock_gettime},
    };

    /// Now, on a clock that all processes share.
    pub(crate) fn now() -> Duration {
        let now = clock_gettime(ClockId::Monotonic);
        now.try_into().expect("this clock is not negative")
    }

    /// The processor time that this process has used so far.
    pub(crate) fn processor_time() -> anyhow::Result<Duration> {
        Ok(clock_gettime(ClockId::ProcessCPUTime).try_into()?)
    }

    /// Asks a process to exit.
    pub(crate) fn terminate(id: u32) -> io::Result<()> {
        let id = Pid::from_raw(id.cast_signed()).ok_or(io::ErrorKind::NotFound)?;
        Ok(kill_process(id, Signal::TERM)?)
    }
}

#[cfg(windows)]
mod calls {
    use std::{
        io,
        process::Command,
        time::{Duration, UNIX_EPOCH},
    };

    pub(crate) fn now() -> Duration {
        UNIX_EPOCH.elapsed().unwrap_or_default()
    }

    pub(crate) fn processor_time() -> anyhow::Result<Duration> {
        anyhow::bail!("this benchmark measures processor time, which needs Linux or macOS")
    }

    pub(crate) fn terminate(id: u32) -> io::Result<()> {
        Command::new("taskkill")
            .args(["/f", "/pid", &id.to_string()])
            .output()
            .map(drop)
    }
}
