//! Creates and upgrades the tables of a database.
//!
//! Each *component*, such as events or coordination, has its own [`Schema`], and its version in the table `schema`.
//!
//! A *store* is all these tables in one Postgres schema. Opening also detects a store that was restored from a dump.
//! Clients may have seen numbers that such a store has lost, such as the offsets of events and the fencing tokens of
//! locks (*fences*). So a restore changes the store's *timeline* (`history.sql`), a number whose change makes those
//! counters jump ahead.
//!
//! `migrate` is the entry point. Each *try* of an upgrade is one transaction: `Migration::begin` opens it and takes the
//! advisory lock, and `Migration::finish` runs the scripts and commits.
//!
//! # Invariants
//!
//! - All components are brought up to date in one transaction, so a failed upgrade changes nothing.
//! - An advisory lock lets one process upgrade at a time. It reads the versions again once it has that lock.
//! - An upgrade is refused while a registered worker is alive, before it locks any table.
//! - An upgrade never waits long for a table lock. It rolls back and tries again (`lock_tries.rs`).

use std::time::Duration;

use esker_db_api::{
    WorkerRegistry,
    versions::{self, Need, Versions},
};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_postgres::{Row, error::SqlState, types::Type};

use crate::{
    DeferredIndex, Error, Options,
    connections::Connections,
    error::CommitPhase,
    lock_tries::{self, LockTries},
    pool::Connection,
    target::Target,
    timeouts::{self, SettingScope},
};

/// The tables of one component. Scripts name the schema as `{schema}`. They run inside a transaction and must not end it.
#[derive(Debug, Clone, Copy)]
pub struct Schema {
    /// The component's name, such as `events`.
    pub component: &'static str,
    /// The script that creates the current tables in a schema that has none of this component.
    pub tables: &'static str,
    /// The scripts that bring older tables up to date. The first leads from version 1 to 2, the second from 2 to 3.
    pub upgrades: &'static [&'static str],
    /// The script that creates the component's functions. It runs after the tables were created or upgraded, and must replace
    /// functions that exist. An upgrade drops the functions whose arguments or results have changed.
    pub functions: &'static str,
    /// The *deferred* indexes. An upgrade does not wait for them: they are built later, while the database is in use.
    pub indexes: &'static [DeferredIndex],
    /// A query that detects this component's tables in a store from before versions were recorded. Such tables have
    /// version 1. Its parameter is the schema's name, and its result is a boolean.
    pub unrecorded: Option<&'static str>,
    /// The registry of the component's workers.
    pub workers: Option<WorkerRegistry>,
    /// A query that runs after an upgrade. Each row of text is logged as a warning (DB-70).
    pub upgrade_report: Option<&'static str>,
}

impl Schema {
    /// The version of the current tables.
    fn version(&self) -> i32 {
        i32::try_from(self.upgrades.len()).map_or(i32::MAX, |upgrades| upgrades + 1)
    }

    /// The scripts that lead from a version to the current one.
    pub(crate) fn scripts(&self, from: i64) -> Vec<&'static str> {
        [
            versions::scripts(self.tables, self.upgrades, from),
            vec![self.functions],
        ]
        .concat()
    }

    /// A statement that fails if tables of the version `from` have a live worker, and names the workers (DB-67).
    pub(crate) fn refuse_live_workers(&self, from: i64) -> Option<String> {
        let live = self.workers.filter(|registry| from >= registry.since)?.live;
        let refusal = WorkerRegistry::REFUSAL;
        Some(format!(
            "DO $$ DECLARE workers text := array_to_string(ARRAY(\n{live}), '; '); BEGIN\n\
             IF workers <> '' THEN RAISE object_in_use USING MESSAGE = '{refusal}: ' || workers; END IF;\nEND $$;"
        ))
    }

    /// The statement that records the current version.
    pub(crate) fn record_version(&self) -> String {
        record(self.component, self.version().into())
    }

    /// The statements that create the deferred indexes at once, which blocks writers.
    pub(crate) fn create_indexes(&self) -> String {
        let create = |DeferredIndex { name, on }: &DeferredIndex| {
            format!("CREATE INDEX IF NOT EXISTS {name} ON {{schema}}.{on};")
        };
        self.indexes.iter().map(create).collect::<Vec<_>>().join("\n")
    }
}

/// The statement that records a component's version.
fn record(component: &str, version: i64) -> String {
    let row = versions::row(component, version);
    format!(
        "INSERT INTO {{schema}}.schema VALUES {row} ON CONFLICT (component) DO UPDATE SET version = excluded.version;"
    )
}

