//! Connects to the first suitable one of the servers that a URL names (DB-11, DB-43).
//!
//! As in libpq, the servers are tried one after the other, until one has the role that
//! `target_session_attrs` asks for. Unlike libpq, the process remembers the silent servers
//! (`silent_servers.rs`), and tries them last. Otherwise each new connection would wait for a dead
//! host again.
//!
//! The steps nest: [`Target::connect`] tries each role on each server, [`Server::try_addresses`] each address of a
//! server's name, and [`Server::log_in`] up to two TLS modes on one address.

// Git ignores a folder named `target`, so this module is a file beside this one.
#[path = "target_parsing.rs"]
mod parsing;

use std::{error::Error as _, future::poll_fn, io, net::IpAddr, sync::Arc, time::Duration};

use tokio::{net::lookup_host, time::timeout};
use tokio_postgres::{
    Client, Config, Connection, Socket,
    config::{Host, SslMode},
    error::SqlState,
    tls::MakeTlsConnect,
};

use crate::{
    Error,
    conninfo::PasswordFile,
    silent_servers,
    tls::{Connector, Maker},
};

/// A client, and its connection, which a task must poll.
pub(crate) type Connected = (Client, DriverConnection);
pub(crate) type DriverConnection = Connection<Socket, <Maker as MakeTlsConnect<Socket>>::Stream>;

const ROLE_QUERY: &str = "SELECT pg_is_in_recovery(), current_setting('transaction_read_only')::boolean";

/// A parsed URL: the servers and the database to connect to, and the settings that only a URL can give.
#[derive(Debug, Clone)]
pub(crate) struct Target {
    servers: Vec<Server>,
    /// The acceptable roles of a server, in order of preference (`target_session_attrs`).
    roles: &'static [Role],
    tries_in_random_order: bool,
    /// False if `connect_timeout` covers only the TCP handshake. A single server gets more time
    /// unless the URL sets that timeout, because it may be a pooler or a server that is waking.
    timeout_covers_login: bool,
    /// False if opening must not create or upgrade tables (DB-29).
    pub(crate) migrates: bool,
    /// The schema to use instead of the usual one if it holds a store (WORK-19).
    pub(crate) preferred_schema: Option<String>,
    /// The time after which the server rolls back a short transaction in which this process has sent nothing (DB-39).
    pub(crate) silence_timeout: Duration,
    pub(crate) tls: Arc<Connector>,
}

/// One of the servers of a URL.
#[derive(Debug, Clone)]
struct Server {
    /// The host and the port, for errors.
    name: String,
    /// The name and the `hostaddr`, by which the process remembers a silent server.
    silence_key: String,
    config: Config,
    password_file: Option<PasswordFile>,
    ssl_mode: SslMode,
    /// The mode to try if the server refuses the first.
    fallback_ssl_mode: Option<SslMode>,
}

/// The result of one attempt to connect to a server.
enum Attempt {
    Connected(Box<Connected>),
    WrongRole,
    Failed(tokio_postgres::Error),
    TimedOut,
}

impl Attempt {
    fn was_silent(&self) -> bool {
        match self {
            Self::Connected(_) | Self::WrongRole => false,
            Self::Failed(error) => is_unreachable(error),
            Self::TimedOut => true,
        }
    }

    /// Returns `true` if the server has accepted or refused the connection, so that its other addresses are not tried.
    fn is_final(&self) -> bool {
        match self {
            Self::Connected(_) => true,
            Self::Failed(error) => error.code().is_some() || crate::tls::cause(error).is_some(),
            Self::WrongRole | Self::TimedOut => false,
        }
    }
}

impl From<Result<Option<Connected>, tokio_postgres::Error>> for Attempt {
    fn from(result: Result<Option<Connected>, tokio_postgres::Error>) -> Self {
        match result {
            Ok(Some(connected)) => Self::Connected(Box::new(connected)),
            Ok(None) => Self::WrongRole,
            Err(error) => Self::Failed(error),
        }
    }
}

/// Why no server was usable.
#[derive(Default)]
struct Failures {
    /// The first error that waiting does not cure, such as a wrong password.
    lasting_refusal: Option<Error>,
    /// The error of a server without a free connection, for which the pool waits (DB-15).
    full_server: Option<Error>,
    /// One for each attempt.
    reasons: Vec<String>,
}

impl Failures {
    fn into_most_useful_error(self) -> Error {
        let specific = self.lasting_refusal.or(self.full_server);
        specific.unwrap_or_else(|| Error::NoServer(self.reasons.join("; ")))
    }
}

/// A requirement that `target_session_attrs` makes of a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Role {
    Any,
    ReadWrite,
    ReadOnly,
    Primary,
    Standby,
}

