//! Hints for the commands and flags that people know from other tools (CI-11).

use std::{ffi::OsString, path::Path};

use clap::error::{ContextKind, ContextValue, ErrorKind};

use crate::program::with_own_name;

/// Adds a hint to the error if the unknown word is a usual mistake. The hint replaces clap's own suggestion, which goes
/// by spelling. `has_relay` is true in the full program, `esker`, and false in one without the relay.
pub(crate) fn add(error: &mut clap::Error, has_relay: bool) {
    let unknown = match error.kind() {
        ErrorKind::InvalidSubcommand => error.get(ContextKind::InvalidSubcommand),
        ErrorKind::UnknownArgument => error.get(ContextKind::InvalidArg),
        _ => None,
    };
    let Some(word) = unknown.map(ToString::to_string) else {
        return;
    };

    // The usage line is `Usage: PROGRAM COMMAND …`, or has a placeholder there if no command was recognised.
    let usage = error.get(ContextKind::Usage).map_or_default(ToString::to_string);
    let command = usage
        .split_whitespace()
        .nth(2)
        .filter(|name| name.starts_with(char::is_alphabetic));

    if let Some(hint) = hint(command, &word, has_relay) {
        error.remove(ContextKind::SuggestedSubcommand);
        error.remove(ContextKind::SuggestedArg);
        error.insert(
            ContextKind::Suggested,
            ContextValue::StyledStrs(vec![with_own_name(hint).into()]),
        );
    }
}

/// Returns the hint for an unknown word after `command`. `has_relay` is true in the program `esker`.
fn hint(command: Option<&str>, word: &str, has_relay: bool) -> Option<&'static str> {
    Some(match (command, word) {
        (None, "start" | "run") if has_relay => "`esker serve` runs the relay, and `esker worker` runs jobs",
        (None, "start" | "run") => "`esker worker` runs jobs",
        (None, "status") => "`esker doctor` checks the set-up, and `esker queue list` shows the queues",
        (None, "version") => "`--version` prints the version",
        (None, "-v") => "`--version` prints the version, and `ESKER_LOG_LEVEL=debug` logs more",
        (None, "jobs") => {
            "`esker queue list` shows the queues, and `esker queue jobs QUEUE` lists the jobs of one"
        }
        (None, "search") if has_relay => r#"`esker query '{"search":"WORD"}'` searches the stored events"#,
        (None, "unban") if has_relay => "`esker ban --lift KEY` lifts a ban",
        (None, "serve" | "backup" | "restore" | "check" | "compact" | "stats" | "copy") => {
            "only the full program, `esker`, has this command"
        }
        (Some("queue"), "retry") => {
            "`esker queue redrive QUEUE ID` retries a dead job, and `run-now` starts a scheduled one"
        }
        (Some("queue"), "stats" | "status") => "`esker queue list` counts the jobs of each queue",
        (Some("serve" | "dashboard"), "--port" | "-p" | "--host") => {
            "use `--listen ADDRESS:PORT`, such as `--listen 127.0.0.1:8080`"
        }
        (_, "-c") if has_relay => "name a configuration file with `--config FILE`",
        (_, "--db" | "--database") => "name the database with `--store FILE` or `--store URL`",
        _ if word.starts_with('-') => return None,
        (Some("stats" | "check" | "compact"), _) => {
            "to choose the store, use `--store FILE` or `--store URL`"
        }
        (Some("worker"), _) => match Path::new(word).extension().and_then(|end| end.to_str()) {
            Some("js" | "mjs" | "cjs" | "ts") => {
                "in Node, call `app.work()` in a script, and run that script with `node`"
            }
            _ => {
                "run a Python app with `python -m esker worker jobs.py`, and any other program with `--exec PROGRAM`"
            }
        },
        (Some("follow"), _) => {
            "give a filter with `--filter JSON`; `--exec` takes one shell line here, as in `--exec 'jq .id'`"
        }
        _ => return None,
    })
}

/// Warns of a `--store` that was probably meant for Esker, but stands after `--exec`, which takes all later arguments.
/// There is no warning if a second `--store` or `ESKER_STORE` names Esker's store.
pub(crate) fn warn_of_swallowed_store(exec: &[OsString]) {
    let is_store = |word: &OsString| word.to_string_lossy().split('=').next() == Some("--store");
    let count = std::env::args_os().filter(is_store).count();
    if count == 1 && exec.iter().any(is_store) && std::env::var_os("ESKER_STORE").is_none() {
        eprintln!(
            "warning: everything after --exec goes to your program; to choose Esker's store, put --store before --exec"
        );
    }
}
