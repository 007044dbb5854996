//! The location of a store, parsed from its URL (CX-02).

use std::{fmt, path::PathBuf};

use esker_coord_api::{Error, Result};
use percent_encoding::percent_decode_str;

/// The location of a store, which [`open`](crate::open()) parses from its URL. Programs that open an engine
/// themselves can use it to accept the same URLs.
#[derive(Clone, PartialEq, Eq)]
pub enum Location {
    /// A file: `sqlite:…`.
    Sqlite {
        /// The decoded path.
        path: PathBuf,
        /// The text after `?`, not decoded. Empty if there is none.
        options: String,
    },
    /// A database, with the whole URL: `postgres://…` or `postgresql://…`.
    Postgres(String),
    /// An in-memory store: `memory:`.
    Memory,
}

/// Does not show a database's URL, because it may contain a password.
impl fmt::Debug for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Sqlite { path, options } => f
                .debug_struct("Sqlite")
                .field("path", path)
                .field("options", options)
                .finish(),
            Self::Postgres(_) => f.debug_tuple("Postgres").finish_non_exhaustive(),
            Self::Memory => f.write_str("Memory"),
        }
    }
}

const KNOWN: &str = "use `sqlite:path.db`, `postgres://user@host/database` or `memory:`";

impl Location {
    /// Parses a URL, regardless of which engines this build contains. Returns `None` for text without a scheme,
    /// such as a path. A drive letter is not a scheme.
    ///
    /// Returns [`Error::InvalidOption`] if the URL is not a valid store location. The error shows only the scheme
    /// or the file's path, because a URL may contain a password.
    pub fn parse(url: &str) -> Result<Option<Self>> {
        let Some((scheme, rest)) = url
            .split_once(':')
            .filter(|(scheme, rest)| is_scheme(scheme, rest))
        else {
            return Ok(None);
        };
        match scheme {
            "sqlite" => {
                let (path, options) = rest.split_once('?').unwrap_or((rest, ""));
                let path = decode(path.strip_prefix("//").unwrap_or(path))?;
                Self::file(path, options).map(Some)
            }
            "postgres" | "postgresql" if rest.starts_with("//") => Ok(Some(Self::Postgres(url.into()))),
            "memory" if rest.is_empty() => Ok(Some(Self::Memory)),
            "postgres" | "postgresql" | "memory" => Err(invalid(format!(
                "the part after `{scheme}:` is malformed; {KNOWN}"
            ))),
            _ => Err(invalid(format!("`{scheme}:` is not supported; {KNOWN}"))),
        }
    }

    /// Parses a URL. Text without a scheme is the path of a SQLite file.
    pub(crate) fn of(text: &str) -> Result<Self> {
        match Self::parse(text)? {
            Some(location) => Ok(location),
            // A file with such a name would be a surprise to those who mean options.
            None if text.contains('?') => Err(invalid(
                "a plain path cannot have options; write `sqlite:path.db?name=value` (there, write a `?` in \
                 a file name as `%3F`)",
            )),
            None => Self::file(text.to_owned(), ""),
        }
    }

    fn file(path: String, options: &str) -> Result<Self> {
        match path.as_str() {
            "" | "/" => Err(invalid(format!("the file path is missing; {KNOWN}"))),
            ":memory:" => Err(invalid("for an in-memory store, write `memory:`")),
            _ if path.contains('\0') => Err(invalid("its path contains a zero byte")),
            _ => Ok(Self::Sqlite {
                path: path.into(),
                options: options.into(),
            }),
        }
    }
}

fn is_scheme(scheme: &str, rest: &str) -> bool {
    let letter = |byte: &u8| byte.is_ascii_alphabetic();
    let sign = |byte: &u8| byte.is_ascii_alphanumeric() || b"+-.".contains(byte);
    let bytes = scheme.as_bytes();
    let looks_so = bytes.iter().all(letter) || (rest.starts_with("//") && bytes.iter().all(sign));
    bytes.len() > 1 && bytes.first().is_some_and(letter) && looks_so
}