/// Returns `true` if a schema has the table of versions.
async fn has_versions(connections: &Connections, schema: &str) -> Result<bool, Error> {
    let rows = connections.read(HAS_VERSIONS, &[(&schema, Type::TEXT)]).await?;
    Ok(rows.first().is_some_and(|row| row.get(0)))
}

/// The rows of the table of versions. There are none without it.
pub(crate) async fn read_versions(connections: &Connections) -> Result<Versions, Error> {
    if has_versions(connections, connections.schema()).await? {
        return Ok(to_versions(&connections.read(ALL_VERSIONS, &[]).await?));
    }
    Ok(Versions::default())
}

/// Switches `options.schema` to the schema in the URL's option `prefer_schema`, if that schema holds a store.
pub(crate) async fn use_preferred(target: &Target, options: &mut Options) -> Result<(), Error> {
    let Some(preferred) = &target.preferred_schema else {
        return Ok(());
    };
    let connections = Connections::open(target, options, std::sync::Arc::default()).await;
    let has_store = has_versions(&connections, preferred).await;
    connections.close();
    if has_store? {
        options.schema.clone_from(preferred);
    }
    options.check()
}

fn to_versions(rows: &[Row]) -> Versions {
    rows.iter().map(|row| (row.get(0), row.get(1))).collect()
}

/// The components whose tables are missing (version 0) or old, each with its version in the database.
/// `name` is the Postgres schema, for the error if a component's tables are too new.
pub(crate) fn pending<'s>(
    name: &str,
    versions: &Versions,
    schemas: &'s [Schema],
) -> Result<Vec<(&'s Schema, i64)>, Error> {
    let mut outdated = Vec::new();
    for schema in schemas {
        match versions.need(schema.component, schema.upgrades) {
            Need::Upgrade(found) => outdated.push((schema, found)),
            Need::NewerProgram(found) => {
                return Err(Error::NewerSchema {
                    schema: name.to_owned(),
                    component: schema.component,
                    found: i32::try_from(found).unwrap_or(i32::MAX),
                    known: schema.version(),
                });
            }
            Need::Nothing => {}
        }
    }
    Ok(outdated)
}

/// The pause before an upgrade runs again after a conflict.
const CONFLICT_PAUSE: Duration = Duration::from_millis(10);

/// The time limit of an upgrade. It rewrites tables of any size.
const LONGEST_UPGRADE: Duration = Duration::from_hours(24);

/// The oldest server, as `server_version_num`.
const OLDEST_SERVER: i32 = 140_000;

const SERVER: &str = "SELECT current_setting('server_version_num')::int, current_setting('server_version'), \
    current_setting('server_encoding')";
/// Whether the schema `$1` has the table of versions. The query checks both columns, because another program may have a
/// table of this name.
const HAS_VERSIONS: &str = "SELECT count(*) = 2 FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace \
    JOIN pg_attribute a ON a.attrelid = c.oid WHERE n.nspname = $1 AND c.relname = 'schema' AND c.relkind = 'r' \
    AND (a.attname, a.atttypid) IN (('component', 'text'::regtype), ('version', 'int'::regtype))";
/// Creates the table of versions.
pub(crate) const VERSIONS: &str =
    "CREATE TABLE IF NOT EXISTS {schema}.schema (component text PRIMARY KEY, version int NOT NULL)";
const ALL_VERSIONS: &str = "SELECT component, version::bigint FROM {schema}.schema";
/// Whether the Postgres schema `$1` exists.
const HAS_SCHEMA: &str = "SELECT count(*) > 0 FROM pg_namespace WHERE nspname = $1";
/// Whether the schema `$1` has any ordinary (`r`) or partitioned (`p`) table.
const HAS_TABLES: &str = "SELECT count(*) > 0 FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace \
    WHERE n.nspname = $1 AND c.relkind IN ('r', 'p')";
/// Whether the schema `$1` has a function. The caller appends the function's quoted name.
const HAS_FUNCTION: &str = "SELECT count(*) > 0 FROM pg_proc p JOIN pg_namespace n ON n.oid = p.pronamespace \
    WHERE n.nspname = $1 AND p.proname =";
/// The scripts that all components share, each after the name of a function that it creates. If that function exists,
/// the script has run.
pub(crate) const SHARED: [(&str, &str); 2] = [
    ("resumed", include_str!("fail_over.sql")),
    ("rewind", include_str!("history.sql")),
];
/// Returns a row if the store was restored from a dump, and this role can record that.
///
/// The table `history` has one row. Its *place* is a hash of the table's oid and of the transaction that wrote the row.
/// The row records that place in a column. A restore copies the column, but writes the row in a new place.
const WAS_RESTORED: &str = "SELECT FROM {schema}.history WHERE place <> {schema}.place(tableoid, xmin) \
    AND current_setting('transaction_read_only') = 'off' AND has_table_privilege(tableoid, 'UPDATE')";
