//! Opens the pool's connections, and checks each one before it is used again.
//!
//! To detect a pooler, a connection sends a random *mark* as the setting `esker.session` at its
//! start, and reads it back. A pool that is known to be behind a pooler has no mark.
//!
//! The pool discards a connection that is closed, that no longer answers, or that is older than the
//! last switch-over.

use std::{
    future::poll_fn,
    ops::{Deref, DerefMut},
    sync::Arc,
    time::{Duration, Instant},
};
use tokio_postgres::AsyncMessage;

use deadpool::managed::{self, Metrics, PoolError, RecycleError, RecycleResult};
use deadpool_postgres::ClientWrapper;
use futures_util::FutureExt as _;

use crate::{
    Error, Options, Planner, durability,
    idle::{PoolLoad, UseGuard},
    liveness::{Checkout, Liveness},
    silence::{AppliedLimits, SilenceLimits},
    switch_over::SwitchOver,
    target::{DriverConnection, Target},
    timeouts::{self, SettingScope},
};

/// The startup setting for the isolation level that all statements expect, whatever the database's default is (CX-13).
/// Behind a pooler, each transaction names the level instead.
const ISOLATION: &str = r"default_transaction_isolation=read\ committed";

/// Reads the mark that a connection has set at its start, or null if a pooler has dropped it.
const FIND_MARK: &str = "SELECT current_setting('esker.session', true)";

pub(crate) type Pool = managed::Pool<Manager>;

/// A connection that returns to the pool when it is dropped.
pub(crate) struct PooledConnection {
    connection: managed::Object<Manager>,
    /// Dropped last, so that the next call that gets its permit finds the connection in the pool.
    _in_use: UseGuard,
}

impl PooledConnection {
    /// Borrows a free connection, or opens one.
    pub(crate) async fn get(pool: &Pool) -> Result<Self, PoolError<Error>> {
        let load = &pool.manager().load;
        let permit = load.acquire_permit().await;
        Ok(Self {
            connection: pool.get().await?,
            _in_use: UseGuard::new(load.clone(), permit),
        })
    }

    /// Removes the connection from its pool, so that dropping it closes it.
    pub(crate) fn detach(self) -> Connection {
        managed::Object::take(self.connection)
    }
}

impl Deref for PooledConnection {
    type Target = Connection;

    fn deref(&self) -> &Connection {
        &self.connection
    }
}

impl DerefMut for PooledConnection {
    fn deref_mut(&mut self) -> &mut Connection {
        &mut self.connection
    }
}

/// A client, and the state of its session.
pub(crate) struct Connection {
    pub(crate) client: Arc<ClientWrapper>,
    planner: Planner,
    /// The statements that follow each `BEGIN` behind a pooler, where the session cannot keep settings.
    pub(crate) local_settings: String,
    /// True if the server's `tcp_user_timeout` has Esker's value.
    pub(crate) has_tcp_timeout: bool,
    /// The [`SwitchOver::generation`] in which the connection was opened.
    generation: u64,
    last_checkout: Checkout,
}

impl Connection {
    /// Sets the planner for the next statements, without waiting for the server.
    pub(crate) fn plan(&mut self, planner: Planner) {
        if let Some(statements) = self.planner.change_to(planner) {
            // The first poll queues the statements for sending, so the future can be dropped. If the connection has
            // failed, the next statement reports that.
            let _pending = self.client.batch_execute(&statements).now_or_never();
        }
    }
}

impl Deref for Connection {
    type Target = ClientWrapper;

    fn deref(&self) -> &ClientWrapper {
        &self.client
    }
}

/// The pool's factory of connections, with the state that they share.
pub(crate) struct Manager {
    target: Target,
    /// The mark that each session must have, or `None` behind a pooler.
    mark: Option<String>,
    /// The server's own timeouts are raised to this, so that they do not end an operation earlier.
    operation_timeout: Duration,
    pub(crate) silence: SilenceLimits,
    pub(crate) switch_over: SwitchOver,
    pub(crate) load: Arc<PoolLoad>,
    pub(crate) liveness: Liveness,
}

