//! Creates and upgrades the tables of a file.
//!
//! Each component has its own [`Schema`], and its version in `esker_schema`. [`migrate`] compares those versions with
//! this build's, runs the scripts of each [`OutdatedComponent`], and commits. A read-only handle uses [`check`] instead.
//!
//! # Invariants
//!
//! - All components are brought up to date in one transaction, so a failed upgrade changes nothing.
//! - A file that is up to date is only read.
//! - An upgrade is refused while another program is known to have the file open, or a registered worker is alive.

mod export;

use std::path::Path;

use esker_db_api::{
    WorkerRegistry,
    versions::{self, VersionStatus, Versions},
};
use rusqlite::{Connection, Transaction, TransactionBehavior};

pub use self::export::{in_memory, script};
use crate::{Error, checkpoint, epoch, integrity, pairing::stamp, system::lock_holders, views};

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

    /// The views and triggers that the file must have after an upgrade.
    fn views_and_triggers(&self, conn: &Connection) -> rusqlite::Result<String> {
        let mut exists = conn.prepare("SELECT 1 FROM sqlite_schema WHERE type = 'trigger' AND name = ?1")?;
        for name in views::trigger_names(self.optional_triggers) {
            if exists.exists([name])? {
                return Ok([self.views, self.optional_triggers].concat());
            }
        }
        Ok(self.views.to_owned())
    }
}

/// A component whose tables are missing or old.
#[derive(Clone, Copy)]
struct OutdatedComponent<'s> {
    schema: &'s Schema,
    /// The version in the file, or 0 if the tables are missing.
    from: i64,
}

struct Script {
    /// The version from which this script upgrades, for its error message.
    from: i64,
    sql: String,
}

impl OutdatedComponent<'_> {
    fn is_missing(self) -> bool {
        self.from == 0
    }

    /// The scripts that create or upgrade the tables, and then record the version.
    fn scripts(self, conn: &Connection) -> rusqlite::Result<Vec<Script>> {
        let Self { schema, from } = self;
        let script = |sql| Script { from, sql };
        let row = versions::row(schema.component, schema.version());
        let record_version = format!("INSERT OR REPLACE INTO esker_schema VALUES {row};");
        let tables = versions::scripts(schema.tables, schema.upgrades, from);
        let tables = (from..).zip(tables).map(|(from, sql)| Script {
            from,
            sql: sql.to_owned(),
        });
        if self.is_missing() {
            let rest = [script(schema.views.to_owned()), script(record_version)];
            return Ok(tables.chain(rest).collect());
        }

        // `ALTER TABLE` checks every view and trigger, and the old ones may use a column that the upgrade drops. So
        // while the tables change, the triggers are gone, and each view is a stub that reads no table.
        let definitions = schema.views_and_triggers(conn)?;
        let drop_all = views::drop_all(&definitions);
        let stubs = views::create_stubs(&definitions);
        let before = script([&*drop_all, &stubs].concat());
        let after = script([drop_all, definitions, record_version].join("\n"));
        Ok([before].into_iter().chain(tables).chain([after]).collect())
    }

    /// The query for the live workers, if the present tables have a registry.
    fn live_workers(self) -> Option<&'static str> {
        let registry = self
            .schema
            .workers
            .filter(|registry| self.from >= registry.since)?;
        Some(registry.live)
    }
}

/// A file that Esker may use.
#[derive(PartialEq, Eq)]
pub(crate) enum FileKind {
    Store,
    /// It is empty, or is to be adopted.
    NewStore,
}

