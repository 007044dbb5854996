//! The location of a store, parsed from its URL (CX-02).

use std::{fmt, path::PathBuf};

use esker_coord_runtime::{Error, Result};
use esker_db_api::location::StoreLocation as Parsed;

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

impl Location {
    /// Parses a URL, regardless of which engines this build contains. Returns `None` for text without a scheme,
    /// such as a path. A drive letter is not a scheme.
    ///
    /// Returns [`Error::InvalidOption`] if the URL is not a valid store location. The error shows only the scheme
    /// or the file's path, because a URL may contain a password.
    pub fn parse(url: &str) -> Result<Option<Self>> {
        Ok(Parsed::of_url(url).map_err(invalid)?.map(Self::from_parsed))
    }

    /// Parses a URL like [`parse`](Self::parse). Text without a scheme is the path of a SQLite file.
    pub fn of(text: &str) -> Result<Self> {
        Parsed::of(text).map(Self::from_parsed).map_err(invalid)
    }

    fn from_parsed(parsed: Parsed) -> Self {
        match parsed {
            Parsed::Sqlite(path, options) => Self::Sqlite { path, options },
            Parsed::Postgres(url) => Self::Postgres(url),
            // `Parsed` is non-exhaustive. Its only other variant is `Memory`.
            _ => Self::Memory,
        }
    }
}

/// The error for a URL that cannot be used.
pub(crate) fn invalid(reason: impl Into<String>) -> Error {
    Error::InvalidOption {
        option: "url",
        reason: reason.into(),
    }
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

    #[cfg(unix)]
    #[test]
    fn cx_02_a_file_whose_name_reads_as_a_url_is_refused_with_its_spelling() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("50%25.db?readers=2");
        std::fs::write(&path, "").unwrap();
        let path = path.to_str().unwrap();

        let refused = Location::of(path).unwrap_err().to_string();
        let spelling = refused.rsplit('`').nth(1).unwrap();
        assert_eq!(Location::of(spelling).unwrap(), file(path, ""), "{refused}");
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
