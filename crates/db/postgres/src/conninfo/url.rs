//! The parts of a `postgres://` URL, as parameters.
//!
//! The form is `postgres://user:password@host:port,host:port/database?name=value&…`, and each part is optional.

use percent_encoding::percent_decode_str;

use super::is_known;
use crate::Error;

/// The parameters of a URL, in order: a later one overrides an earlier one. No error repeats a part of the password.
pub(super) fn parameters(url: &str) -> Result<Vec<(String, String)>, Error> {
    let Some(("postgres" | "postgresql", rest)) = url.split_once("://") else {
        return Err(Error::Url("must begin with postgres:// or postgresql://".into()));
    };
    let (login, rest) = split_login(rest);
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (servers, database) = rest.split_once('/').unwrap_or((rest, ""));

    // A further `@` suggests that the password has an `@`, and was cut there. Later errors would show the rest of it.
    // An `@` is accepted only in the value of a known parameter, and in a database name without a `/`.
    let has_stray_at =
        |pair: &str| pair.contains('@') && !pair.split_once('=').is_some_and(|(name, _)| is_known(name));
    if servers.contains('@')
        || database.contains('@') && database.contains('/')
        || query.split('&').any(has_stray_at)
    {
        return Err(Error::Url(
            "has more than one `@`; write an `@` in a password as `%40`".into(),
        ));
    }

    let (user, password) = login.split_once(':').unwrap_or((login, ""));
    let (hosts, ports): (Vec<_>, Vec<_>) = servers.split(',').map(split_port).unzip();
    let hosts = hosts.join(",");
    let ports = ports.join(",");
    let named = [
        ("user", user),
        ("password", password),
        ("host", &hosts),
        ("port", &ports),
        ("dbname", database),
    ];
    let given = named.into_iter().filter(|(_, value)| !value.is_empty());
    let mut parameters = given
        .map(|(name, value)| Ok((name.to_owned(), decode(value)?)))
        .collect::<Result<Vec<_>, Error>>()?;

    // A `host` or `port` in the query overrides the one from the URL's server list, and is not
    // appended to it.
    let query_start = parameters.len();
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        let (name, raw) = pair
            .split_once('=')
            .ok_or_else(|| Error::Url(format!("has a parameter without a value: {pair}")))?;

        let mut escapes = raw.split('%').skip(1).map(str::as_bytes);
        // Decoding alone would leave a `%` without two digits as it is. Only a password may have such a `%`.
        if name != "password"
            && !escapes.all(|after| after.len() >= 2 && after[..2].iter().all(u8::is_ascii_hexdigit))
        {
            return Err(bad_encoding());
        }

        // These are other names for the same parameters.
        let (name, value) = match (name, raw) {
            ("ssl", "true") | ("requiressl", "1") => ("sslmode", "require".to_owned()),
            ("keepalives_retries", _) => ("keepalives_count", decode(raw)?),
            _ => (name, decode(raw)?),
        };

        // A repeated `host` names one more server.
        let repeated = parameters[query_start..]
            .iter_mut()
            .find(|(earlier, _)| earlier == name);
        match repeated.filter(|_| matches!(name, "host" | "hostaddr" | "port")) {
            Some((_, list)) => *list = format!("{list},{value}"),
            None => parameters.push((name.to_owned(), value)),
        }
    }
    Ok(parameters)
}

/// Splits the text after `://` into `user:password`, which may be empty, and the rest. A password may contain a `?` or
/// a `/`, so the login ends at the first `@`, unless that `@` follows a known parameter of the query.
fn split_login(rest: &str) -> (&str, &str) {
    let is_parameter = |pair: &str| pair.split_once('=').is_some_and(|(name, _)| is_known(name));
    let has_query = |before: &str| {
        before
            .split_once('?')
            .is_some_and(|(_, query)| query.split('&').any(is_parameter))
    };
    rest.split_once('@')
        .filter(|(before, _)| !has_query(before))
        .unwrap_or(("", rest))
}

/// Splits `host:port` or `[address]:port`.
fn split_port(server: &str) -> (&str, &str) {
    match server.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some((address, port)) => (address, port.strip_prefix(':').unwrap_or(port)),
        None => server.split_once(':').unwrap_or((server, "")),
    }
}

fn decode(raw: &str) -> Result<String, Error> {
    percent_decode_str(raw)
        .decode_utf8()
        .map(Into::into)
        .map_err(|_| bad_encoding())
}

fn bad_encoding() -> Error {
    Error::Url("has a part with a bad percent-encoding".into())
}
