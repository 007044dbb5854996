//! The calls that only Linux has.

use std::{
    fs,
    os::{
        linux::net::SocketAddrExt as _,
        unix::net::{SocketAddr, UnixDatagram},
    },
};

use sd_notify::NotifyState::{ExtendTimeoutUsec, Ready, Status, Stopping};

use super::ServiceState;
use crate::output::printable;

/// Tells the service manager, if there is one.
pub(crate) fn notify_systemd(state: ServiceState<'_>) {
    const TWO_MINUTES: u32 = 120_000_000;
    let sent = match state {
        ServiceState::Starting(why) => {
            sd_notify::notify(&[ExtendTimeoutUsec(TWO_MINUTES), Status(&printable(why))])
        }
        ServiceState::Started => sd_notify::notify(&[Status("")]),
        ServiceState::Ready => sd_notify::notify(&[Ready]),
        ServiceState::Stopping => sd_notify::notify(&[Stopping]),
    };
    if let Err(error) = sent {
        tracing::warn!(%error, "cannot notify systemd");
    }
}

/// Turns off transparent huge pages for this process and its children. Partly used ones would add a quarter to
/// its memory.
pub(crate) fn avoid_huge_pages() {
    if let Err(error) = rustix::thread::disable_transparent_huge_pages(true) {
        tracing::warn!(%error, "cannot turn off huge pages, so the process may exceed memory_mib");
    }
}

/// A *mark*, which tells other processes which store a relay serves on its port. A second relay shares a port that is
/// in use only if it finds a mark whose prefix stands for the same address and store.
///
/// The mark is a name in the abstract socket namespace. It vanishes with its process, and is visible wherever that
/// process's ports are.
pub(crate) struct PortMark {
    _socket: UnixDatagram,
}

impl PortMark {
    /// Makes a mark whose name is `prefix` and a random suffix.
    pub(crate) fn new(prefix: &str) -> Option<Self> {
        let name = SocketAddr::from_abstract_name(format!("{prefix}{:08x}", fastrand::u32(..))).ok()?;
        Some(Self {
            _socket: UnixDatagram::bind_addr(&name).ok()?,
        })
    }

    /// Finds the marks of all processes whose names start with `prefix`, and returns the rest of each name.
    pub(crate) fn find(prefix: &str) -> Vec<String> {
        // The path is the last column, and `@` stands for the abstract namespace.
        // Other programs' sockets may have any bytes in their names.
        let sockets = fs::read("/proc/net/unix").unwrap_or_default();
        let start = format!(" @{prefix}");
        String::from_utf8_lossy(&sockets)
            .lines()
            .filter_map(|line| Some(line.split_once(&start)?.1.to_owned()))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn relay_12_a_mark_is_found_beside_a_socket_whose_name_is_not_text() {
        let prefix = format!("esker-test-{}-", std::process::id());
        let name = SocketAddr::from_abstract_name([b"\xff", prefix.as_bytes()].concat()).unwrap();
        let _other = UnixDatagram::bind_addr(&name).unwrap();
        assert!(PortMark::find(&prefix).is_empty());

        let _mark = PortMark::new(&format!("{prefix}rest ")).unwrap();
        let found = PortMark::find(&prefix);
        assert!(
            matches!(&found[..], [rest] if rest.starts_with("rest ")),
            "{found:?}"
        );
    }
}