/// Fails for another program's file, unless `adopt` is set.
pub(crate) fn identify(conn: &Connection, path: &Path, adopt: bool) -> Result<FileKind, Error> {
    // The tables are read before the application id. If another process creates the store between the two queries, the
    // second one finds Esker's id, so the file is not mistaken for a foreign one.
    let (is_empty, has_versions): (bool, bool) = conn.query_row(
        "SELECT count(*) = 0, count(*) FILTER (WHERE name = 'esker_schema') > 0 FROM sqlite_schema",
        [],
        |row| Ok((row.get(0)?, row.get(1)?)),
    )?;
    let found: i32 = conn.query_row("PRAGMA application_id", [], |row| row.get(0))?;
    if has_versions || found == APPLICATION_ID {
        return Ok(FileKind::Store);
    }
    if adopt || (is_empty && found == 0) {
        return Ok(FileKind::NewStore);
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
        Some(OutdatedComponent { schema, from: 0 }) => Err(Error::NoTables(schema.component)),
        Some(OutdatedComponent { schema, from }) => Err(Error::OldTables {
            component: schema.component,
            found: *from,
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
    if identify(conn, path, adopt)? == FileKind::Store && outdated(conn, schemas)?.is_empty() {
        return Ok(());
    }

    let tx = conn.transaction_with_behavior(TransactionBehavior::Immediate)?;
    // Checked again: another process may have done it before this one got the lock.
    let is_new = identify(&tx, path, adopt)? == FileKind::NewStore;
    if is_new {
        // An adopted file keeps the id of its program.
        if !adopt {
            tx.pragma_update(None, "application_id", APPLICATION_ID)?;
        }
        tx.execute_batch(VERSION_TABLE)?;
    }

    let outdated = outdated(&tx, schemas)?;
    let is_upgrade = outdated.iter().any(|component| !component.is_missing());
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

    for component in outdated {
        upgrade(&tx, component)?;
    }
    tx.pragma_update(None, "writable_schema", false)?;

    // A store needs an epoch. A backup has only its original's, marked as retired, and gets its own when it is
    // recognised as restored (`history.rs`).
    if !epoch::is_retired(&tx)? {
        epoch::choose(&tx)?;
    }
    // This may be the first commit to a log, which must have a stamp (`pairing.rs`).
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
fn ensure_unused(conn: &Connection, path: &Path, outdated: &[OutdatedComponent<'_>]) -> Result<(), Error> {
    let others = lock_holders::other_programs(path);

    let mut workers = Vec::new();
    // The registry in a backup lists the workers of its original.
    if !epoch::is_retired(conn)? {
        for query in outdated.iter().filter_map(|component| component.live_workers()) {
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

/// Fails if a component's tables are newer than this build.
fn outdated<'s>(conn: &Connection, schemas: &'s [Schema]) -> Result<Vec<OutdatedComponent<'s>>, Error> {
    let versions = read_versions(conn)?;
    let mut outdated = Vec::new();
    for schema in schemas {
        match versions.status(schema.component, schema.upgrades) {
            VersionStatus::Outdated(from) => outdated.push(OutdatedComponent { schema, from }),
            VersionStatus::TooNew(found) => {
                return Err(Error::NewerSchema {
                    component: schema.component.to_owned(),
                    found,
                    known: schema.version(),
                });
            }
            VersionStatus::Current => {}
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

/// Creates or upgrades the tables of one component. Fails for tables that exist without a recorded version.
fn upgrade(tx: &Transaction<'_>, outdated: OutdatedComponent<'_>) -> Result<(), Error> {
    let OutdatedComponent { schema, from } = outdated;
    let component = schema.component;
    if outdated.is_missing() && has_tables(tx, schema)? {
        return Err(Error::NoVersion(component));
    }

    for script in outdated.scripts(tx)? {
        tx.execute_batch(&script.sql)
            .map_err(|error| match Error::from(error) {
                Error::Sqlite(cause) => Error::Migration {
                    component,
                    version: script.from,
                    cause,
                },
                other => other,
            })?;
    }

    if let Some(report) = schema.upgrade_report.filter(|_| !outdated.is_missing()) {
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
    let mut count = tx.prepare("SELECT count(*) FROM sqlite_schema WHERE type = 'table' AND name = ?1")?;
    let mut exists = |name: &str| count.query_row([name], |row| row.get::<_, bool>(0));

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
