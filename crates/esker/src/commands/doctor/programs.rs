//! Checks that the relay can start the programs of its plugins and hooks. None is run, as that may have effects (RELAY-77).
//!
//! A command is a line for the shell, of which only simple forms are analysed. Paths and
//! permissions are judged as the relay's process sees them ([`Process::view`]), because systemd
//! hides some folders from it.

use std::{
    fs::{self, File},
    io::Read as _,
    path::{Path, PathBuf},
};

use super::{Check, Finding};
use crate::{
    config::Config,
    package::quoted,
    system::{
        IS_LINUX,
        process::{EXECUTE, Process, READ},
    },
};

const PROGRAM: Check = Check("program");

/// Programs whose first argument is a script.
const INTERPRETERS: [&str; 8] = ["sh", "bash", "python", "node", "perl", "ruby", "php", "lua"];

/// Keywords and built-in commands of the shell, which are not files.
const SHELL_WORDS: [&str; 13] = [
    ".", ":", "case", "cd", "eval", "exit", "export", "for", "if", "read", "set", "until", "while",
];

struct Fault {
    found: String,
    remedy: String,
}

impl Fault {
    fn new(found: String, remedy: String) -> Self {
        Self { found, remedy }
    }
}

/// A finding for each configured command. `relay` is the relay's process, if it is visible.
pub(super) fn check(config: &Config, relay: Option<&Process>) -> Vec<Finding> {
    let commands = commands(config);
    if commands.is_empty() {
        return vec![PROGRAM.skipped("no plugin or hook runs a program")];
    }
    if !IS_LINUX {
        return vec![PROGRAM.needs_linux().remedy("try each command by hand")];
    }
    commands
        .iter()
        .map(|(key, command)| examine(key, command, relay))
        .collect()
}

/// The configured commands. Each comes with the words that name its key in a finding.
fn commands(config: &Config) -> Vec<(String, &str)> {
    let mut keys = vec![
        ("`policy.plugin`".to_owned(), &config.policy.plugin),
        ("`policy.read_plugin`".to_owned(), &config.policy.read_plugin),
    ];
    for mirror in &config.mirrors {
        let url = crate::secrets::redact_url(&mirror.url);
        keys.push((format!("`plugin_down` of the mirror {url}"), &mirror.plugin_down));
        keys.push((format!("`plugin_up` of the mirror {url}"), &mirror.plugin_up));
    }
    for hook in &config.hooks {
        keys.push((format!("`exec` of the hook {}", hook.name), &hook.exec));
    }
    keys.into_iter()
        .filter_map(|(key, command)| Some((key, command.as_deref()?)))
        .collect()
}

/// Checks one command: its program, the interpreter in that program's `#!` line, and a script that is its argument.
fn examine(key: &str, command: &str, relay: Option<&Process>) -> Finding {
    // A plain word has no quotes, variables or other characters that the shell would interpret.
    let is_plain = |word: &&str| {
        word.chars()
            .all(|letter| letter.is_alphanumeric() || "/._-+".contains(letter))
    };
    let mut words = command.split_whitespace().skip_while(|word| *word == "exec");
    let needs_shell = || {
        PROGRAM
            .skipped(format!("{key} needs a shell to find its program"))
            .remedy("try the command by hand")
    };

    let Some(program) = words
        .next()
        .filter(|word| is_plain(word) && !SHELL_WORDS.contains(word))
    else {
        return needs_shell();
    };

    // `python3.12` counts as `python`.
    let name = program.rsplit('/').next().unwrap_or(program);
    let name = name.trim_end_matches(|letter: char| letter.is_ascii_digit() || letter == '.');
    // `-u` is how Python plugins turn off buffering. Other options may take a value.
    let script = words
        .find(|word| *word != "-u")
        .filter(|_| INTERPRETERS.contains(&name));

    // Without the relay's process, this user's own rights are checked.
    let own = Process::own();
    let process = relay.unwrap_or(&own);
    let is_script_known = find(process, program)
        .and_then(|path| check_interpreter(process, &path))
        .and_then(|()| match script {
            Some(script) if is_plain(&script) && !script.starts_with('-') => {
                check_usable(process, Path::new(script), READ).map(|()| true)
            }
            script => Ok(script.is_none()),
        });

    match (is_script_known, relay) {
        (Err(Fault { found, remedy }), _) => PROGRAM.problem(format!("{key}: {found}")).remedy(remedy),
        (Ok(false), _) => needs_shell(),
        (Ok(true), Some(_)) => PROGRAM.ok(format!("{key}: the relay can start {program}")),
        (Ok(true), None) => PROGRAM.skipped(format!(
            "{key}: you can start {program}, but the relay's process is not visible, so its rights are unknown"
        )),
    }
}

