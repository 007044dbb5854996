//! `esker import`: verifies the events in files of any common format, and stores them in batches. Memory stays constant.

mod counts;
mod privacy;
mod report;
mod waiting;

use std::path::PathBuf;

use anyhow::Context as _;
use esker_db_sqlite::other_processes;
use esker_events_import::{ImportError, ImportSource, import};

use self::{privacy::PrivacyGate, report::Report};
use crate::{
    administration,
    commands::room::replies,
    context::Context,
    exit::Exit,
    lines::Output,
    progress,
    store::{self, Access, Purpose},
};

/// Arguments of `import`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Recognises each file by its content: JSON lines, an array, pretty-printed events, relay messages, the backups of \
web apps, or the SQLite file of nostr-rs-relay. It may be UTF-16, compressed (gzip, zstd, xz, bzip2), or in a zip or \
tar archive. Invalid events are reported and skipped, and the exit code is then 3. Replaced, deleted and expired events are not stored. `removed` counts the events that \
left the store because a newer version or a deletion was stored after them, also within this import. Ctrl-C stops the import \
after it has stored what it has read. To continue, run it again: events that are stored already are skipped.

An event is left out if more people could read it here than where it comes from, and the exit code is then 3. That covers \
the limits that `esker export` writes, haven's private.jsonl and chat.jsonl, and private rooms. Such a deletion request \
still deletes and blocks its targets, and only its author can read it.

Examples:
  esker import backup.jsonl.zst
  strfry export | esker import -
  esker import nostr.db                       from nostr-rs-relay
  esker import --rejects rejects.jsonl a.jsonl b.jsonl.gz
  esker import --no-verify trusted.jsonl      twice as fast, for events that
                                              a relay has already checked")]
pub(crate) struct Import {
    /// Files with events; `-` is standard input
    #[arg(value_name = "FILE", required = true)]
    files: Vec<PathBuf>,
    /// Do not check signatures; ids are still checked
    #[arg(long)]
    no_verify: bool,
    /// Store private events, even if a relay on this store would serve them to more people
    #[arg(long)]
    include_private: bool,
    /// Write the source, line number and reason for each refused line to this file, as JSON Lines
    #[arg(long, value_name = "FILE")]
    rejects: Option<PathBuf>,
}

pub(crate) async fn run(context: Context, args: Import) -> anyhow::Result<Exit> {
    let sources = args.files.into_iter().map(ImportSource::examine);
    let sources = sources.collect::<Result<Vec<_>, _>>()?;
    let bar = progress::bytes(sources.iter().map(ImportSource::bytes).sum(), context.json);
    let create = |path: PathBuf| {
        Output::create(&path, false).with_context(|| format!("cannot write {}", path.display()))
    };
    let rejects = args.rejects.map(create).transpose()?;

    // Any process may serve a store that is not a file.
    let is_shared = store::file(&context.config).is_none_or(|file| other_processes(&file).is_some());
    // A missing store is announced, because the path may be mistyped.
    let store = store::open(&context.config, Purpose::Events, Access::Announce).await?;
    let readership = administration::readership(&context.config, store.events()).await;
    readership.record().await?;
    let gate = PrivacyGate::new(readership, args.include_private, is_shared);
    let mut report = Report::new(rejects, gate, bar.clone());
    let start = store.events().log().end().await?.offset();
    store.events().observe(report.removal_observer());
    store.begin_bulk_load();

    let stop = context.interrupt.token();
    let verify = !args.no_verify;
    let imported = import(store.events(), sources, verify, bar.clone(), stop, &mut report).await;

    // Errors are kept until the store is closed and the report is printed. `Ok(None)` means that a step was skipped or
    // interrupted. After an unreadable source, the events so far are stored, so the bulk load is still finished.
    let mut stored_deferred = Ok(());
    let mut finished = Ok(None);
    if matches!(imported, Ok(()) | Err(ImportError::Source(..))) {
        let is_complete = imported.is_ok() && !context.interrupt.is_set();
        let events = &**store.events();
        stored_deferred = async {
            report.gate.close(events, is_complete).await?;
            waiting::finish(events, &mut report, start).await
        }
        .await;
        report.show_finishing();
        // This also carries out the requests to vanish, whose removals the report counts.
        finished = context.unless_interrupted(store.end_bulk_load()).await;
    }
    let mut held_replies_note = Ok(None);
    if finished.as_ref().is_ok_and(Option::is_some) {
        held_replies_note = replies::settle(&**store.events()).await;
    }

    store.close().await;
    bar.finish_and_clear();

    let interrupted = context.interrupt.is_set();
    report.finish(context.json, interrupted)?;
    let has_private = report.warn_of_private();
    imported?;
    stored_deferred?;
    finished?;
    if let Some(note) = held_replies_note? {
        eprintln!("{note}");
    }
    Ok(if interrupted {
        Exit::Interrupted
    } else if report.has_invalid() || has_private {
        Exit::Partly
    } else {
        Exit::Done
    })
}
