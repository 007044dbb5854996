//! The socket that a relay listens on.

use std::{
    io,
    net::{SocketAddr, TcpListener},
};

use socket2::{Domain, Protocol, Socket, Type};

use crate::{error::Error, system};

/// Connections that the kernel may hold until they are accepted.
const BACKLOG: i32 = 1024;

/// Listens on an address that is not yet in use. Port 0 picks a free port. Other processes of the same user may
/// then [join](listen_beside).
pub fn listen(address: SocketAddr) -> Result<TcpListener, Error> {
    open(address, false).map_err(|source| Error::Listen { address, source })
}

/// Listens on an address that a relay has already opened with [`listen`]. The operating system distributes
/// connections among the listeners, so they must all serve the same store. It fails on systems other than Linux.
pub fn listen_beside(address: SocketAddr) -> Result<TcpListener, Error> {
    open(address, true).map_err(|source| Error::Listen { address, source })
}

/// Opens a listening socket. With `beside`, it joins the listeners that already share the port.
fn open(address: SocketAddr, beside: bool) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    system::allow_restart(&socket)?;
    if beside {
        system::share_port(&socket)?;
    }
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    // Let later listeners join. The first listener shares its port only after `listen`, so that it fails instead of
    // joining if the address is already in use.
    match system::share_port(&socket) {
        Err(error) if error.kind() != io::ErrorKind::Unsupported => Err(error),
        _ => Ok(socket.into()),
    }
}
