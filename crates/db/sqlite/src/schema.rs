//! Creates and upgrades the tables of a file.
//!
//! Each component has its own [`Schema`], and its version in `esker_schema`.
//!
//! # Invariants
//!
//! - All components are brought up to date in one transaction, so a failed upgrade changes nothing.
//! - A file that is up to date is only read.
//! - An upgrade is refused while another program is known to have the file open, or a registered worker is alive.

use std::path::Path;

use esker_db_api::{
    WorkerRegistry,
    versions::{self, Need, Versions},
};
use rusqlite::{Connection, Transaction, TransactionBehavior};

use crate::{
    Error, checkpoint, epoch, history, integrity, pairing::stamp, system::lock_holders, views, wakes,
};

/// `ESKR` in ASCII, the file's `application_id`.
const APPLICATION_ID: i32 = 0x4553_4B52;

const VERSION_TABLE: &str = "CREATE TABLE IF NOT EXISTS esker_schema \
    (component TEXT PRIMARY KEY NOT NULL, version INTEGER NOT NULL) STRICT, WITHOUT ROWID";

/// The tables of one component. Its scripts run inside a transaction and must not end it.
#[derive(Debug, Clone, Copy)]
pub struct Schema {
    /// The component's name, such as `events`.
    pub component: &'static str,
    /// The script that creates the current tables and indexes in a file without this component.
    pub tables: &'static str,
    /// The script that creates the views and triggers. It runs after the tables were created or upgraded. Each view
    /// lists its columns.
    pub views: &'static str,
    /// A script with triggers that the component creates when it first needs them. An upgrade runs it if the file has
    /// them.
    pub optional_triggers: &'static str,
    /// The scripts that bring older tables up to date. The first leads from version 1 to 2, the second from 2 to 3. No
    /// trigger of this component exists while they run.
    pub upgrades: &'static [&'static str],
    /// The registry of the component's workers.
    pub workers: Option<WorkerRegistry>,
    /// A query that runs after an upgrade. Each row of text is logged as a warning (DB-70).
    pub upgrade_report: Option<&'static str>,
}

impl Schema {
    /// The first version of a component that has only tables.
    pub const fn new(component: &'static str, tables: &'static str) -> Self {
        Self {
            component,
            tables,
            views: "",
            optional_triggers: "",
            upgrades: &[],
            workers: None,
            upgrade_report: None,
        }
    }

    /// The version of the current tables.
    fn version(&self) -> i64 {
        versions::version(self.upgrades)
    }

    /// The scripts that create the component in this file if `from` is 0, and otherwise upgrade it from that version.
    /// Each comes with the version that an error in it names.
    fn scripts(&self, conn: &Connection, from: i64) -> rusqlite::Result<Vec<(i64, String)>> {
        let row = versions::row(self.component, self.version());
        let record = format!("INSERT OR REPLACE INTO esker_schema VALUES {row};");
        let tables = versions::scripts(self.tables, self.upgrades, from);
        let tables = (from..).zip(tables.into_iter().map(str::to_owned));
        if from == 0 {
            return Ok(tables.chain([(0, self.views.to_owned()), (0, record)]).collect());
        }

        let mut definitions = self.views.to_owned();
        let mut exists = conn.prepare("SELECT 1 FROM sqlite_schema WHERE type = 'trigger' AND name = ?1")?;
        for name in views::trigger_names(self.optional_triggers) {
            if exists.exists([name])? {
                definitions += self.optional_triggers;
                break;
            }
        }
        let drop = views::drop_all(&definitions);
        let stubs = views::create_stubs(&definitions);
        let before = (from, [&*drop, &stubs].concat());
        let after = (from, [drop, definitions, record].join("\n"));
        Ok([before].into_iter().chain(tables).chain([after]).collect())
    }

    /// The query for the live workers, if tables of the version `from` have a registry.
    fn live_workers(&self, from: i64) -> Option<&'static str> {
        let registry = self.workers.filter(|registry| from >= registry.since)?;
        Some(registry.live)
    }
}

/// Returns `true` if the file is an Esker store, and `false` if it may become one, because it is empty or `adopt` is
/// set. Fails for any other file.
pub(crate) fn is_ours(conn: &Connection, path: &Path, adopt: bool) -> Result<bool, Error> {
    // The tables are read before the application id. If another process creates the store between the two queries, the
    // second one finds Esker's id, so the file is not mistaken for a foreign one.
    let (is_empty, has_versions): (bool, bool) = conn.query_row(
        "SELECT count(*) = 0, count(*) FILTER (WHERE name = 'esker_schema') > 0 FROM sqlite_schema",
        [],
        |row| Ok((row.get(0)?, row.get(1)?)),
    )?;
    let found: i32 = conn.query_row("PRAGMA application_id", [], |row| row.get(0))?;
    if has_versions || found == APPLICATION_ID {
        return Ok(true);
    }
    if adopt || (is_empty && found == 0) {
        return Ok(false);
    }
    Err(Error::ForeignFile {
        path: path.to_owned(),
        application_id: found,
    })
}