impl Manager {
    pub(crate) fn new(mut target: Target, options: &Options, is_behind_pooler: bool) -> Self {
        let mark = (!is_behind_pooler).then(|| format!("{:016x}", fastrand::u64(..)));
        if let Some(mark) = &mark {
            target = target
                .with_setting(&format!("esker.session={mark}"))
                .with_setting(ISOLATION);
        }
        Self {
            silence: SilenceLimits::new(target.silence_timeout, options),
            target,
            mark,
            operation_timeout: options.operation_timeout,
            switch_over: SwitchOver::default(),
            load: PoolLoad::new(),
            liveness: Liveness::default(),
        }
    }

    /// Adjusts the settings of a new session. Behind a pooler, it returns the statements that each transaction needs instead.
    async fn adjust_settings(&self, client: &ClientWrapper) -> Result<AppliedLimits, tokio_postgres::Error> {
        let scope = match self.mark {
            Some(_) => SettingScope::Session,
            None => SettingScope::Transaction,
        };
        let (timeouts, flush) = tokio::try_join!(
            timeouts::raise(client, self.operation_timeout, scope),
            durability::raise(client, scope)
        )?;
        let raise = timeouts + &flush;
        if scope == SettingScope::Transaction {
            let mut applied = self.silence.apply(client, scope).await?;
            applied.statements += &raise;
            return Ok(applied);
        }

        client
            .batch_execute(&format!("{raise}; {}", timeouts::STAY_OPEN))
            .await?;
        self.silence.apply(client, scope).await
    }
}

/// Polls a connection until it ends.
///
/// If a commit's wait for a standby is cancelled, the server only warns, and then reports success. Closing the connection in
/// between gives the commit an unknown outcome (DB-27).
async fn drive(mut connection: DriverConnection) {
    while let Some(message) = poll_fn(|cx| connection.poll_message(cx)).await {
        match message {
            // Unlike the text, the name of the server's function does not depend on its language.
            Ok(AsyncMessage::Notice(notice)) if notice.routine() == Some("SyncRepWaitForLSN") => {
                return tracing::warn!(%notice, "a commit may be missing on the standby");
            }
            Ok(_) => {}
            Err(error) => return tracing::debug!(%error, "a connection to Postgres has ended"),
        }
    }
}

impl managed::Manager for Manager {
    type Type = Connection;
    type Error = Error;

    async fn create(&self) -> Result<Connection, Error> {
        let began = Instant::now();
        let generation = self.switch_over.generation();
        let (client, connection) = Box::pin(self.target.connect()).await?;
        let driving = tokio::spawn(drive(connection));
        let client = ClientWrapper::new(client, driving);

        if let Some(mark) = &self.mark {
            let found = client.query_typed(FIND_MARK, &[]).await.map_err(Error::connect)?;
            if found.first().and_then(|row| row.get::<_, Option<&str>>(0)) != Some(mark) {
                return Err(Error::Pooler);
            }
        }

        let applied = Box::pin(self.adjust_settings(&client))
            .await
            .map_err(Error::connect)?;
        self.load.record_connect(began.elapsed());

        Ok(Connection {
            local_settings: applied.statements,
            has_tcp_timeout: applied.has_tcp_timeout,
            generation,
            last_checkout: self.liveness.checkout(),
            client: Arc::new(client),
            planner: Planner::Usual,
        })
    }

    async fn recycle(&self, client: &mut Connection, _: &Metrics) -> RecycleResult<Error> {
        if client.is_closed() {
            Err(RecycleError::message("the connection is closed"))
        } else if client.generation != self.switch_over.generation() {
            Err(RecycleError::message("the primary has moved"))
        } else if self.liveness.is_alive(&client.client, client.last_checkout).await {
            client.last_checkout = self.liveness.checkout();
            Ok(())
        } else {
            Err(RecycleError::message("the connection does not answer"))
        }
    }
}
