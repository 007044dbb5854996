//! The parts of `esker migrate` besides opening a store: reading its versions, printing the SQL of its migrations, and
//! granting rights (DB-29).

use std::sync::Arc;

use esker_db_api::versions::Versions;
use tokio_postgres::types::Type;

use crate::{
    Error, Options, Schema,
    connections::Connections,
    conninfo::process_environment,
    indexes,
    schema::{self, CREATE_VERSIONS_TABLE, SHARED_SCRIPTS},
    target::Target,
};

/// A row for each right that the role `$2` lacks on a table of the schema `$1`.
/// `MAINTAIN`, the right to vacuum, exists from Postgres 17 on.
const MISSING_RIGHTS: &str = "SELECT FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace, \
    unnest(ARRAY['SELECT', 'INSERT', 'UPDATE', 'DELETE', \
        CASE WHEN current_setting('server_version_num')::int >= 170000 THEN 'MAINTAIN' END]) AS privilege \
    WHERE n.nspname = $1 AND c.relkind = 'r' AND NOT has_table_privilege($2, c.oid, privilege)";

/// A store whose tables may be missing or old. It connects only when a call needs that.
pub struct Migrator {
    target: Target,
    options: Options,
}

impl Migrator {
    /// Parses a connection URL, without connecting.
    pub fn new(url: &str) -> Result<Self, Error> {
        let mut options = Options::default();
        let target = Target::parse(url, &mut options, &process_environment)?;
        options.check()?;
        Ok(Self { target, options })
    }

    /// Like `new`, but honours the URL's option `prefer_schema`: if the schema that it names holds a store, the
    /// migrator works on that store. Only that option makes it connect.
    pub async fn open(url: &str) -> Result<Self, Error> {
        let mut migrator = Self::new(url)?;
        schema::use_preferred(&migrator.target, &mut migrator.options).await?;
        Ok(migrator)
    }

    /// The host and port of each server, from the URL or the `PG*` variables.
    pub fn server_names(&self) -> String {
        self.target.server_names()
    }

    /// Returns `true` if the store has a component's tables from before versions were recorded.
    pub async fn has_unrecorded(&self, schema: &Schema) -> Result<bool, Error> {
        let Some(query) = schema.unrecorded else {
            return Ok(false);
        };
        let rows = self
            .connect()
            .await
            .read(query, &[(&self.options.schema, Type::TEXT)])
            .await?;
        Ok(rows.first().is_some_and(|row| row.get(0)))
    }

    /// Reads the versions of the tables.
    pub async fn versions(&self) -> Result<Versions, Error> {
        schema::read_versions(&self.connect().await).await
    }

    /// Returns the SQL that brings a store from the versions `found` up to date with `schemas`. It is empty if the
    /// store is up to date already.
    pub fn script(&self, found: &Versions, schemas: &[Schema]) -> Result<String, Error> {
        let mut statements = Vec::new();
        for schema::OutdatedComponent { component, from } in
            schema::outdated(&self.options.schema, found, schemas)?
        {
            statements.extend(component.refuse_live_workers(from));
            statements.extend(component.scripts(from).into_iter().map(str::to_owned));
            statements.push(component.create_indexes());
            statements.push(component.record_version());
        }
        if statements.is_empty() {
            return Ok(String::new());
        }

        // Creating a schema needs a right that using one does not, even with `IF NOT EXISTS`.
        let create = unless_exists("to_regnamespace('{schema}')", "CREATE SCHEMA {schema}");
        // Each script that all components share runs only if the function that it creates is missing.
        let shared = SHARED_SCRIPTS
            .map(|(function, script)| unless_exists(&format!("to_regproc('{{schema}}.{function}')"), script));
        let preamble = [create, format!("{CREATE_VERSIONS_TABLE};")]
            .into_iter()
            .chain(shared);
        Ok(self.fill_template(&preamble.chain(statements).collect::<Vec<_>>().join("\n")))
    }

    /// The statements that let a role use and vacuum the store, but not change its tables (DB-36).
    pub fn grants(&self, role: &str) -> Vec<String> {
        let rights = [
            "USAGE ON SCHEMA {schema}",
            "SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA {schema}",
            "USAGE, SELECT, UPDATE ON ALL SEQUENCES IN SCHEMA {schema}",
            "EXECUTE ON ALL FUNCTIONS IN SCHEMA {schema}",
        ];
        let role = role.replace('"', "\"\"");
        let grant = |right| format!("GRANT {} TO \"{role}\";", self.fill_template(right));

        let mut statements = Vec::from(rights.map(grant));
        statements.push(from_version_17(&grant(
            "MAINTAIN ON ALL TABLES IN SCHEMA {schema}",
        )));
        statements
    }

    /// The alphabetically first of these roles that does not exist. `public` stands for all roles, and is always valid.
    pub async fn unknown_role(&self, roles: &[String]) -> Result<Option<String>, Error> {
        let sql =
            "SELECT min(r) FROM unnest($1) r WHERE r <> 'public' AND r NOT IN (SELECT rolname FROM pg_roles)";
        let rows = self
            .connect()
            .await
            .read(sql, &[(&roles, tokio_postgres::types::Type::TEXT_ARRAY)])
            .await?;
        Ok(rows.first().and_then(|row| row.get(0)))
    }

    /// Builds the indexes that an upgrade has left for later, and runs the [`grants`](Self::grants) of some roles.
    pub async fn finish(&self, schemas: &[Schema], roles: &[String]) -> Result<(), Error> {
        let connections = self.connect().await;
        let deferred: Vec<_> = schemas
            .iter()
            .flat_map(|schema| schema.indexes)
            .copied()
            .collect();
        indexes::build_all(&connections, &deferred).await?;

        for role in roles {
            let grants = self.grants(role).concat();
            connections.connection().await?.batch_execute(&grants).await?;

            // If the connected role may not grant a right, `GRANT` only warns and does not fail. So check the result.
            let parameters = [(&self.options.schema as _, Type::TEXT), (role as _, Type::NAME)];
            if !connections.read(MISSING_RIGHTS, &parameters).await?.is_empty() {
                return Err(Error::NotGranted(role.clone()));
            }
        }
        Ok(())
    }

    async fn connect(&self) -> Connections {
        Connections::open(&self.target, &self.options, Arc::default()).await
    }

    fn fill_template(&self, template: &str) -> String {
        template.replace("{schema}", &format!("\"{}\"", self.options.schema))
    }
}

/// Wraps a statement so that servers before Postgres 17 skip it. The check is in the SQL, so that a script can be
/// printed without asking a server.
fn from_version_17(statement: &str) -> String {
    // The block is quoted with `$tag$`. A role's name could contain the tag and end the block, so find an unused tag.
    let mut tag = "grant".to_owned();
    while statement.contains(&tag) {
        tag.push('_');
    }
    format!(
        "DO ${tag}$ BEGIN IF current_setting('server_version_num')::int >= 170000 THEN\n    {statement}\n\
         END IF; END ${tag}$;"
    )
}

/// A statement that runs `script` if the lookup `found` is null.
fn unless_exists(found: &str, script: &str) -> String {
    format!(
        "DO $esker$ BEGIN IF {found} IS NULL THEN EXECUTE $script$\n{script}\n$script$; END IF; END $esker$;"
    )
}
