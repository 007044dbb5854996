//! `esker migrate`: creates or upgrades a store's tables, or prints the SQL that does (DB-29).
//!
//! The tables belong to two *components*, each with its own version, which is 0 if its tables are missing. `coord` has
//! the queues, streams, locks and schedules. `events` has the Nostr events of a relay. Only the program `esker` can
//! migrate those, and only there is `context.relay` set.

use std::time::Duration;

use esker_coord::Location;
use esker_db_api::versions::Versions;
use esker_db_sqlite::rusqlite::Connection;
use serde_json::{Map, json};

use crate::{
    context::Context,
    exit::{Exit, Usage},
    output,
    store::{self, Access},
};

/// Arguments of `migrate`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Programs migrate a store when they open it, unless its URL has `migrate=false`. Then run this at each deploy, as a \
role that may change tables. It covers queues, streams, locks and schedules, and the events if the store has any.

Examples:
  esker migrate --store 'sqlite:app.db?adopt=true'
  esker migrate --store postgres://owner@db/app --grant app
  esker migrate --store postgres://owner@db/app --sql > upgrade.sql
  esker migrate --store postgres://db/app --sql --fresh > install.sql")]
pub struct Migrate {
    /// Print the SQL that the store lacks, and change nothing
    #[arg(long, conflicts_with = "events")]
    sql: bool,
    /// Print the SQL for an empty database, without connecting
    #[arg(long, requires = "sql")]
    fresh: bool,
    /// Let this role use the tables, on PostgreSQL; may be repeated
    #[arg(long, value_name = "ROLE", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    grant: Vec<String>,
    /// Also create the tables of a relay's events
    #[arg(long)]
    events: bool,
}

/// Runs the command.
pub(crate) async fn run(mut context: Context, args: Migrate) -> anyhow::Result<Exit> {
    // `migrate=false` in the URL is meant for the app's processes, and not for this command.
    match &mut context.location {
        Location::Postgres(text) => *text = text.replace("migrate=false", "migrate=true"),
        Location::Sqlite { options, .. } if args.grant.is_empty() => {
            *options = options.replace("migrate=false", "migrate=true");
        }
        Location::Sqlite { .. } => return Err(Usage("SQLite has no roles; leave out --grant".into()).into()),
        Location::Memory => {
            return Err(Usage("a store in memory has no tables; name one with --store".into()).into());
        }
    }

    let location = &context.location;
    let before = if args.fresh {
        Versions::default()
    } else {
        versions(&context).await?
    };
    if args.sql {
        print_script(&context, &before, &args).await?;
        return Ok(Exit::Done);
    }

    // The roles are checked first, so that a mistyped one changes nothing.
    #[cfg(feature = "postgres")]
    if let Location::Postgres(url) = location
        && let Some(role) = esker_db_postgres::Migrator::open(url)
            .await?
            .unknown_role(&args.grant)
            .await?
    {
        return Err(Usage(format!(
            "there is no role `{}`; nothing was changed",
            output::printable(&role)
        ))
        .into());
    }

    // Opening a store migrates it.
    let has_events = args.events || before.of("events") > 0;
    match &context.relay {
        Some(relay) if has_events => relay.migrate(location.clone()).await?,
        None if args.events => {
            anyhow::bail!(Usage("only the program `esker` has the tables of events".into()))
        }
        _ => store::open(&context, Access::Announce, None).await?.close().await,
    }

    // Build the indexes that the upgrade has left for later, and grant the tables to the roles.
    #[cfg(feature = "postgres")]
    if let Location::Postgres(url) = location {
        esker_db_postgres::Migrator::open(url)
            .await?
            .finish(&[esker_coord::postgres::SCHEMA], &args.grant)
            .await?;
    }

    report(&before, &versions(&context).await?, &context)?;
    Ok(Exit::Done)
}