pub(crate) fn invalid(reason: impl Into<String>) -> Error {
    Error::InvalidOption {
        option: "url",
        reason: reason.into(),
    }
}

/// Decodes `%` and two hex digits to a byte. Any other `%` stays as it is.
pub(crate) fn decode(text: &str) -> Result<String> {
    let decoded = percent_decode_str(text).decode_utf8();
    decoded
        .map(Into::into)
        .map_err(|_| invalid(format!("`{text}` does not decode to UTF-8")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(path: &str, options: &str) -> Location {
        Location::Sqlite {
            path: path.into(),
            options: options.into(),
        }
    }

    #[test]
    fn cx_02_a_url_names_the_engine_and_the_location() {
        for (url, location) in [
            ("sqlite:a.db", file("a.db", "")),
            ("sqlite:dir/a.db", file("dir/a.db", "")),
            ("sqlite:/var/a.db", file("/var/a.db", "")),
            ("sqlite://a.db", file("a.db", "")),
            ("sqlite:///var/a.db", file("/var/a.db", "")),
            ("sqlite:a%20b%3Fc.db?readers=2", file("a b?c.db", "readers=2")),
            ("sqlite:50%.db", file("50%.db", "")),
            (
                "postgres://app@db/app?x=y",
                Location::Postgres("postgres://app@db/app?x=y".into()),
            ),
            (
                "postgresql://db/app",
                Location::Postgres("postgresql://db/app".into()),
            ),
            ("memory:", Location::Memory),
        ] {
            assert_eq!(Location::parse(url).unwrap(), Some(location), "{url}");
        }
        for path in [
            "",
            "a.db",
            "./a.db",
            "c:a.db",
            "./odd:name.db",
            "./odd://x",
            "name-2:b.db",
            "é:x",
            ":x",
        ] {
            assert_eq!(Location::parse(path).unwrap(), None, "{path}");
        }
    }

    #[test]
    fn cx_02_text_without_a_scheme_is_a_path() {
        for path in [
            "app.db",
            "./odd:name.db",
            "/var/my app.db",
            "50%25.db",
            "c:app.db",
        ] {
            assert_eq!(Location::of(path).unwrap(), file(path, ""), "{path}");
        }
        for (path, hint) in [
            ("", "`sqlite:path.db`"),
            ("/", "`sqlite:path.db`"),
            (":memory:", "`memory:`"),
            ("a\0b", "zero byte"),
            ("app.db?readers=2", "`sqlite:path.db?name=value`"),
        ] {
            let refused = Location::of(path).unwrap_err().to_string();
            assert!(refused.contains(hint), "{path}: {refused}");
        }
    }

    #[test]
    fn cx_02_a_wrong_url_is_refused_with_a_hint() {
        for (url, hint) in [
            ("sqlite:", "`sqlite:path.db`"),
            ("sqlite://", "`sqlite:path.db`"),
            ("sqlite:?readers=2", "`sqlite:path.db`"),
            ("sqlite::memory:", "`memory:`"),
            ("sqlite:a%FF.db", "UTF-8"),
            ("postgres:app", "`postgres://user@host/database`"),
            ("memory:x", "`memory:`"),
            ("odd:name.db", "`odd:` is not supported"),
            ("mysql://root:secret@db/app", "`mysql:` is not supported"),
            ("my-sql2://db/app", "`my-sql2:` is not supported"),
        ] {
            let refused = Location::parse(url).unwrap_err().to_string();
            assert!(
                refused.contains(hint) && !refused.contains("secret"),
                "{url}: {refused}"
            );
        }
    }

    #[test]
    fn cx_02_no_password_is_shown() {
        let location = Location::parse("postgres://app:secret@db/app").unwrap();
        assert_eq!(format!("{location:?}"), "Some(Postgres(..))");
    }
}
