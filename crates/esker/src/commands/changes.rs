//! `esker changes`, `undo` and `purge`: what operators have changed, and what becomes of the events in the quarantine.

use std::io::{self, IsTerminal as _};

use anyhow::bail;
use esker_nostr::nip19;
use esker_relay::internal::{Change, Operator, Subject, Value, events_and_files};

use crate::{
    administration::{self, Settings, sentence, to_json},
    context::Context,
    exit::{Exit, Usage},
    output,
    store::Access,
    table,
};

/// Arguments of `changes`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Prints one change per line, newest first: its number, time, operator and effect, separated by tabs. The operator \
`local` is a command, a link from `esker admin`, or the relay itself.

Examples:
  esker changes
  esker changes --limit 1000 --json")]
pub(crate) struct Changes {
    /// Maximum number of changes
    #[arg(long, value_name = "N", default_value_t = 50, value_parser = clap::value_parser!(u16).range(1..))]
    limit: u16,
}

/// Arguments of `undo`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Restores what was there before a change, by making a new one. Undoing a ban brings back its events, unless they were \
purged, moderation.undo_days have passed, or their author has deleted them.

A selection in the console is one action with many changes. --action undoes them together. It spares entries that \
were changed since, names them, and then exits with 3.

Examples:
  esker changes
  esker undo 12
  esker undo 12 --action")]
pub(crate) struct Undo {
    /// The number of the change, from `esker changes`
    change: i64,
    /// Also undo the other changes of the same action
    #[arg(long)]
    action: bool,
}

/// Arguments of `purge`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Without this command, hidden events and files are deleted after moderation.undo_days. A ban stays in force.

Examples:
  esker purge 12
  esker purge 12 --yes")]
pub(crate) struct Purge {
    /// The number of the ban or the removal, from `esker changes`
    change: i64,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

pub(crate) async fn list(context: Context, Changes { limit }: Changes) -> anyhow::Result<Exit> {
    let work = async |settings: &Settings| {
        let changes = settings.relay.changes(limit.into());
        if settings.json {
            return administration::print_array(changes.iter().map(to_json));
        }
        if changes.is_empty() {
            eprintln!("no operator has changed anything");
        }

        for made in &changes {
            let by = match made.by {
                Operator::Key(key) => nip19::npub(key),
                Operator::Local => "local".to_owned(),
            };
            // A change has recorded its files only once it is carried out, and only since 0.2.
            let files = made.files.max(settings.files_named(&made.change).await?);
            output::line(format_args!(
                "{}\t{}\t{by}\t{}",
                made.number,
                table::time(made.at),
                sentence(made, files)
            ))?;
        }
        Ok(())
    };
    administration::run(&context, Access::Read, work).await
}

pub(crate) async fn undo(context: Context, args: Undo) -> anyhow::Result<Exit> {
    let mut is_partial = false;
    let work = async |settings: &Settings| {
        let relay = &settings.relay;
        let number = args.change;
        let action = relay.action_of(number);
        let undoable = action.iter().filter(|made| args.action && made.is_undoable);
        let mut numbers: Vec<_> = undoable.map(|made| made.number).collect();
        if numbers.is_empty() {
            numbers.push(number);
        }

        // The changes that will stay in effect are found first, because the history has a limited
        // length, and the undo may push the action out of it.
        let mut still_in_effect = action
            .first()
            .map_or_else(Vec::new, |first| relay.not_undone(first.action));
        still_in_effect.retain(|number| !numbers.contains(number));

        let first_undo_change = relay.undo_all(&numbers).await?;
        if !args.action {
            if !still_in_effect.is_empty() {
                eprintln!(
                    "note: this undoes one of an action's {} changes; `esker undo {number} --action` undoes the rest",
                    action.len()
                );
            }
            return settings.report(first_undo_change).await;
        }

        let undo_changes: Vec<_> = relay
            .action_of(first_undo_change)
            .iter()
            .map(|made| made.number)
            .collect();
        settings.report_all(&undo_changes).await?;
        for made in action
            .iter()
            .filter(|made| still_in_effect.contains(&made.number))
        {
            eprintln!(
                "change {} was not undone, because its entry was changed since: {}",
                made.number,
                sentence(made, made.files)
            );
            is_partial = true;
        }
        Ok(())
    };

    Ok(match administration::run(&context, Access::Change, work).await? {
        Exit::Done if is_partial => Exit::Partly,
        exit => exit,
    })
}

pub(crate) async fn purge(context: Context, args: Purge) -> anyhow::Result<Exit> {
    let work = async |settings: &Settings| {
        // A purge is a change too: its entry is the number of the earlier change, and its value is a denial without a
        // reason. `preview` counts the events that it would delete.
        let change = Change::new(
            Subject::Quarantine,
            args.change.to_string(),
            Some(Value::Denied(String::new())),
        );
        let held = settings.relay.preview(change.clone()).await?;
        // The files are counted first, because the relay may delete them as soon as the change is stored.
        let files = settings.relay.count_files(&change).await?;
        if !args.yes {
            confirm_deletion(&events_and_files(held, files)).await?;
        }

        let number = settings.relay.change(change).await?;
        settings.carry_out(number).await?;
        settings.print(number, files)
    };
    administration::run(&context, Access::Change, work).await
}

/// Fails if the user declines, or if there is no terminal.
async fn confirm_deletion(what: &str) -> anyhow::Result<()> {
    if !io::stdin().is_terminal() {
        return Err(Usage(format!("this deletes {what} forever; confirm with --yes")).into());
    }

    eprintln!("Delete {what} forever? [y/N]");
    // Unlike a blocking task, a thread does not keep the program alive after Ctrl-C.
    let (sender, line) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || sender.send(io::stdin().lines().next()));
    let line = line.await?.transpose()?.unwrap_or_default();
    if !["y", "yes"].contains(&line.trim().to_lowercase().as_str()) {
        bail!("nothing was deleted");
    }
    Ok(())
}
