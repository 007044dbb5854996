//! `esker backup`: a copy of the whole store, while others use it.

use std::path::PathBuf;

use crate::backup::{is_intact, uploads::add_media};
use esker_db_sqlite::ensure_log_present;
use serde_json::json;

use crate::{context::Context, exit::Exit, output, progress, store, table};

/// Arguments of `backup`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Copies everything in the file: events, queues, streams, locks, schedules and your own tables. Relays and \
other programs can keep reading and writing; the backup is a snapshot taken at the start. It is verified, \
and gets its final name only once it is complete. Only your user can read it. Uploaded files go into the folder FILE-media, \
unless they are in S3.

A backup is an ordinary store, and `esker restore` brings it back. It has the relay's secrets, so keep it private. With \
`backup.enabled`, the running relay makes backups by itself.

Examples:
  esker backup backup.db
  esker backup \"/backups/$(date +%F).db\" --store /var/lib/esker/esker.db
  esker count --store backup.db")]
pub(crate) struct BackupArgs {
    /// The file to write; it must not exist
    #[arg(value_name = "FILE")]
    file: PathBuf,
}

pub(crate) async fn run(context: Context, args: BackupArgs) -> anyhow::Result<Exit> {
    let database = store::open_whole(&context.config, store::configured(&context.config)?)?;
    // The backup would not show that it lacks the newest writes.
    ensure_log_present(&database)?;

    let bar = progress::bytes(Some(database.disk_bytes()), context.json);
    let copied = bar.clone();
    let interrupt = context.interrupt.clone();
    let done = database
        .back_up(&args.file, move |bytes| {
            copied.set_position(bytes);
            // Returning `false` cancels the backup, whose result is then `Ok(false)`.
            !interrupt.is_set()
        })
        .await;
    bar.finish_and_clear();
    database.close().await;

    if !done? {
        return Ok(Exit::Interrupted);
    }

    // The backup has every byte of the store, so damaged events are only a warning. The check itself fails for a
    // store without events, or of an older version.
    if is_intact(&args.file).await.is_ok_and(|is_intact| !is_intact) {
        eprintln!("warning: the store has damaged events; keep your older backups, and run `esker check`");
    }
    let bytes = std::fs::metadata(&args.file)?.len();

    let folder = store::media_folder(&args.file);
    let sources = Vec::from_iter(context.config.media_folder());
    let counts = add_media(&args.file, &sources, &folder).await?;
    let files = counts.present;
    let missing = counts.missing;

    if context.json {
        output::line(json!({ "backup": args.file, "bytes": bytes, "files": files }))?;
    } else {
        output::line(format_args!(
            "copied {} to {}",
            table::bytes(bytes),
            args.file.display()
        ))?;
        if files > 0 {
            output::line(format_args!(
                "the uploaded files ({files}) are in {}; keep it beside the backup",
                folder.display()
            ))?;
        }
    }

    if missing > 0 {
        eprintln!(
            "warning: the backup lacks {missing} of the uploaded files; unless they were deleted just now, run `esker check`"
        );
        return Ok(Exit::Partly);
    }
    Ok(Exit::Done)
}
