//! `esker changes`, `undo` and `purge`: what operators have changed, and what becomes of the events in the quarantine.
//!
//! A *change* is one numbered edit of the relay's settings, such as a ban. The *quarantine* keeps the events that a ban
//! or a retention rule has hidden, until an undo restores them or a purge deletes them.
//!
//! A change sets the value of one *entry*, such as an author's key. It is in force as soon as it is stored, and is
//! *carried out* afterwards, when its events are hidden, restored or deleted. `settings.relay` reads and makes changes
//! directly in the store, whether or not a relay is running.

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

/// Runs `changes`.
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

/// Runs `undo`.
///
/// An *action* is the changes that an operator has made in one step, such as the bans of one selection in the console.
pub(crate) async fn undo(context: Context, args: Undo) -> anyhow::Result<Exit> {
    let mut is_partial = false;
    let work = async |settings: &Settings| {
        let relay = &settings.relay;
        let number = args.change;
        let action = relay.action_of(number);
        // With `--action`, undo every change of the action that can be undone. Otherwise undo only the named one.
        let undoable = action.iter().filter(|made| args.action && made.is_undoable);
        let mut numbers: Vec<_> = undoable.map(|made| made.number).collect();
        if numbers.is_empty() {
            numbers.push(number);
        }

        // `remaining` has the action's changes that will still be in effect after the undo. They are found first,
        // because the history has a limited length, and the undo may push the action out of it.
        let mut remaining = action
            .first()
            .map_or_else(Vec::new, |first| relay.not_undone(first.action));
        remaining.retain(|number| !numbers.contains(number));

        // The undo is a new action. `first_new` is the number of its first change.
        let first_new = relay.undo_all(&numbers).await?;
        if !args.action {
            if !remaining.is_empty() {
                eprintln!(
                    "note: this undoes one of an action's {} changes; `esker undo {number} --action` undoes the rest",
                    action.len()
                );
            }
            return settings.report(first_new).await;
        }

        // Wait until the new changes are carried out, and print them. Then name the old ones that were spared.
        let new_ones: Vec<_> = relay
            .action_of(first_new)
            .iter()
            .map(|made| made.number)
            .collect();
        settings.report_all(&new_ones).await?;
        for made in action.iter().filter(|made| remaining.contains(&made.number)) {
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

/// Runs `purge`.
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
            confirm(&events_and_files(held, files)).await?;
        }

        let number = settings.relay.change(change).await?;
        settings.carry_out(number).await?;
        settings.print(number, files)
    };
    administration::run(&context, Access::Change, work).await
}

/// Asks the user to confirm the deletion of `held`, a text such as "2 events and 1 file". Fails if the user declines,
/// or if there is no terminal.
async fn confirm(held: &str) -> anyhow::Result<()> {
    if !io::stdin().is_terminal() {
        return Err(Usage(format!("this deletes {held} forever; confirm with --yes")).into());
    }

    eprintln!("Delete {held} forever? [y/N]");
    // Unlike a blocking task, a thread does not keep the program alive after Ctrl-C.
    let (sender, answer) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || sender.send(io::stdin().lines().next()));
    let answer = answer.await?.transpose()?.unwrap_or_default();
    if !["y", "yes"].contains(&answer.trim().to_lowercase().as_str()) {
        bail!("nothing was deleted");
    }
    Ok(())
}
