//! Creates and upgrades the tables of all components.
//!
//! Each try of [`migrate`] is one transaction: [`Migration::begin_if_outdated`] opens it and takes the advisory lock,
//! and [`Migration::finish`] runs the scripts and commits.
//!
//! A [`Schema`] describes one component. In this file, "the schema" is the Postgres schema that holds the tables of
//! all components, and the table of their versions.
//!
//! # Invariants
//!
//! - All components are brought up to date in one transaction, so a failed upgrade changes nothing.
//! - An advisory lock lets one process upgrade at a time. It reads the versions again once it has that lock.
//! - An upgrade is refused while a registered worker is alive, before it locks any table.
//! - An upgrade never waits long for a table lock. It rolls back and tries again (`lock_tries.rs`).

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_postgres::{error::SqlState, types::Type};

use super::{
    ALL_VERSIONS, CREATE_VERSIONS_TABLE, HAS_VERSIONS, OutdatedComponent, SHARED_SCRIPTS, Schema, outdated,
    restore, to_versions, version_statement,
};
use crate::{
    Error,
    connections::Connections,
    error::CommitPhase,
    lock_tries::{self, LockTries},
    pool::Connection,
    timeouts::{self, SettingScope},
};

const CONFLICT_PAUSE: Duration = Duration::from_millis(10);

/// The time limit of an upgrade. It rewrites tables of any size.
const LONGEST_UPGRADE: Duration = Duration::from_hours(24);

/// The oldest server, as `server_version_num`.
const OLDEST_SERVER: i32 = 140_000;

const SERVER: &str = "SELECT current_setting('server_version_num')::int AS version_number, \
    current_setting('server_version') AS version, current_setting('server_encoding') AS encoding";

const HAS_SCHEMA: &str = "SELECT count(*) > 0 FROM pg_namespace WHERE nspname = $1";
/// Whether the schema `$1` has any ordinary (`r`) or partitioned (`p`) table.
const HAS_TABLES: &str = "SELECT count(*) > 0 FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace \
    WHERE n.nspname = $1 AND c.relkind IN ('r', 'p')";
/// Whether the schema `$1` has a function. The caller appends the function's quoted name.
const HAS_FUNCTION: &str = "SELECT count(*) > 0 FROM pg_proc p JOIN pg_namespace n ON n.oid = p.pronamespace \
    WHERE n.nspname = $1 AND p.proname =";

/// Lets one process at a time upgrade the schema `$1`. The lock ends with the transaction, because a pooler may change
/// the session (CW-08). The first key is `ESKR` in ASCII.
const UPGRADE_LOCK: &str = "SELECT pg_advisory_xact_lock(x'45534b52'::int, hashtext($1))";

/// Brings the tables of every component up to date, in one transaction. Up-to-date tables are only read. Many processes may
/// do this at once. A missing schema is created only with `may_create`.
///
/// The usual time limit of a database operation applies to the wait for the advisory lock. If a try then fails to lock
/// the tables, further tries get that much time again. The scripts themselves may take `LONGEST_UPGRADE`. After a
/// conflict, for example with a process that builds an index, the upgrade runs again.
pub(crate) async fn migrate(
    connections: &Connections,
    components: &[Schema],
    may_create: bool,
) -> Result<(), Error> {
    let connection = connections.connection().await?;
    let migration = Migration {
        connections,
        client: &connection,
        components,
        may_create,
    };
    let mut tries = LockTries::new(connections.timeout());
    let mut last_lock_error = None;
    let first_deadline = connections.deadline();

    loop {
        let deadline = tries.deadline().unwrap_or(first_deadline);
        let Ok(start) = timeout_at(deadline, migration.begin_if_outdated()).await else {
            let timed_out = connections.cancel_timed_out(connection, CommitPhase::BeforeCommit);
            return Err(last_lock_error.unwrap_or(timed_out));
        };
        if start? == TryStart::UpToDate {
            return Ok(());
        }

        let Ok(finished) = timeout(LONGEST_UPGRADE, migration.finish(&tries)).await else {
            return Err(connections.cancel_timed_out(connection, CommitPhase::Commit));
        };
        let FinishedTry { result, duration } = finished;
        match result {
            Err(Error::Migration { cause, .. } | Error::Statement { cause, .. })
                if cause.code() == Some(&SqlState::LOCK_NOT_AVAILABLE) =>
            {
                // Who holds the locks decides how long the next try waits for them.
                let holders = lock_tries::holders(&connection, connections.schema());
                let holders = timeout(connections.timeout(), holders).await;
                let has_time = tries.retry(duration, holders.unwrap_or_default());
                let error = Error::UpgradeBlocked {
                    schema: connections.schema().to_owned(),
                    blockers: tries.blockers(),
                    cause,
                };
                if !has_time {
                    return Err(error);
                }
                last_lock_error = Some(error);
            }
            Err(error) if error.is_conflict() && Instant::now() < deadline => sleep(CONFLICT_PAUSE).await,
            other => return other,
        }
    }
}

