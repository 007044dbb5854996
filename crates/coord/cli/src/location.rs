//! The `store` setting: a URL or a path.

use std::path::Path;

use esker_coord::{Error, Location};

use crate::exit::Usage;

/// Parses a URL or a path. The error says what is wrong with the text.
pub fn parse(text: &str) -> Result<Location, Usage> {
    match Location::of(text) {
        Ok(location) => {
            if let Location::Sqlite { options, .. } = &location {
                // This only validates the options.
                esker_db_sqlite::Options::default()
                    .set_from_url(options)
                    .map_err(Usage)?;
            }
            Ok(location)
        }
        Err(Error::InvalidOption { reason, .. }) => Err(Usage(reason)),
        Err(error) => Err(Usage(error.report())),
    }
}

/// If the text names a SQLite file by a relative path, returns its URL with that path resolved against `folder`.
pub fn anchored(text: &str, folder: &Path) -> Option<String> {
    let Ok(Location::Sqlite { path, options }) = parse(text) else {
        return None;
    };
    let path = path.is_relative().then(|| folder.join(&path))?;

    // In a URL, `%` begins an escape and `?` begins the options, so both are escaped.
    let path = path.to_str()?.replace('%', "%25").replace('?', "%3F");
    let mark = if options.is_empty() { "" } else { "?" };
    Some(format!("sqlite:{path}{mark}{options}"))
}

#[cfg(test)]
mod tests {
    use super::{Location, parse};

    fn file(path: std::path::PathBuf) -> Location {
        Location::Sqlite {
            path,
            options: String::new(),
        }
    }

    #[test]
    fn urls_and_paths_name_stores() {
        for (text, path) in [
            ("sqlite:esker.db", "esker.db"),
            ("sqlite:/var/lib/esker.db", "/var/lib/esker.db"),
            ("sqlite:///var/lib/esker.db", "/var/lib/esker.db"),
            ("data/esker.db", "data/esker.db"),
            ("./odd:name.db", "./odd:name.db"),
            ("c:name.db", "c:name.db"),
            ("name-2:b.db", "name-2:b.db"),
        ] {
            assert_eq!(parse(text), Ok(file(path.into())), "{text}");
        }
        assert_eq!(parse("memory:"), Ok(Location::Memory));
        for url in ["postgres://app@db/app", "postgresql://db/app"] {
            assert_eq!(parse(url), Ok(Location::Postgres(url.into())));
        }
        for wrong in [
            "",
            "sqlite:",
            "sqlite://",
            "sqlite:a.db?reader=2",
            "a.db?readers=2",
            "postgres:app",
            "mysql://localhost",
            "mysql:foo",
            "memory:x",
            "odd:name.db",
            "port=5432 host=db dbname=app",
        ] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_url_is_decoded_and_a_path_is_not() {
        assert_eq!(parse("sqlite:a%20b%3F.db"), Ok(file("a b?.db".into())));
        assert_eq!(parse("a%20b?.db"), Ok(file("a%20b?.db".into())));
        let refused = parse("postgres:app:secret@db/app").unwrap_err().0;
        assert!(!refused.contains("secret"), "{refused}");
    }
}