/// Checks a file without upgrading it. Fails if a component's tables are missing, outdated or too new.
pub(crate) fn check(conn: &Connection, schemas: &[Schema]) -> Result<(), Error> {
    match outdated(conn, schemas)?.first() {
        None => Ok(()),
        Some((schema, 0)) => Err(Error::NoTables(schema.component)),
        Some((schema, found)) => Err(Error::OldTables {
            component: schema.component,
            found: *found,
            known: schema.version(),
        }),
    }
}

/// Brings the tables of every component up to date, in one transaction. A file that is up to date is only read.
pub(crate) fn migrate(
    conn: &mut Connection,
    path: &Path,
    adopt: bool,
    schemas: &[Schema],
) -> Result<(), Error> {
    if is_ours(conn, path, adopt)? && outdated(conn, schemas)?.is_empty() {
        return Ok(());
    }

    let tx = conn.transaction_with_behavior(TransactionBehavior::Immediate)?;
    // Checked again: another process may have done it before this one got the lock.
    let is_new = !is_ours(&tx, path, adopt)?;
    if is_new {
        // An adopted file keeps the id of its program.
        if !adopt {
            tx.pragma_update(None, "application_id", APPLICATION_ID)?;
        }
        tx.execute_batch(VERSION_TABLE)?;
    }

    let outdated = outdated(&tx, schemas)?;
    let is_upgrade = outdated.iter().any(|(_, version)| *version > 0);
    if is_upgrade {
        ensure_unused(&tx, path, &outdated)?;
    }

    if let Some(cause) = find_unresolvable(&tx)? {
        if is_upgrade {
            tracing::warn!(
                %cause,
                "the upgrade cannot check all of your own views and triggers; test those that use Esker's tables"
            );
        }
        // With `writable_schema`, `ALTER TABLE` skips the indexes, views and triggers that it cannot resolve.
        tx.pragma_update(None, "writable_schema", true)?;
    }

    for (schema, version) in outdated {
        upgrade(&tx, schema, version)?;
    }
    tx.pragma_update(None, "writable_schema", false)?;

    // A backup is skipped: it has retired its original's epoch, and gets a new one when it is recognised as restored
    // (`history.rs`).
    if !epoch::is_retired(&tx)? {
        epoch::choose(&tx)?;
    }
    stamp::add(&tx, path)?;
    tx.commit().map_err(Error::of_commit)?;

    // Checkpoint, so that the database file has the tables even without its log. If the checkpoint is incomplete, the
    // writer thread repeats it later.
    checkpoint::try_copy(conn, path)?;

    let path = path.display();
    if is_new {
        tracing::info!(%path, adopted = adopt, "a new store was created");
    } else if is_upgrade {
        tracing::warn!(%path, "the store was upgraded; older versions of Esker can no longer use it");
    }
    Ok(())
}

/// Fails if an older program may be using the tables, which an upgrade would change under it (DB-07, DB-67).
///
/// The file's locks show every process, but only on Linux and within one container. The registry has only workers,
/// but works everywhere.
fn ensure_unused(conn: &Connection, path: &Path, outdated: &[(&Schema, i64)]) -> Result<(), Error> {
    let others = lock_holders::other_programs(path);

    let mut workers = Vec::new();
    // The registry in a backup lists the workers of its original.
    if !epoch::is_retired(conn)? {
        for query in outdated
            .iter()
            .filter_map(|(schema, from)| schema.live_workers(*from))
        {
            for worker in conn.prepare(query)?.query_map([], |row| row.get(0))? {
                workers.push(worker?);
            }
        }
    }
    if !workers.is_empty() {
        workers.extend(others.map(|others| format!("the file is open in {others}")));
        return Err(Error::LiveWorkers(workers));
    }
    if let Some(others) = others {
        return Err(Error::InUse(others));
    }

    if !lock_holders::ARE_KNOWN {
        tracing::warn!(
            "upgrading the store; this system does not show who else has it open, so restart any older program \
             that uses it"
        );
    }
    Ok(())
}

/// Returns SQLite's error if one of the file's indexes, views or triggers needs an application's own code, such as a
/// collation or a virtual table.
///
/// Renaming any table fails in such a file (DB-19). So this renames a scratch table as a test, and then rolls back.
fn find_unresolvable(tx: &Transaction<'_>) -> rusqlite::Result<Option<rusqlite::Error>> {
    tx.execute_batch("SAVEPOINT probe; CREATE TABLE esker_probe (a)")?;
    let cause = match tx.execute_batch("ALTER TABLE esker_probe RENAME TO esker_renamed_probe") {
        Err(error) if !integrity::needs_application(&error) => return Err(error),
        renamed => renamed.err(),
    };
    tx.execute_batch("ROLLBACK TO probe; RELEASE probe")?;
    Ok(cause)
}

