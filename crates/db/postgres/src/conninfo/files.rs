//! libpq's password file and its service files.
//!
//! A password file (`.pgpass`) has lines of the form `host:port:database:user:password`. A service file
//! (`pg_service.conf`) has named sets of connection parameters: a heading `[name]`, then lines of `key=value`.

use std::{
    fs,
    path::{Path, PathBuf},
};

use super::Environment;
use crate::{Error, advice::shell_word, system};

#[derive(Debug, Clone)]
pub(crate) struct PasswordFile {
    pub(super) path: PathBuf,
    pub(super) key: PasswordKey,
}

/// The fields by which a line of the password file is found.
#[derive(Debug, Clone)]
pub(crate) struct PasswordKey {
    pub(crate) host: String,
    pub(crate) port: String,
    pub(crate) database: String,
    pub(crate) user: String,
}

impl PasswordFile {
    /// Returns the password that the file has now (DB-35).
    pub(crate) fn read(&self) -> Option<String> {
        let text = read_private(&self.path)?;
        let PasswordKey {
            host,
            port,
            database,
            user,
        } = &self.key;
        let host = host.as_str();
        let of_host = |host: &str| password(&text, [host, port, database, user]);

        // As in libpq, `localhost` also matches the default socket folder.
        if system::SOCKET_FOLDERS.contains(&host) {
            return of_host("localhost").or_else(|| of_host(host));
        }
        of_host(host)
    }
}

/// Reads a password file. Like libpq, this ignores anything but a private, plain file.
fn read_private(file: &Path) -> Option<String> {
    if !file.is_file() {
        return None;
    }
    if system::is_shared(file) {
        let file = shell_word(&file.to_string_lossy());
        tracing::warn!("ignoring the password file because others can read it; run `chmod 600 {file}`");
        return None;
    }
    let text = fs::read(file).ok()?;
    Some(String::from_utf8_lossy(&text).into_owned())
}

/// The password of the first line that matches the host, the port, the database and the user.
fn password(text: &str, server: [&str; 4]) -> Option<String> {
    text.lines()
        .filter(|line| !line.starts_with('#'))
        .find_map(|line| {
            let mut fields = fields(line).into_iter();
            let matches = server.iter().all(|wanted| {
                fields
                    .next()
                    .is_some_and(|field| field.is_none_or(|text| text == *wanted))
            });
            // The fifth field is the password. It has no wildcard, so the `None` that stands for `*` becomes a literal
            // `*`.
            Some(fields.next().filter(|_| matches)?.unwrap_or_else(|| "*".into()))
        })
}

/// The fields of a line of the password file. `None` is the wildcard, and a backslash escapes the next character.
fn fields(line: &str) -> Vec<Option<String>> {
    let mut fields = Vec::new();
    let mut letters = line.chars();
    let mut field = String::new();
    let mut has_escape = false;

    loop {
        match letters.next() {
            Some('\\') => {
                field.push(letters.next().unwrap_or('\\'));
                has_escape = true;
            }
            end @ (Some(':') | None) => {
                let is_wildcard = field == "*" && !has_escape;
                fields.push((!is_wildcard).then_some(std::mem::take(&mut field)));
                has_escape = false;
                if end.is_none() {
                    return fields;
                }
            }
            Some(letter) => field.push(letter),
        }
    }
}

/// The parameters of a service, from the user's file or else the system's.
pub(super) fn service(
    name: &str,
    home: Option<&Path>,
    variable: Environment<'_>,
) -> Result<Vec<(String, String)>, Error> {
    let own = variable("PGSERVICEFILE")
        .map(PathBuf::from)
        .or_else(|| Some(home?.join(system::USER_FILES.services)));
    let system = variable("PGSYSCONFDIR").unwrap_or_else(|| "/etc/postgresql-common".into());
    let files: Vec<_> = own
        .into_iter()
        .chain([Path::new(&system).join("pg_service.conf")])
        .collect();

    for file in &files {
        let text = fs::read_to_string(file).unwrap_or_default();
        let mut lines = text
            .lines()
            .map(str::trim)
            .filter(|line| !line.is_empty() && !line.starts_with('#'));

        // `any` consumes the lines up to the service's heading. Its parameters follow, up to the next heading.
        if lines.any(|line| line == format!("[{name}]")) {
            let parameter = |line: &str| {
                line.split_once('=')
                    .map(|(name, value)| (name.to_owned(), value.to_owned()))
            };
            let parameters: Option<_> = lines
                .take_while(|line| !line.starts_with('['))
                .map(parameter)
                .collect();
            return parameters.ok_or_else(|| {
                Error::Url(format!(
                    "names a service that has a line without `=` in {}",
                    file.display()
                ))
            });
        }
    }

    let files: Vec<_> = files.iter().map(|file| file.display().to_string()).collect();
    Err(Error::Url(format!(
        "cannot be used: the service `{name}` is not in {}",
        files.join(" or ")
    )))
}