/// Prints the SQL that brings tables of these versions up to date, and grants them to the roles.
async fn print_script(context: &Context, found: &Versions, args: &Migrate) -> anyhow::Result<()> {
    let script = script(context, found, args).await?;
    let has_events = found.of("events") > 0;
    if has_events {
        eprintln!(
            "this leaves out the tables of events; the program `esker` upgrades them with `migrate`, \
             without --sql"
        );
    }

    if context.json {
        output::line(json!({ "sql": script }))?;
    } else if script.is_empty() {
        let which = if has_events { " of coordination" } else { "" };
        output::line(format_args!("-- Esker's tables{which} are up to date."))?;
    } else {
        let preparation = match context.location {
            Location::Sqlite { .. } => ", after `PRAGMA journal_mode = WAL`",
            _ => "",
        };
        output::line(format_args!(
            "-- Creates or upgrades Esker's tables. Run it in one transaction{preparation}.\n{script}"
        ))?;
    }
    Ok(())
}

/// The versions of the store's tables. Reading them changes nothing.
pub async fn versions(context: &Context) -> anyhow::Result<Versions> {
    match &context.location {
        Location::Sqlite { path, options } if path.exists() => {
            let database = store::open_whole(path, options, context.sqlite.clone())?;
            Ok(store::read_and_close(database, esker_db_sqlite::read_versions).await?)
        }
        #[cfg(feature = "postgres")]
        Location::Postgres(url) => {
            let cannot_open = |error| anyhow::Error::new(error).context(store::cannot_open_postgres(url));
            let migrator = esker_db_postgres::Migrator::open(url).await;
            migrator
                .map_err(cannot_open)?
                .versions()
                .await
                .map_err(cannot_open)
        }
        _ => Ok(Versions::default()),
    }
}

#[cfg_attr(
    not(feature = "postgres"),
    expect(unused_variables, reason = "SQLite reads the versions from its file")
)]
/// Returns the SQL that upgrades `coord` from the `found` versions, and on PostgreSQL grants its tables to the roles.
async fn script(context: &Context, found: &Versions, args: &Migrate) -> anyhow::Result<String> {
    match &context.location {
        #[cfg(feature = "postgres")]
        Location::Postgres(url) => {
            let migrator = esker_db_postgres::Migrator::open(url).await?;
            let mut statements = vec![migrator.script(found, &[esker_coord::postgres::SCHEMA])?];
            statements.extend(args.grant.iter().flat_map(|role| migrator.grants(role)));
            Ok(statements.join("\n"))
        }
        Location::Sqlite { path, options } => {
            let script = |file: &Connection| esker_db_sqlite::script(file, &[esker_coord::sqlite::SCHEMA]);
            if args.fresh || !path.exists() {
                return Ok(script(&Connection::open_in_memory()?)?);
            }
            let database = store::open_whole(path, options, context.sqlite.clone())?;
            let script = database.read(Duration::MAX, move |snapshot| script(snapshot.connection()));
            let script = script.await;
            database.close().await;
            Ok(script?)
        }
        _ => anyhow::bail!("this build has no PostgreSQL support"),
    }
}

/// Prints the old and the new version of each component that has tables.
fn report(before: &Versions, after: &Versions, context: &Context) -> anyhow::Result<()> {
    let json = context.json;
    let mut all = Map::new();
    for (component, name) in [
        ("coord", "queues, streams, locks and schedules"),
        ("events", "events"),
    ] {
        let from = before.of(component);
        let to = after.of(component);
        match (from, to) {
            (_, 0) => {}
            _ if component == "events" && context.relay.is_none() => {
                eprintln!("the tables of events were left alone; the program `esker` upgrades them");
            }
            _ if json => drop(all.insert(component.to_owned(), json!({ "from": from, "to": to }))),
            (0, _) => output::line(format_args!("{name}: created at version {to}"))?,
            _ if from == to => output::line(format_args!("{name}: up to date at version {to}"))?,
            _ => output::line(format_args!("{name}: upgraded from version {from} to {to}"))?,
        }
    }

    if json {
        output::line(json!(all))?;
    }
    Ok(())
}