impl Target {
    /// The same target, whose sessions begin with one more setting.
    pub(crate) fn with_setting(mut self, setting: &str) -> Self {
        for Server { config, .. } in &mut self.servers {
            let options = format!("{} -c {setting}", config.get_options().unwrap_or_default());
            config.options(options.trim_start());
        }
        self
    }

    /// The servers and roles to try, in order. Servers that were silent come last (DB-43).
    fn candidates(&self) -> Vec<(Role, &Server)> {
        let mut servers: Vec<_> = self.servers.iter().collect();
        if self.tries_in_random_order {
            fastrand::shuffle(&mut servers);
        }

        let for_role = |role: &Role| servers.iter().map(|server| (*role, *server)).collect::<Vec<_>>();
        let mut candidates: Vec<_> = self.roles.iter().flat_map(for_role).collect();
        // The sort is stable, and `false` comes first, so the other servers keep their order.
        candidates.sort_by_cached_key(|(_, server)| silent_servers::is_silent(&server.silence_key));
        candidates
    }

    /// Finds out in the background whether silent servers are back, so that they regain their places.
    fn spawn_checks_of_silent_servers(&self) {
        for server in &self.servers {
            // Only one caller in each interval gets `true`. A check takes at most two time limits: one to connect, and
            // one to close.
            if silent_servers::take_check(&server.silence_key, 2 * server.connect_timeout()) {
                let server = server.clone();
                let tls = self.tls.clone();
                tokio::spawn(async move {
                    if let Attempt::Connected(connected) = server.connect_in_time(&tls, Role::Any).await {
                        let (client, connection) = *connected;
                        // This ends the session in good order, so that the server logs no error.
                        drop(client);
                        let _ended = timeout(server.connect_timeout(), connection).await;
                    }
                });
            }
        }
    }

    /// Connects to the first server that has an acceptable role.
    pub(crate) async fn connect(&self) -> Result<Connected, Error> {
        self.spawn_checks_of_silent_servers();

        let mut failures = Failures::default();
        for (role, server) in self.candidates() {
            let attempt = if self.timeout_covers_login {
                server.connect_in_time(&self.tls, role).await
            } else {
                server.connect_in_role(None, &self.tls, role).await.into()
            };
            let reason = match attempt {
                Attempt::Connected(connected) => return Ok(*connected),
                Attempt::WrongRole => format!("it is not {}", role.describe()),
                Attempt::Failed(error) => {
                    let reason = crate::error::describe(&error);
                    let error = Error::connect(error);
                    // The error of a single server is returned as it is.
                    if self.servers.len() == 1 || !error.is_unavailable() {
                        failures.lasting_refusal.get_or_insert(error);
                    } else if error.is_connection_limit() {
                        failures.full_server = Some(error);
                    }
                    reason
                }
                Attempt::TimedOut => "it did not answer in time".to_owned(),
            };
            failures.reasons.push(format!("{}: {reason}", server.name));
        }
        Err(failures.into_most_useful_error())
    }

    /// The host and port of each server.
    pub(crate) fn server_names(&self) -> String {
        let names: Vec<_> = self.servers.iter().map(|server| server.name.as_str()).collect();
        names.join(", ")
    }
}

/// Returns `true` if a host has not answered. For a host on the local network, the system reports that after about
/// three seconds, which may be before `connect_timeout`.
fn is_unreachable(error: &tokio_postgres::Error) -> bool {
    let cause = error.source().and_then(|cause| cause.downcast_ref::<io::Error>());
    cause.is_some_and(|cause| {
        matches!(
            cause.kind(),
            io::ErrorKind::TimedOut | io::ErrorKind::HostUnreachable
        )
    })
}

impl Server {
    /// The driver's options for a new connection. A given password overrides the password file.
    fn current_config(&self) -> Config {
        let mut config = self.config.clone();
        if config.get_password().is_none()
            && let Some(password) = self.password_file.as_ref().and_then(PasswordFile::read)
        {
            config.password(password);
        }
        config
    }

    fn connect_timeout(&self) -> Duration {
        *self
            .config
            .get_connect_timeout()
            .expect("each server has a default")
    }

    /// Limits the lookup of the name and each address to `connect_timeout`, and remembers whether the server was
    /// silent.
    ///
    /// The driver's timeout covers only the TCP handshake. A server that hangs after it must not
    /// prevent the attempt on the next one.
    async fn connect_in_time(&self, tls: &Connector, role: Role) -> Attempt {
        let addresses = timeout(self.connect_timeout(), self.addresses()).await;
        let attempt = match addresses {
            Ok(addresses) => self.try_addresses(&addresses, tls, role).await,
            Err(_) => Attempt::TimedOut,
        };

        silent_servers::record(&self.silence_key, attempt.was_silent());
        attempt
    }

