//! The port of `serve`. Several processes may listen on one address and share its connections, but only with the same store:
//! otherwise half of the clients would see another relay.
//!
//! A process that listens also holds a [`PortMark`], whose name has the address and the store. A
//! second process joins the port only if it finds that mark. Only Linux shares ports.

use std::{
    fs, io,
    net::{SocketAddr, TcpListener},
    path::Path,
    time::Duration,
};

use anyhow::anyhow;
use esker_coord::Location;
use esker_relay::Error;
use tokio::time::sleep;

use crate::system::{IS_LINUX, PortMark, file_status};

/// A listening socket, and the mark that lets other processes with the same store join.
pub(super) struct Port {
    pub(super) listener: TcpListener,
    pub(super) mark: Option<PortMark>,
}

/// The number of times that the mark of the port's other process is looked for. That process may have just begun to listen.
const ATTEMPTS: u32 = 10;
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Listens on the address: alone, or beside processes with the same store.
///
/// `setting` is the flag or key with which the user can choose another port, for the error message.
pub(super) async fn listen(address: SocketAddr, store: &Location, setting: &str) -> anyhow::Result<Port> {
    let listener = match esker_relay::listen(address) {
        Err(Error::Listen { source, .. }) if source.kind() == io::ErrorKind::AddrInUse => {
            join(address, store, setting).await?
        }
        listener => listener?,
    };
    let mark = prefix(listener.local_addr()?, store).and_then(|prefix| PortMark::new(&prefix));
    Ok(Port { listener, mark })
}

/// Listens on a port that is in use, if the process that has it serves the same store.
async fn join(address: SocketAddr, store: &Location, setting: &str) -> anyhow::Result<TcpListener> {
    anyhow::ensure!(
        IS_LINUX,
        "port {} is in use by another process, and only Linux lets relays share one; choose another port with {setting}",
        address.port()
    );

    let prefix = prefix(address, store);
    for _ in 0..ATTEMPTS {
        if prefix
            .as_ref()
            .is_some_and(|prefix| !PortMark::find(prefix).is_empty())
        {
            return Ok(esker_relay::listen_beside(address)?);
        }
        sleep(RETRY_PAUSE).await;
    }
    Err(anyhow!(
        "port {} is in use by another process, which does not serve this store at this address; choose another port with {setting}",
        address.port()
    ))
}

/// The start of the names of the marks for this address and store.
fn prefix(address: SocketAddr, store: &Location) -> Option<String> {
    Some(format!("esker {address} {} ", store_name(store)?))
}

/// The name by which processes recognise a store. A store in memory is shared with nobody.
pub(crate) fn store_name(store: &Location) -> Option<String> {
    match store {
        Location::Memory => None,
        Location::Postgres(url) => esker_events::internal::postgres_name(url),
        Location::Sqlite { path, .. } => file_name(path),
    }
}

/// A name that all paths of a file have in common. The file may not exist yet, so its folder identifies it.
fn file_name(path: &Path) -> Option<String> {
    let path = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    let folder = file_status(&fs::metadata(crate::store::folder_of(&path)).ok()?);
    let name = path.file_name()?.to_string_lossy();
    Some(format!("{}:{} {name}", folder.device, folder.inode))
}