fn check_server(number: i32, version: &str) -> Result<(), Error> {
    if number < OLDEST_SERVER {
        return Err(Error::ServerTooOld(version.to_owned()));
    }
    Ok(())
}

/// One upgrade, on one connection.
struct Migration<'m> {
    connections: &'m Connections,
    client: &'m Connection,
    components: &'m [Schema],
    may_create: bool,
}

#[derive(PartialEq, Eq)]
enum TryStart {
    /// There is nothing to do, and no transaction has begun.
    UpToDate,
    /// The transaction has begun, and has the advisory lock.
    Locked,
}

/// A try that was committed or rolled back.
struct FinishedTry {
    result: Result<(), Error>,
    /// How long it may have blocked other transactions.
    duration: Duration,
}

impl Migration<'_> {
    /// Checks the server and the versions. If the tables are up to date, it only records a restore from a dump.
    async fn begin_if_outdated(&self) -> Result<TryStart, Error> {
        let server = self.client.query_typed_one(SERVER, &[]).await?;
        check_server(server.get("version_number"), server.get("version"))?;
        self.connections.set_encoding(server.get("encoding"));

        let has_versions = self.ask_about_schema(HAS_VERSIONS).await?;
        if has_versions && self.outdated_components().await?.is_empty() {
            if !self.components.is_empty() {
                restore::record_if_restored(self.connections, self.client).await;
            }
            return Ok(TryStart::UpToDate);
        }
        if !has_versions && !self.may_create && self.unrecorded_components().await?.is_empty() {
            return Err(Error::NoSchema(self.connections.schema().to_owned()));
        }

        self.begin_and_lock().await?;
        Ok(TryStart::Locked)
    }

    async fn begin_and_lock(&self) -> Result<(), Error> {
        // This isolation shows the changes that were committed while the transaction waited for the lock.
        let begin = "BEGIN ISOLATION LEVEL READ COMMITTED";
        // An upgrade may take long, so the server's time limits are turned off.
        let begin = format!(
            "{begin}{}; {}",
            self.client.local_settings,
            timeouts::lift(SettingScope::Transaction)
        );
        self.client.batch_execute(&begin).await?;
        let name = self.connections.schema();
        if let Err(error) = self
            .client
            .query_typed(UPGRADE_LOCK, &[(&name, Type::TEXT)])
            .await
        {
            self.client.batch_execute("ROLLBACK").await?;
            return Err(error.into());
        }
        Ok(())
    }

    /// Upgrades everything within the transaction, and commits it, or rolls it back after an error.
    async fn finish(&self, tries: &LockTries) -> FinishedTry {
        // After a failed try, the prelude pauses and locks vacuums out. It blocks no reader or writer, so it is not
        // timed.
        let mut upgraded = match tries.prelude() {
            Some(prelude) => self.execute(&prelude).await,
            None => Ok(()),
        };
        let began = Instant::now();
        if upgraded.is_ok() {
            upgraded = self.upgrade_all(tries).await;
        }

        let end = if upgraded.is_ok() { "COMMIT" } else { "ROLLBACK" };
        let ended = self.client.batch_execute(end).await;
        let ended = ended.map_err(|error| Error::statement(error, CommitPhase::Commit));
        FinishedTry {
            result: upgraded.and(ended),
            duration: began.elapsed(),
        }
    }

    async fn upgrade_all(&self, tries: &LockTries) -> Result<(), Error> {
        self.execute(&tries.set_lock_timeout()).await?;

        // Another process may have created the schema. Check first, because creating one needs an extra privilege.
        if !self.ask_about_schema(HAS_SCHEMA).await? {
            self.create_schema().await?;
        }
        if !self.ask_about_schema(HAS_VERSIONS).await? {
            self.create_versions_table().await?;
        }
        self.create_shared_functions().await?;

        let outdated_components = self.outdated_components().await?;
        for &OutdatedComponent { component, from } in &outdated_components {
            if let Some(refusal) = component.refuse_live_workers(from) {
                self.run_component_script(component, &refusal).await?;
            }
        }
        for component in outdated_components {
            self.upgrade(component).await?;
        }
        Ok(())
    }

    /// Records tables that are older than the table of versions as version 1. Fails if the schema has only tables of
    /// another program.
    async fn create_versions_table(&self) -> Result<(), Error> {
        let unrecorded_components = self.unrecorded_components().await?;
        if unrecorded_components.is_empty() && self.ask_about_schema(HAS_TABLES).await? {
            return Err(Error::ForeignSchema(self.connections.schema().to_owned()));
        }
        self.execute(CREATE_VERSIONS_TABLE).await?;
        for unrecorded in unrecorded_components {
            self.execute(&version_statement(unrecorded.component, 1)).await?;
        }
        Ok(())
    }

    /// Runs each script that all components share, unless the function that it creates exists.
    async fn create_shared_functions(&self) -> Result<(), Error> {
        for (function, script) in SHARED_SCRIPTS {
            if !self
                .ask_about_schema(&format!("{HAS_FUNCTION} '{function}'"))
                .await?
            {
                self.execute(script).await?;
            }
        }
        Ok(())
    }

    /// Logs each row of the query as a warning.
    async fn log_report(&self, query: &str) -> Result<(), Error> {
        for row in self.client.query_typed(&self.connections.sql(query), &[]).await? {
            tracing::warn!("{}", row.get::<_, &str>(0));
        }
        Ok(())
    }

    async fn create_schema(&self) -> Result<(), Error> {
        // If the role may not create the schema, the error quotes this statement for an administrator to run. The
        // server formats it first, because a refusal aborts the transaction.
        let query = "SELECT format('CREATE SCHEMA %I AUTHORIZATION %I', $1, current_user)";
        let name = self.connections.schema();
        let advice = self.client.query_typed_one(query, &[(&name, Type::TEXT)]).await?;

        match self.execute("CREATE SCHEMA {schema}").await {
            Err(Error::Statement { cause, .. })
                if cause.code() == Some(&SqlState::INSUFFICIENT_PRIVILEGE) =>
            {
                Err(Error::SchemaDenied {
                    statement: advice.get(0),
                    cause,
                })
            }
            other => other,
        }
    }

    async fn outdated_components(&self) -> Result<Vec<OutdatedComponent<'_>>, Error> {
        // A caller without components, such as `esker doctor`, needs no privilege to read the versions.
        if self.components.is_empty() {
            return Ok(Vec::new());
        }
        let rows = self
            .client
            .query_typed(&self.connections.sql(ALL_VERSIONS), &[])
            .await?;
        outdated(self.connections.schema(), &to_versions(&rows), self.components)
    }

    /// The components whose tables exist, but were created before versions were recorded.
    async fn unrecorded_components(&self) -> Result<Vec<&Schema>, Error> {
        let mut found = Vec::new();
        for component in self.components {
            if let Some(query) = component.unrecorded
                && self.ask_about_schema(query).await?
            {
                found.push(component);
            }
        }
        Ok(found)
    }

    /// Creates or upgrades one component's tables, and records the new version.
    async fn upgrade(&self, outdated: OutdatedComponent<'_>) -> Result<(), Error> {
        let OutdatedComponent { component, from } = outdated;
        let is_new = from == 0;
        for script in component.scripts(from) {
            self.run_component_script(component, script).await?;
        }

        // New tables are empty, so their deferred indexes cost nothing.
        if is_new {
            self.execute(&component.create_indexes()).await?;
        }
        self.execute(&component.record_version()).await?;

        let schema = self.connections.schema();
        if is_new {
            tracing::debug!(schema, component = component.component, "the tables were created");
            return Ok(());
        }
        tracing::warn!(
            schema,
            component = component.component,
            "the tables were upgraded; older versions of Esker can no longer use them"
        );
        if let Some(report) = component.upgrade_report {
            self.log_report(report).await?;
        }
        Ok(())
    }

    async fn run_component_script(&self, component: &Schema, script: &str) -> Result<(), Error> {
        let result = self.client.batch_execute(&self.connections.sql(script)).await;
        result.map_err(|cause| Error::Migration {
            schema: self.connections.schema().to_owned(),
            component: component.component,
            version: component.version(),
            cause: cause.into(),
        })
    }

    /// Runs a query that returns one boolean. Its parameter is the schema's name.
    async fn ask_about_schema(&self, query: &str) -> Result<bool, Error> {
        let name = self.connections.schema();
        let row = self.client.query_typed_one(query, &[(&name, Type::TEXT)]).await?;
        Ok(row.get(0))
    }

    async fn execute(&self, template: &str) -> Result<(), Error> {
        Ok(self.client.batch_execute(&self.connections.sql(template)).await?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn foundation_a_server_older_than_14_is_refused_by_its_name() {
        assert!(check_server(140_000, "14.0").is_ok() && check_server(180_001, "18.1").is_ok());
        let refused = check_server(130_014, "13.14 (Debian)").unwrap_err();
        assert_eq!(
            refused.to_string(),
            "the server is Postgres 13.14 (Debian); version 14 or newer is required"
        );
    }
}
