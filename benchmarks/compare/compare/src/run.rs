//! One measurement of one contender, in a new process.

use std::{
    io::Read as _,
    path::Path,
    process::{Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use tempfile::TempDir;
use tokio_postgres::{Config, NoTls};

use crate::{Args, plan::Column};

/// A figure that a contender printed.
pub(crate) struct Figure {
    pub(crate) name: String,
    pub(crate) unit: String,
    pub(crate) value: f64,
}

/// The time limit for a measurement, with the time to fill the store.
const TIMEOUT: Duration = Duration::from_secs(180);
/// The database of a measurement on Postgres.
const DATABASE: &str = "bench_compare";

/// Runs a measurement, on Postgres if there is a URL of a server, and on SQLite otherwise.
pub(crate) fn once(
    root: &Path,
    column: &Column,
    measure: &str,
    args: &Args,
    server: Option<&str>,
) -> Result<Vec<Figure>> {
    // Deleted after the measurement.
    let folder = new_folder(args)?;
    let store = match server {
        Some(server) => new_database(server)?,
        None => folder.path().join("store.db").display().to_string(),
    };
    let mut command = Command::new(root.join(column.folder).join(column.program));
    command
        .args([
            "--measure",
            measure,
            "--variant",
            column.variant,
            "--store",
            &store,
        ])
        .args(["--seconds", &args.seconds.to_string()]);
    figures_of(command, column)
}

/// Runs a measurement on the contender's event store in `folder`, which outlasts the round.
pub(crate) fn on_event_store(
    root: &Path,
    column: &Column,
    measure: &str,
    args: &Args,
    folder: &Path,
    round: usize,
) -> Result<Vec<Figure>> {
    let mut command = Command::new(root.join(column.folder).join(column.program));
    command
        .args(["--measure", measure, "--store"])
        .arg(folder.join(column.program))
        .args([
            "--events",
            &args.events.to_string(),
            "--round",
            &round.to_string(),
        ]);
    figures_of(command, column)
}

/// Creates a folder on the measured disk. Dropping it deletes the folder.
pub(crate) fn new_folder(args: &Args) -> Result<TempDir> {
    Ok(match &args.folder {
        Some(folder) => tempfile::tempdir_in(folder)?,
        None => tempfile::tempdir()?,
    })
}

fn figures_of(mut command: Command, column: &Column) -> Result<Vec<Figure>> {
    let mut process = command
        .stdout(Stdio::piped())
        .spawn()
        .with_context(|| format!("cannot start {}", column.program))?;
    let began = Instant::now();
    let status = loop {
        if let Some(status) = process.try_wait()? {
            break status;
        }
        if began.elapsed() > TIMEOUT {
            process.kill()?;
            break process.wait()?;
        }
        thread::sleep(Duration::from_millis(10));
    };
    let mut output = String::new();
    process
        .stdout
        .take()
        .expect("it is piped")
        .read_to_string(&mut output)?;
    ensure!(status.success(), "the contender ended with {status}");
    output.lines().map(figure).collect()
}

fn figure(line: &str) -> Result<Figure> {
    let figure: Value = serde_json::from_str(line)?;
    let text = |key: &str| {
        figure[key]
            .as_str()
            .map(str::to_owned)
            .context("a text is missing")
    };
    Ok(Figure {
        name: text("figure")?,
        unit: text("unit")?,
        value: figure["value"].as_f64().context("a value is missing")?,
    })
}

/// Creates the database, in place of an older one, and returns its URL.
fn new_database(server: &str) -> Result<String> {
    statements(
        server,
        &[
            &format!("DROP DATABASE IF EXISTS {DATABASE} WITH (FORCE)"),
            &format!("CREATE DATABASE {DATABASE}"),
            // Otherwise this measurement would pay for writes of earlier ones.
            "CHECKPOINT",
        ],
    )
    .context("cannot create a database")?;
    let (rest, parameters) = server.split_once('?').unwrap_or((server, ""));
    let authority = rest.find("://").map_or(0, |at| at + 3);
    let end = rest[authority..]
        .find('/')
        .map_or(rest.len(), |at| authority + at);
    let separator = if parameters.is_empty() { "" } else { "?" };
    Ok(format!("{}/{DATABASE}{separator}{parameters}", &rest[..end]))
}

/// Deletes the database.
pub(crate) fn drop_database(server: &str) -> Result<()> {
    statements(
        server,
        &[&format!("DROP DATABASE IF EXISTS {DATABASE} WITH (FORCE)")],
    )
}

fn statements(server: &str, statements: &[&str]) -> Result<()> {
    let config: Config = server.parse().context("the URL of the server is invalid")?;
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?
        .block_on(async {
            let (client, connection) = config.connect(NoTls).await?;
            tokio::spawn(connection);
            for statement in statements {
                client.batch_execute(statement).await?;
            }
            Ok(())
        })
}
