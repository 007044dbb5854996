//! The location of a store, as every crate and the command line read it (CX-02).

use std::path::{Path, PathBuf};

use percent_encoding::percent_decode_str;

const SUPPORTED_FORMS: &str = "use `sqlite:path.db`, `postgres://user@host/database` or `memory:`";

/// The location of a store. It has no `Debug`, because a URL may contain a password.
#[non_exhaustive]
pub enum StoreLocation {
    /// A file, with the text after the `?` of its URL.
    Sqlite(PathBuf, String),
    /// A database, with the whole URL.
    Postgres(String),
    /// A store in memory.
    Memory,
}

impl StoreLocation {
    /// Parses a URL or a path. The error says what is wrong, without repeating a password.
    pub fn of(text: &str) -> Result<Self, String> {
        Self::of_url_or_path(text).map_err(|reason| {
            if !Path::new(text).is_file() {
                return reason;
            }
            // The general advice would lead to another file, and so to an empty store.
            let path = Path::new(".").join(text).display().to_string();
            let escaped = path.replace('%', "%25").replace('?', "%3F");
            format!("`{text}` is the name of a file, but is not read as a path; write `sqlite:{escaped}`")
        })
    }

    fn of_url_or_path(text: &str) -> Result<Self, String> {
        match Self::of_url(text) {
            Ok(Some(location)) => Ok(location),
            // These are valid file names, but the user has more likely meant a URL.
            Ok(None) if text.split_once('?').is_some_and(|(_, rest)| rest.contains('=')) => Err(
                "a plain path cannot have options; write `sqlite:path.db?name=value` (there, write a `?` in a file name as `%3F`)".into(),
            ),
            Ok(None) if is_keyword_string(text) => {
                Err("write libpq's keywords as a URL, such as postgres://user@host:5432/database?sslmode=require".into())
            }
            Ok(None) => Self::file(text, ""),
            Err(reason) => Err(reason),
        }
    }

    /// Parses a URL. `None` for a text without a scheme. A drive letter is not a scheme.
    pub fn of_url(url: &str) -> Result<Option<Self>, String> {
        let Some((scheme, rest)) = url
            .split_once(':')
            .filter(|(scheme, rest)| is_scheme(scheme, rest))
        else {
            return Ok(None);
        };
        match scheme {
            "sqlite" => {
                let (path, options) = rest.split_once('?').unwrap_or((rest, ""));
                Self::file(&decode(path.strip_prefix("//").unwrap_or(path))?, options).map(Some)
            }
            "postgres" | "postgresql" if rest.starts_with("//") => Ok(Some(Self::Postgres(url.into()))),
            "memory" if rest.is_empty() => Ok(Some(Self::Memory)),
            "postgres" | "postgresql" | "memory" => Err(format!(
                "the part after `{scheme}:` is malformed; {SUPPORTED_FORMS}"
            )),
            _ if rest.starts_with("//") => Err(format!("`{scheme}:` is not supported; {SUPPORTED_FORMS}")),
            _ => Err(format!(
                "`{scheme}:` is not supported; {SUPPORTED_FORMS} (for a file with that name, put `./` before it)"
            )),
        }
    }

    fn file(path: &str, options: &str) -> Result<Self, String> {
        match path {
            "" | "/" => Err(format!("the file path is missing; {SUPPORTED_FORMS}")),
            ":memory:" => Err("for an in-memory store, write `memory:`".into()),
            _ if path.contains('\0') => Err("its path contains a zero byte".into()),
            _ => Ok(Self::Sqlite(path.into(), options.into())),
        }
    }
}

/// Returns `true` if the text before a colon is a URL's scheme. Digits and `+-.` count only if `//` follows.
fn is_scheme(scheme: &str, rest: &str) -> bool {
    let letter = |byte: &u8| byte.is_ascii_alphabetic();
    let scheme_byte = |byte: &u8| byte.is_ascii_alphanumeric() || b"+-.".contains(byte);
    let bytes = scheme.as_bytes();
    let has_scheme_bytes =
        bytes.iter().all(letter) || (rest.starts_with("//") && bytes.iter().all(scheme_byte));
    // A single letter is a Windows drive.
    bytes.len() > 1 && bytes.first().is_some_and(letter) && has_scheme_bytes
}

/// Returns `true` for a connection string such as `host=db dbname=app`.
fn is_keyword_string(text: &str) -> bool {
    let keywords = ["host=", "hostaddr=", "dbname=", "user=", "service="];
    text.split_whitespace()
        .any(|word| keywords.iter().any(|keyword| word.starts_with(keyword)))
}

/// Decodes `%` and two hexadecimal digits to a byte. Any other `%` stays as it is.
pub fn decode(text: &str) -> Result<String, String> {
    let decoded = percent_decode_str(text).decode_utf8();
    decoded
        .map(Into::into)
        .map_err(|_| format!("`{text}` does not decode to UTF-8"))
}
