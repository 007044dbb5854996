//! The URL of a database: parameters of the driver, and parameters of the handle.

use std::{str::FromStr, time::Duration};

use percent_encoding::percent_decode_str;
use tokio_postgres::{Config, config::SslMode};

use crate::{
    Error, Options,
    tls::{Connector, Verify},
};

/// The server and database to connect to.
#[derive(Debug, Clone)]
pub(crate) struct Target {
    pub(crate) config: Config,
    pub(crate) tls: Connector,
}

/// Parses `postgres://user@host/database?…`. The query may have the driver's parameters, `sslmode` and `sslrootcert` with
/// libpq's meaning, and the handle's own `schema`, `pool_size` and `listener`, which are written to `options`.
pub(crate) fn parse(url: &str, options: &mut Options) -> Result<Target, Error> {
    // If a password has an `@`, its end is taken for the host or a parameter, which an error would name.
    let ambiguous = || Error::Url("has more than one `@`; write an `@` in a password as `%40`".to_owned());
    let (base, _) = split_query(url);
    if base.matches('@').count() > 1 && base.rsplit('@').next().is_some_and(|rest| rest.contains('/')) {
        return Err(ambiguous());
    }
    parse_parts(url, options).map_err(|error| match error {
        Error::Url(_) if url.matches('@').count() > 1 && !url.contains("listener=") => ambiguous(),
        error => error,
    })
}

/// Splits a URL at the `?` of its query. Like the driver, it takes a `?` before the first `@` for part of the password,
/// unless one of the handle's own parameters follows it.
fn split_query(url: &str) -> (&str, &str) {
    let has_own_parameter = |before: &str| {
        let mut pairs = before.split(['?', '&']).skip(1);
        pairs.any(|pair| {
            ["listener=", "schema=", "sslrootcert="]
                .iter()
                .any(|own| pair.starts_with(own))
        })
    };
    let host = url
        .find('@')
        .filter(|at| !has_own_parameter(&url[..*at]))
        .unwrap_or(0);
    match url[host..].find('?') {
        Some(mark) => (&url[..host + mark], &url[host + mark + 1..]),
        None => (url, ""),
    }
}

fn parse_parts(url: &str, options: &mut Options) -> Result<Target, Error> {
    let bad = |reason: String| Error::Url(reason);
    let scheme = url.split_once("://").map(|(scheme, _)| scheme);
    if !matches!(scheme, Some("postgres" | "postgresql")) {
        return Err(bad("must begin with postgres:// or postgresql://".to_owned()));
    }
    let (base, query) = split_query(url);
    let (mut kept, mut mode, mut roots) = (Vec::new(), Verify::Prefer, None);
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        let (name, raw) = pair
            .split_once('=')
            .ok_or_else(|| bad(format!("has a parameter without a value: {pair}")))?;
        match name {
            "schema" => options.schema = decode(raw)?,
            "pool_size" => {
                options.pool_size = raw
                    .parse()
                    .map_err(|_| bad("has a pool_size that is not a number".to_owned()))?;
            }
            "listener" => options.listener_url = Some(decode(raw)?),
            "sslrootcert" => roots = Some(decode(raw)?),
            "sslmode" => {
                mode = match raw {
                    "disable" => Verify::Disable,
                    "prefer" => Verify::Prefer,
                    "require" => Verify::Require,
                    "verify-ca" => Verify::Chain,
                    "verify-full" => Verify::Full,
                    _ => {
                        let known = "disable, prefer, require, verify-ca, verify-full";
                        return Err(bad(format!("has an unknown sslmode; expected one of: {known}")));
                    }
                };
            }
            _ => kept.push(pair),
        }
    }
    let plain = match kept.as_slice() {
        [] => base.to_owned(),
        kept => format!("{base}?{}", kept.join("&")),
    };
    // The driver's error names the parameter, and never repeats the password.
    let mut config = Config::from_str(&plain).map_err(|error| {
        let cause = std::error::Error::source(&error).map_or_else(|| error.to_string(), ToString::to_string);
        bad(format!("cannot be used: {cause}"))
    })?;
    if config.get_hosts().is_empty() && config.get_hostaddrs().is_empty() {
        return Err(bad("has no host; use postgres://user@host/database".to_owned()));
    }
    if config.get_connect_timeout().is_none() {
        config.connect_timeout(options.connect_timeout);
    }
    if config.get_application_name().is_none() {
        config.application_name("esker");
    }
    // By default the system notices a vanished peer after two hours. These settings make it half a minute, with and without
    // data under way.
    if config.get_tcp_user_timeout().is_none() {
        config.tcp_user_timeout(Duration::from_secs(30));
    }
    config.keepalives_idle(Duration::from_secs(15));
    config.keepalives_interval(Duration::from_secs(5));
    config.keepalives_retries(3);
    config.ssl_mode(match mode {
        Verify::Disable => SslMode::Disable,
        Verify::Prefer => SslMode::Prefer,
        Verify::Require | Verify::Chain | Verify::Full => SslMode::Require,
    });
    let tls = Connector::new(mode, roots.as_deref())?;
    Ok(Target { config, tls })
}

