//! `esker export`: writes the stored events, or some of them, as JSON lines.
//!
//! It reads page by page, so its memory stays constant and it holds no snapshot of the store for long.

use std::{io, path::PathBuf};

use esker_relay::internal::without_records;
use serde_json::json;

use crate::{
    administration,
    context::Context,
    event_lines::{self, Limits},
    exit::{Exit, Usage},
    lines, progress,
    store::{self, Access, Purpose},
    table,
};

/// Arguments of `export`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Writes one event per line as canonical JSON, newest first. A file named .json gets one array. Add .gz, .zst, .xz or \
.bz2 to compress it. The file gets its name only when it is complete, so an older one stays if the export fails or is stopped. With --json, \
a report is printed to standard error. Only your user can read the file. An event that strangers may not read has the extra member \
`limited`, which `esker import` obeys and other relays ignore. To copy the whole store, including members, rooms and queues, use `esker backup`.

From a damaged store, it saves all events that can be read, and exits with 3.

On standard output, Ctrl-C stops after a complete line. To resume, write a second file with a filter whose `until` is the \
`created_at` of the last line. Some events from that second will be in both files; an import stores them only once.

Examples:
  esker export                      all events, to standard output
  esker export events.jsonl.zst     compressed
  esker export --filter '{\"kinds\":[0,3]}' people.jsonl
  esker export --filter '{\"until\":1700000000}' rest.jsonl
  esker export | esker import --store sqlite:copy.db -")]
pub(crate) struct Export {
    /// The file to write; `-` is standard output
    #[arg(value_name = "FILE", default_value = "-")]
    file: PathBuf,
    /// Replace an existing file
    #[arg(long)]
    overwrite: bool,
    /// Export only events that match this filter; may be repeated
    #[arg(long, value_name = "JSON")]
    filter: Vec<String>,
}

/// Returns `true` for the beginning of a filter or a list of them, but not for a name such as `{date}.jsonl`.
fn looks_like_filter(name: &str) -> bool {
    let name = name.trim();
    let inner = name.trim_start_matches('[').trim_start().strip_prefix('{');
    inner.is_some_and(|inner| inner.contains('"') || name.ends_with(['}', ']']))
}

pub(crate) async fn run(context: Context, args: Export) -> anyhow::Result<Exit> {
    if looks_like_filter(&args.file.to_string_lossy()) {
        return Err(Usage(
            "the file's name looks like a filter; put --filter before a filter, or ./ before such a name"
                .into(),
        )
        .into());
    }
    let filters = context.filters_or_all(&args.filter)?;

    if !args.overwrite && lines::is_existing_file(&args.file) {
        let file = args.file.display();
        return Err(Usage(format!(
            "{file} already exists; choose another file, or replace it with --overwrite"
        ))
        .into());
    }
    if lines::is_database(&args.file)? {
        let file = args.file.display();
        return Err(Usage(format!(
            "{file} is a database or part of one, and an export would destroy it; choose another file"
        ))
        .into());
    }
    lines::format_of_name(&args.file)
        .map_err(|error| Usage(format!("cannot write {}: {error}", args.file.display())))?;

    let store = store::open(&context.config, Purpose::Events, Access::Read).await?;

    let readership = administration::readership(&context.config, store.events()).await;
    let filters = if readership.hides_events() {
        filters.into_iter().map(without_records).collect()
    } else {
        filters
    };

    let total = if args.filter.is_empty() {
        store.events().stats().await.ok().map(|stats| stats.events)
    } else {
        None
    };
    // A progress bar would garble the events on a terminal.
    let silent = context.json || (lines::is_pipe(&args.file) && io::IsTerminal::is_terminal(&io::stdout()));
    let bar = progress::count(total, silent);

    let written = event_lines::write(
        &context,
        store.events().as_ref(),
        filters,
        &args.file,
        Limits::Written(&readership),
        |count| {
            bar.set_position(count);
        },
    )
    .await;
    bar.finish_and_clear();
    let (events, exit) = written?;
    store.close().await;

    if context.json {
        eprintln!(
            "{}",
            json!({ "exported": events, "interrupted": exit == Exit::Interrupted })
        );
    } else if !lines::is_pipe(&args.file) && exit != Exit::Interrupted {
        eprintln!(
            "exported {} events to {}",
            table::number(events),
            args.file.display()
        );
    }
    Ok(exit)
}
