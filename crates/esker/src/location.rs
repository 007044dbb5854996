//! The `store` setting: a URL or a path.

use std::path::PathBuf;

use esker_coord::{Error, Location};

/// Parses a URL or a path. The error says what is wrong with the text.
pub(crate) fn parse(text: &str) -> Result<Location, String> {
    match Location::parse(text) {
        Ok(None) if text.is_empty() => Err("it is empty; use `sqlite:PATH`".into()),
        Ok(None) if is_keyword_string(text) => Err(
            "write libpq's keywords as a URL, such as postgres://user@host:5432/database?sslmode=require"
                .into(),
        ),
        Ok(None) => Ok(file(text.into())),
        Ok(Some(Location::Sqlite { options, .. })) if !options.is_empty() => Err(
            "options after `?` are not supported; use the `sqlite.*` keys instead (write a `?` in a file \
             name as `%3F`)"
                .into(),
        ),
        Ok(Some(location)) => Ok(location),
        // A text with one of our schemes is meant as a URL. It may hold a password, so it is not repeated.
        Err(Error::InvalidOption { reason, .. }) if text.contains("//") || has_known_scheme(text) => {
            Err(reason)
        }
        Err(Error::InvalidOption { reason, .. }) => {
            Err(format!("{reason} (for a file with that name, write `./{text}`)"))
        }
        Err(error) => Err(error.report()),
    }
}

/// Returns `true` for a connection string such as `host=db dbname=app`, which would otherwise become the name of a file.
fn is_keyword_string(text: &str) -> bool {
    let keywords = ["host=", "hostaddr=", "dbname=", "user=", "service="];
    text.split_whitespace()
        .any(|word| keywords.iter().any(|keyword| word.starts_with(keyword)))
}

fn has_known_scheme(url: &str) -> bool {
    let schemes = ["sqlite:", "postgres:", "postgresql:", "memory:"];
    schemes.iter().any(|scheme| url.starts_with(scheme))
}

/// The location of a SQLite file.
pub(crate) fn file(path: PathBuf) -> Location {
    Location::Sqlite {
        path,
        options: String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::{Location, file, parse};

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
            "sqlite:a.db?readers=2",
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
        let refused = parse("postgres:app:secret@db/app").unwrap_err();
        assert!(!refused.contains("secret"), "{refused}");
    }
}