/// The components whose tables are missing or old, each with its version in the file, which is 0 for missing tables.
/// Fails if the tables are newer than this build.
fn outdated<'s>(conn: &Connection, schemas: &'s [Schema]) -> Result<Vec<(&'s Schema, i64)>, Error> {
    let versions = read_versions(conn)?;
    let mut outdated = Vec::new();
    for schema in schemas {
        match versions.need(schema.component, schema.upgrades) {
            Need::Upgrade(found) => outdated.push((schema, found)),
            Need::NewerProgram(found) => {
                return Err(Error::NewerSchema {
                    component: schema.component.to_owned(),
                    found,
                    known: schema.version(),
                });
            }
            Need::Nothing => {}
        }
    }
    Ok(outdated)
}

/// Reads the rows of `esker_schema`. The result is empty if that table does not exist.
pub fn read_versions(conn: &Connection) -> rusqlite::Result<Versions> {
    if !conn.table_exists(None, "esker_schema")? {
        return Ok(Versions::default());
    }
    conn.prepare("SELECT component, version FROM esker_schema")?
        .query_map([], |row| row.try_into())?
        .collect()
}

/// Returns the SQL that brings this file up to date, for an application's own migrations (DB-29). It is empty if there
/// is nothing to do.
pub fn script(conn: &Connection, schemas: &[Schema]) -> Result<String, Error> {
    let schemas = [&[wakes::SCHEMA, history::SCHEMA], schemas].concat();
    let mut statements = Vec::new();
    for (schema, from) in outdated(conn, &schemas)? {
        statements.extend(schema.live_workers(from).map(fail_unless_empty));
        statements.extend(schema.scripts(conn, from)?.into_iter().map(|(_, script)| script));
    }

    if !statements.is_empty() {
        statements.insert(0, format!("{VERSION_TABLE};"));
    }
    Ok(statements.join("\n"))
}

/// Statements that fail if the query finds a live worker. Outside a trigger, only a constraint can raise an error.
fn fail_unless_empty(live_workers: &str) -> String {
    let refusal = WorkerRegistry::REFUSAL;
    format!(
        "CREATE TEMP TABLE esker_upgrade (workers CONSTRAINT \"{refusal}: see esker_workers\" CHECK (workers = 0));\n\
         INSERT INTO esker_upgrade SELECT count(*) FROM (\n{live_workers});\nDROP TABLE esker_upgrade;"
    )
}

/// Opens a database in memory with the tables of these components, for tests of single statements.
pub fn in_memory(schemas: &[Schema]) -> Result<Connection, Error> {
    let conn = Connection::open_in_memory()?;
    conn.execute_batch(&script(&conn, schemas)?)?;
    Ok(conn)
}

/// Creates the tables of one component if `from` is 0, and otherwise upgrades them from that version. Fails for tables
/// that exist without a recorded version.
fn upgrade(tx: &Transaction<'_>, schema: &Schema, from: i64) -> Result<(), Error> {
    let component = schema.component;
    if from == 0 && has_tables(tx, schema)? {
        return Err(Error::NoVersion(component));
    }

    for (version, script) in schema.scripts(tx, from)? {
        tx.execute_batch(&script)
            .map_err(|error| match Error::from(error) {
                Error::Sqlite(cause) => Error::Migration {
                    component,
                    version,
                    cause,
                },
                other => other,
            })?;
    }

    if let Some(report) = schema.upgrade_report.filter(|_| from > 0) {
        for line in tx.prepare(report)?.query_map([], |row| row.get::<_, String>(0))? {
            tracing::warn!("{}", line?);
        }
    }

    let to = schema.version();
    tracing::debug!(component, from, to, "the database tables were brought up to date");
    Ok(())
}

/// Returns `true` if the file has one of the component's tables, or all the tables that the first upgrade renames.
/// One of those old names alone proves nothing, because an application may use it too.
fn has_tables(tx: &Transaction<'_>, schema: &Schema) -> rusqlite::Result<bool> {
    let mut exists = tx.prepare("SELECT count(*) FROM sqlite_schema WHERE type = 'table' AND name = ?1")?;
    let mut exists = |name: &str| exists.query_row([name], |row| row.get::<_, bool>(0));

    // Look for the tables that the creation script names.
    for statement in schema.tables.split("CREATE TABLE ").skip(1) {
        let name = statement.split([' ', '(']).next().unwrap_or_default();
        if exists(name)? {
            return Ok(true);
        }
    }

    // Look for the names of version 1, which the first upgrade has in its `ALTER TABLE … RENAME TO` statements.
    let first = schema.upgrades.first().copied().unwrap_or_default();
    let mut renamed = first
        .split("ALTER TABLE ")
        .filter_map(|statement| statement.split_once(" RENAME TO "))
        .map(|(name, _)| name)
        .peekable();
    let has_old_names = renamed.peek().is_some();
    for name in renamed {
        if !exists(name)? {
            return Ok(false);
        }
    }
    Ok(has_old_names)
}