fn decode(raw: &str) -> Result<String, Error> {
    let bad = || Error::Url("has a parameter with a bad percent-encoding".to_owned());
    // Decoding alone would leave a `%` without two digits as it is.
    let mut escapes = raw.split('%').skip(1).map(str::as_bytes);
    if !escapes.all(|after| after.len() >= 2 && after[..2].iter().all(u8::is_ascii_hexdigit)) {
        return Err(bad());
    }
    let decoded = percent_decode_str(raw).decode_utf8();
    decoded.map(Into::into).map_err(|_| bad())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reason(url: &str) -> String {
        parse(url, &mut Options::default())
            .expect_err("must be refused")
            .to_string()
    }

    #[test]
    fn cx_02_the_handles_own_parameters_are_taken_out_of_the_url() {
        let mut options = Options::default();
        let url = "postgres://me:pass@db:5433/app?schema=a%2Db&pool_size=7&listener=postgres%3A%2F%2Fdirect%2Fapp\
            &connect_timeout=9&sslmode=disable&application_name=mine";
        let target = parse(url, &mut options).unwrap();
        assert_eq!((options.schema.as_str(), options.pool_size), ("a-b", 7));
        assert_eq!(options.listener_url.as_deref(), Some("postgres://direct/app"));
        assert_eq!(target.config.get_dbname(), Some("app"));
        assert_eq!(target.config.get_ports(), [5433]);
        assert_eq!(target.config.get_application_name(), Some("mine"));
        assert_eq!(target.config.get_connect_timeout(), Some(&Duration::from_secs(9)));
        assert_eq!(target.config.get_ssl_mode(), SslMode::Disable);
    }

    #[test]
    fn relay_41_a_password_may_have_a_question_mark_and_no_error_shows_a_part_of_it() {
        for password in ["sec?ret", "?ret=x", "a/b?ret&c"] {
            let mut options = Options::default();
            let target = parse(
                &format!("postgres://me:{password}@db/app?pool_size=7"),
                &mut options,
            )
            .unwrap();
            assert_eq!(target.config.get_password(), Some(password.as_bytes()));
            assert_eq!((target.config.get_dbname(), options.pool_size), (Some("app"), 7));
        }
        for password in ["sec@ret", "sec@x?ret", "sec@x?ret=y"] {
            let reason = reason(&format!("postgres://me:{password}@db/app"));
            assert!(reason.contains("%40") && !reason.contains("ret"), "{reason}");
        }
        let mut options = Options::default();
        parse(
            "postgres://db/app?listener=postgres://me@direct/app",
            &mut options,
        )
        .unwrap();
        assert_eq!(options.listener_url.as_deref(), Some("postgres://me@direct/app"));
    }

    #[test]
    fn cw_08_a_vanished_peer_is_noticed_by_missing_acknowledgements() {
        let of = |url| {
            *parse(url, &mut Options::default())
                .unwrap()
                .config
                .get_tcp_user_timeout()
                .unwrap()
        };
        assert_eq!(of("postgres://db/app"), Duration::from_secs(30));
        assert_eq!(of("postgres://db/app?tcp_user_timeout=7"), Duration::from_secs(7));
    }

    #[test]
    fn cx_02_the_error_of_a_bad_url_gives_the_reason_and_no_password() {
        assert!(reason("mysql://db/app").contains("postgres://"));
        assert!(reason("db/app").contains("postgres://"));
        assert!(reason("postgres:///app").contains("no host"));
        assert!(reason("postgres://db/app?pool_size=many").contains("pool_size"));
        assert!(reason("postgres://db/app?schema").contains("schema"));
        assert!(reason("postgres://db/app?schema=%zz").contains("percent"));
        assert!(reason("postgres://db/app?sslmode=maybe").contains("verify-full"));
        let unknown = reason("postgres://me:secret@db/app?colour=red");
        assert!(
            unknown.contains("colour") && !unknown.contains("secret"),
            "{unknown}"
        );
        let port = reason("postgres://me:secret@db:port/app");
        assert!(port.contains("port") && !port.contains("secret"), "{port}");
    }
}
