//! Everything that depends on the operating system: where libpq finds a local server and the user's files.

use std::path::Path;

/// The locations of the user's files.
pub(crate) struct UserFiles {
    /// The environment variable that names the folder at which the paths below start.
    pub(crate) variable: &'static str,
    pub(crate) passwords: &'static str,
    pub(crate) services: &'static str,
    /// The folder of certificates, keys and revocation lists.
    #[cfg_attr(not(feature = "tls"), expect(dead_code))]
    pub(crate) certificates: &'static str,
}

pub(crate) const USER_FILES: UserFiles = if cfg!(windows) {
    UserFiles {
        variable: "APPDATA",
        passwords: r"postgresql\pgpass.conf",
        services: r"postgresql\.pg_service.conf",
        certificates: "postgresql",
    }
} else {
    UserFiles {
        variable: "HOME",
        passwords: ".pgpass",
        services: ".pg_service.conf",
        certificates: ".postgresql",
    }
};

/// True if the driver can connect through a socket file.
pub(crate) const HAS_SOCKET_FILES: bool = cfg!(unix);

/// The folders in which builds of libpq look for the server's socket, with this system's usual one first.
pub(crate) const SOCKET_FOLDERS: [&str; 2] = if cfg!(target_os = "linux") {
    ["/var/run/postgresql", "/tmp"]
} else {
    ["/tmp", "/var/run/postgresql"]
};

/// The host for a URL that names none.
pub(crate) fn default_host(port: &str) -> &'static str {
    if !HAS_SOCKET_FILES {
        return "localhost";
    }
    let has_socket = |folder: &&str| Path::new(folder).join(format!(".s.PGSQL.{port}")).exists();
    let found = SOCKET_FOLDERS.into_iter().find(has_socket);
    found.unwrap_or(SOCKET_FOLDERS[0])
}

/// Returns `true` if other users have access to a file.
#[cfg(unix)]
pub(crate) fn is_shared(file: &Path) -> bool {
    use std::os::unix::fs::MetadataExt as _;

    file.metadata().is_ok_and(|file| file.mode() & 0o077 != 0)
}

/// Like libpq, this trusts the access rights of the user's folder.
#[cfg(windows)]
pub(crate) fn is_shared(_file: &Path) -> bool {
    false
}
