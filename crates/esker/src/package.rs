//! The installed package. Root's commands use the configuration, variables and store of its service
//! (RELAY-82).
//!
//! Without this module, `sudo esker stats` would look for a store in the current folder instead of
//! the relay's.

mod environment;

use std::{
    collections::BTreeMap,
    env, fs, io,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::Context as _;

use crate::{
    config::Sources,
    store::is_same,
    system::{exec, is_root},
};

/// The configuration file of the service.
const CONFIGURATION: &str = "/etc/esker.toml";

/// The file with the service's environment variables.
const ENVIRONMENT: &str = "/etc/esker.env";

/// The prefixes of the variables that Esker reads. The others are for plugins and hooks.
const PREFIXES: [&str; 3] = ["ESKER_", "PG", "SSL_CERT_"];

/// The service's working folder.
pub(crate) const FOLDER: &str = "/var/lib/esker";

/// The service's configuration, if root runs the command in a folder that has none of its own.
pub(crate) fn configuration() -> Option<PathBuf> {
    (is_root() && is_installed() && !Path::new("esker.toml").exists()).then(|| CONFIGURATION.into())
}

/// True if the package is installed. Under cargo it does not count, so that tests on a relay's machine never reach its
/// store.
pub(crate) fn is_installed() -> bool {
    Path::new(CONFIGURATION).exists() && env::var_os("CARGO_MANIFEST_DIR").is_none()
}

/// True for the service's configuration file.
pub(crate) fn is_configuration(file: &Path) -> bool {
    file == Path::new(CONFIGURATION) || is_same(file, Path::new(CONFIGURATION))
}

/// Makes a command see what the service sees, unless the user has another configuration or store. Call this
/// before any work, as it may start the program again.
pub(crate) fn join_service(sources: &mut Sources) -> anyhow::Result<()> {
    let file = sources.file.clone().or_else(configuration);
    if !file.as_deref().is_some_and(is_configuration) || sources.sets_store() {
        return Ok(());
    }

    let mut variables = variables();
    // The user's own `ESKER_STORE` names another store than the service's.
    if env::var("ESKER_STORE").is_ok_and(|own| variables.get("ESKER_STORE") != Some(&own)) {
        return Ok(());
    }

    let folder = Path::new(FOLDER);
    // A store in the current folder takes precedence, unless the user has named the service's file.
    if sources.file.is_none() && Path::new("esker.db").exists() && !is_same(Path::new("."), folder) {
        eprintln!("note: using ./esker.db; for the service's store, add `--config {CONFIGURATION}`");
        return Ok(());
    }

    // The user's own variables override the service's. After the restart below all are set, so it happens only once.
    variables.retain(|name, _| env::var_os(name).is_none());
    if !variables.is_empty() {
        // PostgreSQL's parameters come from the environment, which safe Rust cannot change. So the program starts
        // again.
        let mut again = Command::new(env::current_exe()?);
        let error = exec(again.args(env::args_os().skip(1)).envs(variables));
        return Err(error).with_context(|| format!("cannot apply the variables in {ENVIRONMENT}"));
    }

    if sources.file.is_none() {
        eprintln!("note: using {CONFIGURATION}");
    }
    sources.file = file;
    sources.service_folder = folder.is_dir().then(|| folder.to_owned());
    Ok(())
}

/// The service's variables, as far as they concern Esker.
fn variables() -> BTreeMap<String, String> {
    let text = fs::read_to_string(ENVIRONMENT).unwrap_or_else(|error| {
        // A process of the service has the variables already, and needs no warning. systemd sets `STATE_DIRECTORY`
        // for it.
        let is_service = env::var_os("STATE_DIRECTORY").is_some_and(|folder| folder == FOLDER);
        if error.kind() != io::ErrorKind::NotFound && !is_service {
            eprintln!("warning: cannot read {ENVIRONMENT}, so the service may have other settings: {error}");
        }
        String::new()
    });
    let mut variables = environment::parse(&text);
    variables.retain(|name, _| PREFIXES.iter().any(|prefix| name.starts_with(prefix)));
    variables
}

/// The command line that runs `command` with a configuration file.
pub(crate) fn command(file: Option<&Path>, command: &str) -> String {
    match file.map(Path::to_string_lossy).as_deref() {
        None | Some("esker.toml") => format!("esker {command}"),
        Some(CONFIGURATION) => format!("sudo esker {command} --config {CONFIGURATION}"),
        Some(file) => format!("esker {command} --config {}", quoted(file)),
    }
}

/// The command line that starts the relay of a configuration file.
pub(crate) fn start(file: Option<&Path>) -> String {
    if file == Some(Path::new(CONFIGURATION)) {
        return "sudo systemctl restart esker".to_owned();
    }
    command(file, "serve")
}

/// Quotes a text as one word for a shell.
pub(crate) fn quoted(text: &str) -> String {
    let is_plain = |letter: char| letter.is_alphanumeric() || "/._-".contains(letter);
    let text = crate::output::printable(text);
    if text.chars().all(is_plain) {
        return text;
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}