    /// The addresses of the host's name. `None` leaves the choice, or the error, to the driver.
    async fn addresses(&self) -> Vec<Option<IpAddr>> {
        if let ([Host::Tcp(name)], []) = (self.config.get_hosts(), self.config.get_hostaddrs())
            && let Ok(found) = lookup_host((name.as_str(), 0)).await
        {
            return found.map(|address| Some(address.ip())).collect();
        }
        vec![None]
    }

    /// Gives each address the whole `connect_timeout`, as libpq does, until a server answers (DB-43).
    async fn try_addresses(&self, addresses: &[Option<IpAddr>], tls: &Connector, role: Role) -> Attempt {
        let mut attempt = Attempt::TimedOut;
        for address in addresses {
            attempt = timeout(
                self.connect_timeout(),
                Box::pin(self.connect_in_role(*address, tls, role)),
            )
            .await
            .map_or(Attempt::TimedOut, Attempt::from);
            if attempt.is_final() {
                break;
            }
        }
        attempt
    }

    /// Connects. `None` if the server does not have this role.
    async fn connect_in_role(
        &self,
        address: Option<IpAddr>,
        tls: &Connector,
        role: Role,
    ) -> Result<Option<Connected>, tokio_postgres::Error> {
        let mut config = self.current_config();
        if let Some(address) = address {
            config.hostaddr(address);
        }
        let (client, mut connection) = self.log_in(&config, tls).await?;
        if role == Role::Any {
            return Ok(Some((client, connection)));
        }

        // No task drives the connection yet, so it must be polled here for the query to finish.
        let driving = async { while let Some(Ok(_)) = poll_fn(|cx| connection.poll_message(cx)).await {} };
        let row = tokio::select! {
            row = client.query_typed_one(ROLE_QUERY, &[]) => row?,
            // The connection has ended before the answer, so the server counts as unsuitable.
            () = driving => return Ok(None),
        };

        let is_standby: bool = row.get(0);
        let is_read_only: bool = row.get(1);
        let has_role = match role {
            Role::Any => true,
            Role::Primary => !is_standby,
            Role::Standby => is_standby,
            Role::ReadWrite => !is_read_only,
            Role::ReadOnly => is_read_only,
        };
        Ok(has_role.then_some((client, connection)))
    }

    /// Connects in the server's `ssl_mode`, and then in the fallback mode if the server has refused the first.
    async fn log_in(&self, config: &Config, tls: &Connector) -> Result<Connected, tokio_postgres::Error> {
        let attempt = async |mode| config.clone().ssl_mode(mode).connect(tls.maker()).await;
        // Either the handshake failed, or `pg_hba.conf` wants the other mode.
        let is_about_tls = |error: &tokio_postgres::Error| {
            crate::tls::cause(error).is_some()
                || error.code() == Some(&SqlState::INVALID_AUTHORIZATION_SPECIFICATION)
        };

        match (attempt(self.ssl_mode).await, self.fallback_ssl_mode) {
            (Err(error), Some(other)) if is_about_tls(&error) => {
                let Ok(connected) = attempt(other).await else {
                    return Err(error);
                };
                if let Some(cause) = crate::tls::cause(&error) {
                    tracing::warn!(
                        server = self.name,
                        cause,
                        "connected without TLS, which sslmode=prefer allows"
                    );
                }
                Ok(connected)
            }
            (connected, _) => connected,
        }
    }
}

impl Role {
    fn describe(self) -> &'static str {
        match self {
            Self::Any => "available",
            Self::ReadWrite => "writable",
            Self::ReadOnly => "read-only",
            Self::Primary => "the primary",
            Self::Standby => "a standby",
        }
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn db_43_a_silent_address_leaves_the_next_one_its_own_timeout() {
        let silent = TcpListener::bind("127.0.0.2:0").await.unwrap();
        let port = silent.local_addr().unwrap().port();
        let next = TcpListener::bind(("127.0.0.3", port)).await.unwrap();
        let url = format!("postgres://app@db:{port}/app?connect_timeout=100ms");
        let target = Target::parse(&url, &mut crate::Options::default(), &|_| None).unwrap();

        let addresses = [&silent, &next].map(|listener| Some(listener.local_addr().unwrap().ip()));
        let attempt = target.servers[0].try_addresses(&addresses, &target.tls, Role::Any);
        assert!(matches!(attempt.await, Attempt::TimedOut));
        assert!(next.into_std().unwrap().accept().is_ok());
    }
}
