//! The tables of each component, and their versions.
//!
//! Each component has its own [`Schema`], and its version in the table `schema`. `migration.rs`
//! brings the tables up to date, and `restore.rs` notices that they come from a dump.

mod migration;
mod restore;

use esker_db_api::{
    WorkerRegistry,
    versions::{self, VersionStatus, Versions},
};
use tokio_postgres::{Row, types::Type};

pub(crate) use self::migration::migrate;
use crate::{DeferredIndex, Error, Options, connections::Connections, target::Target};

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
    /// The indexes that an upgrade does not wait for.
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

    pub(crate) fn record_version(&self) -> String {
        version_statement(self.component, self.version().into())
    }

    /// The statements that create the deferred indexes at once, which blocks writers.
    pub(crate) fn create_indexes(&self) -> String {
        let create = |DeferredIndex { name, on }: &DeferredIndex| {
            format!("CREATE INDEX IF NOT EXISTS {name} ON {{schema}}.{on};")
        };
        self.indexes.iter().map(create).collect::<Vec<_>>().join("\n")
    }
}

fn version_statement(component: &str, version: i64) -> String {
    let row = versions::row(component, version);
    format!(
        "INSERT INTO {{schema}}.schema VALUES {row} ON CONFLICT (component) DO UPDATE SET version = excluded.version;"
    )
}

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

/// A component whose tables are missing or old.
#[derive(Clone, Copy)]
pub(crate) struct OutdatedComponent<'s> {
    pub(crate) component: &'s Schema,
    /// The version in the database, or 0 if the tables are missing.
    pub(crate) from: i64,
}

/// Fails if a component's tables are newer than this build.
pub(crate) fn outdated<'s>(
    schema_name: &str,
    versions: &Versions,
    schemas: &'s [Schema],
) -> Result<Vec<OutdatedComponent<'s>>, Error> {
    let mut outdated_components = Vec::new();
    for schema in schemas {
        match versions.status(schema.component, schema.upgrades) {
            VersionStatus::Outdated(from) => outdated_components.push(OutdatedComponent {
                component: schema,
                from,
            }),
            VersionStatus::TooNew(found) => {
                return Err(Error::NewerSchema {
                    schema: schema_name.to_owned(),
                    component: schema.component,
                    found: i32::try_from(found).unwrap_or(i32::MAX),
                    known: schema.version(),
                });
            }
            VersionStatus::Current => {}
        }
    }
    Ok(outdated_components)
}

/// Whether the schema `$1` has the table of versions. The query checks both columns, because another program may have a
/// table of this name.
const HAS_VERSIONS: &str = "SELECT count(*) = 2 FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace \
    JOIN pg_attribute a ON a.attrelid = c.oid WHERE n.nspname = $1 AND c.relname = 'schema' AND c.relkind = 'r' \
    AND (a.attname, a.atttypid) IN (('component', 'text'::regtype), ('version', 'int'::regtype))";
pub(crate) const CREATE_VERSIONS_TABLE: &str =
    "CREATE TABLE IF NOT EXISTS {schema}.schema (component text PRIMARY KEY, version int NOT NULL)";
const ALL_VERSIONS: &str = "SELECT component, version::bigint FROM {schema}.schema";
/// The scripts that all components share, each after the name of a function that it creates. If that function exists,
/// the script has run.
pub(crate) const SHARED_SCRIPTS: [(&str, &str); 2] = [
    ("resumed", include_str!("fail_over.sql")),
    ("rewind", include_str!("history.sql")),
];