/// Finds a program as the shell does.
fn find(process: &Process, program: &str) -> Result<PathBuf, Fault> {
    if program.contains('/') {
        return check_usable(process, Path::new(program), EXECUTE).map(|()| program.into());
    }

    let mut paths = process
        .search_path()
        .into_iter()
        .map(|folder| folder.join(program));
    paths
        .find(|path| check_usable(process, path, EXECUTE).is_ok())
        .ok_or_else(|| {
            Fault::new(
                format!("{program} is not in the relay's PATH"),
                "install it, or give its absolute path".to_owned(),
            )
        })
}

/// Checks the interpreter in a script's `#!` line. A file without such a line passes.
fn check_interpreter(process: &Process, script: &Path) -> Result<(), Fault> {
    let mut head = Vec::new();
    let _ = File::open(process.view(script)).and_then(|file| file.take(256).read_to_end(&mut head));
    let head = String::from_utf8_lossy(&head);
    let Some(line) = head.strip_prefix("#!").and_then(|rest| rest.split('\n').next()) else {
        return Ok(());
    };

    check_usable(process, script, READ)?;
    if line.ends_with('\r') {
        return Err(Fault::new(
            format!("{} has Windows line endings", script.display()),
            format!(r"run `sed -i 's/\r$//' {}`", quoted(&script.to_string_lossy())),
        ));
    }

    let mut words = line.split_whitespace();
    let program = match words.next() {
        Some("/usr/bin/env") => words.find(|word| !word.starts_with('-') && !word.contains('=')),
        program => program,
    };
    match program {
        Some(program) if find(process, program).is_err() => Err(Fault::new(
            format!(
                "{} needs {program}, which the relay cannot start",
                script.display()
            ),
            "install it, or correct the script's first line".to_owned(),
        )),
        _ => Ok(()),
    }
}

/// Checks that the process can reach a file, and has a permission for it.
fn check_usable(process: &Process, path: &Path, permission: u32) -> Result<(), Fault> {
    let path = process.absolute(path);
    let metadata = |path| fs::metadata(process.view(path)).ok();
    let Some(file) = metadata(&path).filter(fs::Metadata::is_file) else {
        return Err(Fault::new(
            format!("the relay sees no file at {}", path.display()),
            "give the absolute path of the program; the systemd service cannot see /home, /root and /tmp"
                .to_owned(),
        ));
    };

    let is_closed = |folder| metadata(folder).is_some_and(|folder| !process.may(EXECUTE, &folder));
    if let Some(folder) = path.ancestors().skip(1).find(|folder| is_closed(folder)) {
        return Err(Fault::new(
            format!("the relay may not enter {}", folder.display()),
            "move the program to a folder such as /usr/local/bin".to_owned(),
        ));
    }

    if process.may(permission, &file) {
        return Ok(());
    }
    let verb = if permission == READ { "read" } else { "execute" };
    Err(Fault::new(
        format!("the relay may not {verb} {}", path.display()),
        format!("run `chmod a+rx {}`", quoted(&path.to_string_lossy())),
    ))
}
