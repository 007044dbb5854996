//! The installed package, whose service the commands for setting up a relay refer to.

use std::path::{Path, PathBuf};

/// The configuration file of the service.
const CONFIGURATION: &str = "/etc/esker.toml";

/// The service's configuration, if root runs the command in a folder that has none of its own.
pub(crate) fn configuration() -> Option<PathBuf> {
    let path = Path::new(CONFIGURATION);
    let is_meant = rustix::process::geteuid().is_root() && !Path::new("esker.toml").exists();
    (is_meant && path.exists()).then(|| path.to_owned())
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

/// A text as one word for a shell.
pub(crate) fn quoted(text: &str) -> String {
    let is_plain = |letter: char| letter.is_alphanumeric() || "/._-".contains(letter);
    let text = crate::output::printable(text);
    if text.chars().all(is_plain) {
        return text;
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}
