//! Builds and runs every contender, and prints medians and ratios.

mod plan;
mod run;
mod table;

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::Write as _,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context as _, Result, ensure};
use clap::Parser as _;
use serde_json::json;

use plan::{FILL, TABLES, Table};

/// Compare Esker with other coordination stores, job libraries and Nostr event stores
#[derive(Debug, clap::Parser)]
struct Args {
    /// Measure on Postgres, too: the URL of a server whose user may create databases
    #[arg(long, value_name = "postgres://…")]
    postgres: Option<String>,
    /// Measure only tables whose title begins with this, such as "Job libraries on Postgres"; may be repeated
    #[arg(long, value_name = "TITLE")]
    table: Vec<String>,
    /// Number of rounds, each with every measurement of every contender
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Seconds for a rate
    #[arg(long, default_value_t = 2.0)]
    seconds: f64,
    /// Number of events in an event store before the first round
    #[arg(long, default_value_t = 100_000)]
    events: usize,
    /// Run only measurements whose name begins with this; may be repeated
    #[arg(long, value_name = "NAME")]
    only: Vec<String>,
    /// Folder for the stores, on the disk to measure [default: the temporary folder]
    #[arg(long)]
    folder: Option<PathBuf>,
    /// Write each single value to this file, as JSON lines
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
}

/// The values of all rounds, by table, figure and column.
type Values = BTreeMap<(usize, String, usize), Vec<f64>>;

fn main() -> Result<()> {
    let args = Args::parse();
    let root = Path::new(env!("CARGO_MANIFEST_DIR"))
        .parent()
        .expect("it is in the workspace");
    build(root, &args)?;
    let mut out = args.out.as_ref().map(File::create).transpose()?;
    let (mut values, mut units) = (Values::new(), BTreeMap::new());
    let event_stores = run::new_folder(&args)?;
    for round in 0..args.rounds {
        for (table, plan) in TABLES
            .iter()
            .enumerate()
            .filter(|(_, plan)| args.wants_table(plan))
        {
            for measure in plan.measures.iter().filter(|measure| args.wants(measure)) {
                for turn in 0..plan.columns.len() {
                    // Each round begins with another contender.
                    let number = (turn + round) % plan.columns.len();
                    let column = &plan.columns[number];
                    if !column.measures(measure) || (*measure == FILL && round > 0) {
                        continue;
                    }
                    eprintln!(
                        "round {} of {}: {measure}, {}",
                        round + 1,
                        args.rounds,
                        column.title
                    );
                    let server = args.postgres.as_deref().filter(|_| plan.postgres);
                    let measured = if plan.measures.contains(&FILL) {
                        // A wrong result ends the comparison, and later rounds depend on this one.
                        Ok(run::on_event_store(
                            root,
                            column,
                            measure,
                            &args,
                            event_stores.path(),
                            round,
                        )?)
                    } else {
                        run::once(root, column, measure, &args, server)
                    };
                    let figures = match measured {
                        Ok(figures) => figures,
                        Err(error) => {
                            eprintln!("  skipped: {error:#}");
                            continue;
                        }
                    };
                    for figure in figures {
                        if let Some(out) = &mut out {
                            let line = json!({
                                "round": round + 1, "table": plan.title, "contender": column.title,
                                "figure": figure.name, "unit": figure.unit, "value": figure.value, "load": load(),
                            });
                            writeln!(out, "{line}")?;
                        }
                        units.insert(figure.name.clone(), figure.unit);
                        values
                            .entry((table, figure.name, number))
                            .or_default()
                            .push(figure.value);
                    }
                }
            }
        }
    }
    if let Some(server) = &args.postgres {
        run::drop_database(server)?;
    }
    println!("{} rounds; load average at the end {}", args.rounds, load());
    table::print(&values, &units);
    Ok(())
}

impl Args {
    fn wants(&self, measure: &str) -> bool {
        begins_with_any(measure, &self.only) || (measure == FILL && self.wants("client"))
    }

    fn wants_table(&self, table: &Table) -> bool {
        begins_with_any(table.title, &self.table) && (self.postgres.is_some() || !table.postgres)
    }
}

/// Returns `true` if the text begins with one of these, or if there are none.
fn begins_with_any(text: &str, beginnings: &[String]) -> bool {
    beginnings.is_empty()
        || beginnings
            .iter()
            .any(|beginning| text.starts_with(beginning.as_str()))
}

/// Builds the workspaces of the chosen tables, each in its own target folder.
fn build(root: &Path, args: &Args) -> Result<()> {
    let tables = TABLES.iter().filter(|table| args.wants_table(table));
    let columns: Vec<_> = tables.flat_map(|table| table.columns).collect();
    for (manifest, target) in [
        ("Cargo.toml", "target"),
        ("peers/Cargo.toml", "target/peers"),
        ("jobs/Cargo.toml", "target/jobs"),
        ("events/Cargo.toml", "target/events"),
    ] {
        if !columns
            .iter()
            .any(|column| column.folder.strip_suffix("/release") == Some(target))
        {
            continue;
        }
        // Runs in the repository, whose `.cargo/config.toml` sets the same options of SQLite for all.
        let status = Command::new("cargo")
            .current_dir(root)
            .args([
                "build",
                "--workspace",
                "--release",
                "--locked",
                "--quiet",
                "--manifest-path",
            ])
            .arg(root.join(manifest))
            .arg("--target-dir")
            .arg(root.join(target))
            .status()
            .context("cannot start cargo")?;
        ensure!(status.success(), "{manifest} does not build");
    }
    Ok(())
}

/// The load averages of the machine, on Linux.
fn load() -> String {
    let load = fs::read_to_string("/proc/loadavg").unwrap_or_default();
    load.split(' ').take(3).collect::<Vec<_>>().join(" ")
}