/// Records the row's present place. Otherwise a later dump could be restored to the same place on another new server,
/// and go unnoticed.
///
/// This must not change the timeline a second time. The timeline includes the XOR (`#`) of the column `salt`, the
/// recorded place and the present place. The two places become equal and cancel out, so `salt` takes over their XOR.
const RECORD_RESTORE: &str = "UPDATE {schema}.history SET salt = salt # place # {schema}.place(tableoid, xmin), \
    place = {schema}.place(tableoid, pg_current_xact_id()::xid)";
/// Lets one process at a time upgrade the schema `$1`. The lock ends with the transaction, because a pooler may change
/// the session (CW-08). The first key is `ESKR` in ASCII.
const UPGRADE_LOCK: &str = "SELECT pg_advisory_xact_lock(x'45534b52'::int, hashtext($1))";

/// Brings the tables of every component up to date, in one transaction. Up-to-date tables are only read. Many processes may
/// do this at once. `create` allows to create a schema that is missing.
///
/// The usual time limit of a database operation applies to the wait for the advisory lock. If a try then fails to lock
/// the tables, further tries get that much time again. The scripts themselves may take `LONGEST_UPGRADE`. After a
/// conflict, for example with a process that builds an index, the upgrade runs again.
pub(crate) async fn migrate(
    connections: &Connections,
    schemas: &[Schema],
    create: bool,
) -> Result<(), Error> {
    let connection = connections.connection().await?;
    let migration = Migration {
        connections,
        client: &connection,
        schemas,
    };
    let mut tries = LockTries::new(connections.timeout());
    // The error of the last try, which says more than a timeout would.
    let mut blocked = None;
    let deadline = connections.deadline();

    loop {
        let deadline = tries.deadline().unwrap_or(deadline);
        let begun = match timeout_at(deadline, migration.begin(create)).await {
            Ok(begun) => begun?,
            Err(_) => {
                // `give_up` cancels the statement, closes the connection, and returns the error for a timeout.
                let timed_out = connections.give_up(connection, CommitPhase::BeforeCommit);
                return Err(blocked.unwrap_or(timed_out));
            }
        };
        if !begun {
            return Ok(());
        }

        let Ok((upgraded, took)) = timeout(LONGEST_UPGRADE, migration.finish(&tries)).await else {
            return Err(connections.give_up(connection, CommitPhase::Commit));
        };
        match upgraded {
            // A table lock was not granted in time. The try has been rolled back, and another may follow.
            Err(Error::Migration { cause, .. } | Error::Statement { cause, .. })
                if cause.code() == Some(&SqlState::LOCK_NOT_AVAILABLE) =>
            {
                let holders = lock_tries::holders(&connection, connections.schema());
                let holders = timeout(connections.timeout(), holders).await;
                let has_time = tries.retry(took, holders.unwrap_or_default());
                let error = Error::UpgradeBlocked {
                    schema: connections.schema().to_owned(),
                    blockers: tries.blockers(),
                    cause,
                };
                if !has_time {
                    return Err(error);
                }
                blocked = Some(error);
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
    schemas: &'m [Schema],
}

impl Migration<'_> {
    /// Begins the transaction of an upgrade, as the only process that does so. `false` if the tables are up to date.
    async fn begin(&self, create: bool) -> Result<bool, Error> {
        let server = self.client.query_typed_one(SERVER, &[]).await?;
        check_server(server.get(0), server.get(1))?;
        self.connections.set_encoding(server.get(2));

        let has_versions = self.ask(HAS_VERSIONS).await?;
        if has_versions && self.outdated().await?.is_empty() {
            self.record_restore().await;
            return Ok(false);
        }
        if !has_versions && !create && self.unrecorded().await?.is_empty() {
            return Err(Error::NoSchema(self.connections.schema().to_owned()));
        }

        // This isolation shows the changes that were committed while the transaction waited for the lock.
        let begin = "BEGIN ISOLATION LEVEL READ COMMITTED";
        // `timeouts` has the statements that follow each `BEGIN` behind a pooler. `lift` then turns the server's time
        // limits off for this transaction, because an upgrade may take long.
        let begin = format!(
            "{begin}{}; {}",
            self.client.timeouts,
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
        Ok(true)
    }

    /// Records a restore, and warns of it. If that fails, a later start does it.
    async fn record_restore(&self) {
        if self.schemas.is_empty() {
            return;
        }
        let restored = self
            .client
            .query_typed(&self.connections.sql(WAS_RESTORED), &[])
            .await;
        if restored.is_ok_and(|rows| !rows.is_empty()) && self.execute(RECORD_RESTORE).await.is_ok() {
            tracing::warn!(
                "the store is a restored copy; later events, deletions, bans and jobs are missing, and offsets and fences jump ahead"
            );
        }
    }

    /// Upgrades everything within the transaction, and commits it, or rolls it back after an error. Also returns how
    /// long the try took, which is how long it may have blocked other transactions.
    async fn finish(&self, tries: &LockTries) -> (Result<(), Error>, Duration) {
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
        (upgraded.and(ended), began.elapsed())
    }

    /// Creates what is missing of the schema, the table of versions and the shared functions, and then upgrades each
    /// component.
    async fn upgrade_all(&self, tries: &LockTries) -> Result<(), Error> {
        let name = self.connections.schema();
        // Limit the wait for each table lock.
        self.execute(&tries.set_limit()).await?;

        // Another process may have created the schema. Check first, because creating one needs an extra privilege.
        if !self.ask(HAS_SCHEMA).await? {
            self.create_schema().await?;
        }

        if !self.ask(HAS_VERSIONS).await? {
            let unrecorded = self.unrecorded().await?;
            // The schema has tables, but none of them is Esker's.
            if unrecorded.is_empty() && self.ask(HAS_TABLES).await? {
                return Err(Error::ForeignSchema(name.to_owned()));
            }
            self.execute(VERSIONS).await?;
            for schema in unrecorded {
                self.execute(&record(schema.component, 1)).await?;
            }
        }

        for (function, script) in SHARED {
            if !self.ask(&format!("{HAS_FUNCTION} '{function}'")).await? {
                self.execute(script).await?;
            }
        }
        let outdated = self.outdated().await?;
        for (schema, from) in &outdated {
            if let Some(refusal) = schema.refuse_live_workers(*from) {
                self.run_script(schema, &refusal).await?;
            }
        }
        for (schema, from) in outdated {
            self.upgrade(schema, from).await?;
            if let Some(report) = schema.upgrade_report.filter(|_| from > 0) {
                for row in self
                    .client
                    .query_typed(&self.connections.sql(report), &[])
                    .await?
                {
                    tracing::warn!("{}", row.get::<_, &str>(0));
                }
            }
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

    /// The components whose tables are missing or old, each with its version in the database.
    async fn outdated(&self) -> Result<Vec<(&Schema, i64)>, Error> {
        // A caller without components, such as `esker doctor`, needs no privilege to read the versions.
        if self.schemas.is_empty() {
            return Ok(Vec::new());
        }
        let rows = self
            .client
            .query_typed(&self.connections.sql(ALL_VERSIONS), &[])
            .await?;
        pending(self.connections.schema(), &to_versions(&rows), self.schemas)
    }

    /// The components whose tables exist, but were created before versions were recorded.
    async fn unrecorded(&self) -> Result<Vec<&Schema>, Error> {
        let mut found = Vec::new();
        for schema in self.schemas {
            if let Some(query) = schema.unrecorded
                && self.ask(query).await?
            {
                found.push(schema);
            }
        }
        Ok(found)
    }

    /// Runs one component's scripts from the version `from`, where 0 creates its tables, and records the new version.
    async fn upgrade(&self, schema: &Schema, from: i64) -> Result<(), Error> {
        let component = schema.component;
        for script in schema.scripts(from) {
            self.run_script(schema, script).await?;
        }

        // New tables are empty, so their deferred indexes cost nothing.
        if from == 0 {
            self.execute(&schema.create_indexes()).await?;
        }
        self.execute(&schema.record_version()).await?;

        let schema = self.connections.schema();
        if from > 0 {
            tracing::warn!(
                schema,
                component,
                "the tables were upgraded; older versions of Esker can no longer use them"
            );
        } else {
            tracing::debug!(schema, component, "the tables were created");
        }
        Ok(())
    }

    /// Runs a script of a component, which its error names.
    async fn run_script(&self, schema: &Schema, script: &str) -> Result<(), Error> {
        let result = self.client.batch_execute(&self.connections.sql(script)).await;
        result.map_err(|cause| Error::Migration {
            schema: self.connections.schema().to_owned(),
            component: schema.component,
            version: schema.version(),
            cause: cause.into(),
        })
    }

    /// Runs a query with a yes-or-no answer about the schema whose name is its parameter.
    async fn ask(&self, query: &str) -> Result<bool, Error> {
        let name = self.connections.schema();
        let row = self.client.query_typed_one(query, &[(&name, Type::TEXT)]).await?;
        Ok(row.get(0))
    }

    /// Runs statements, with the schema's name in place of `{schema}`.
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
