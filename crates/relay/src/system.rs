//! Everything that depends on the operating system.

pub(crate) mod machine;

use std::io;

use socket2::Socket;

/// Whether Linux-only features are available. Tests set `esker_portable` to run the code paths of macOS on
/// Linux.
const IS_LINUX: bool = cfg!(all(target_os = "linux", not(esker_portable)));

/// Lets a restarted relay listen while its old connections linger. Windows always allows that, and there the
/// option would let a second relay take over the port.
pub(crate) fn allow_restart(socket: &Socket) -> io::Result<()> {
    socket.set_reuse_address(cfg!(unix))
}

/// Lets other processes listen on the same port. Fails with `Unsupported` except on Linux: macOS has the option
/// too, but gives all connections to one listener.
pub(crate) fn share_port(socket: &Socket) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    if IS_LINUX {
        return socket.set_reuse_port(true);
    }
    let _ = socket;
    Err(io::Error::new(
        io::ErrorKind::Unsupported,
        "only Linux lets several relays share a port",
    ))
}

/// Limits the bytes that the system buffers before it can send them, where it has such a limit.
pub(crate) fn limit_unsent(socket: &Socket, bytes: u32) {
    #[cfg(any(target_os = "linux", target_os = "android"))]
    let _closed = socket.set_tcp_notsent_lowat(bytes);
    // The arguments are unused on other systems.
    let _ = (socket, bytes);
}
