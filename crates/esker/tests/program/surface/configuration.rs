//! Configuration keys with their types and choices, and environment variables.

use serde_json::Value;

use super::{Lines, add_fields};
use crate::support::Folder;

pub(super) fn find() -> Lines {
    let (folder, mut lines) = (Folder::new(), Lines::new());
    add_reference(&mut lines, &folder.ok(&["config", "--reference"]));

    // A variable counts only if it sets its key.
    let mut command = folder.esker(["config", "--json"]);
    for (key, setting) in folder.json(&["config"]).as_object().unwrap() {
        let value = &setting["value"];
        add_fields(&mut lines, key, value);
        let variable = format!("ESKER_{}", key.to_uppercase().replace('.', "_"));
        command.env(
            variable,
            value.as_str().map_or_else(|| value.to_string(), str::to_owned),
        );
    }
    // An empty variable does not set this key (RELAY-228).
    command.env("ESKER_POLICY_READ_PLUGIN", "cat");
    let settings: Value = serde_json::from_slice(&command.output().unwrap().stdout).unwrap();
    for (key, setting) in settings.as_object().unwrap() {
        lines.insert(format!("{key} is set by {}", setting["origin"].as_str().unwrap()));
    }

    let given = folder.ok(&["lock", "run", "name", "--", "env"]);
    let given = given
        .lines()
        .filter_map(|line| line.strip_prefix("ESKER_")?.split_once('='));
    lines.extend(given.map(|(name, _)| format!("ESKER_{name} is set by lock run")));
    lines
}

/// Adds the keys of the reference, which also has those of tables, and the words that a key accepts.
fn add_reference(lines: &mut Lines, reference: &str) {
    let (mut section, mut key) = (String::new(), String::new());
    for line in reference.lines() {
        let mut quoted = line.split('`').skip(1).step_by(2);
        if line.starts_with("## ") {
            section = quoted
                .next()
                .map_or_else(String::new, |name| match name.strip_prefix("[[") {
                    Some(_) => format!("{name}."),
                    None => format!("{}.", name.trim_matches(['[', ']'])),
                });
        } else if line.starts_with("- **") {
            key = format!("{section}{}", quoted.next().unwrap());
            lines.insert(key.clone());
        } else if line.starts_with("  Value: ") {
            let choices = quoted.filter(|word| !word.starts_with("ESKER_") && word.parse::<bool>().is_err());
            lines.extend(choices.map(|choice| format!("{key} = {choice}")));
        }
    }
}
