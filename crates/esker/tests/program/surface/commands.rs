//! Commands, their arguments and their flags, as `-h` lists them.

use super::Lines;
use crate::support::Folder;

pub(super) fn find() -> Lines {
    let mut lines = Lines::new();
    add(&mut lines, &Folder::new(), &[]);
    lines
}

fn add(lines: &mut Lines, folder: &Folder, command: &[&str]) {
    let name = [&["esker"], command].concat().join(" ");
    lines.insert(name.clone());
    let help = folder.ok(&[command, &["-h"]].concat());
    for (heading, entries) in help.split("\n\n").filter_map(|section| section.split_once(":\n")) {
        for (place, (term, text)) in (1..).zip(terms(entries)) {
            let mut words = term.split([' ', ',']).filter(|word| !word.is_empty());
            let things = match heading {
                _ if heading.to_lowercase().ends_with("commands") && term != "help" => {
                    add(lines, folder, &[command, &[term]].concat());
                    continue;
                }
                "Arguments" => vec![format!("{name} (argument {place})")],
                "Global options" if !command.is_empty() => continue,
                _ if term.starts_with('-') => {
                    let value = if term.contains('<') { " VALUE" } else { "" };
                    let flags = words.by_ref().take_while(|word| word.starts_with('-'));
                    flags.map(|flag| format!("{name} {flag}{value}")).collect()
                }
                _ => continue,
            };
            let choices = text
                .split_once("[possible values: ")
                .and_then(|(_, rest)| rest.split_once(']'));
            for thing in things {
                for choice in choices.iter().flat_map(|(choices, _)| choices.split(", ")) {
                    lines.insert(format!("{thing} = {choice}"));
                }
                lines.insert(thing);
            }
        }
    }
}

/// The entries of a section: each term, and its description on one line. Wrapped descriptions are indented further than terms.
fn terms(entries: &str) -> Vec<(&str, String)> {
    let mut terms: Vec<(&str, String)> = Vec::new();
    for line in entries.lines() {
        match terms.last_mut() {
            Some((_, text)) if line.starts_with(&" ".repeat(8)) => *text = format!("{text} {}", line.trim()),
            _ => {
                let (term, text) = line.trim().split_once("  ").unwrap_or((line.trim(), ""));
                terms.push((term, text.to_owned()));
            }
        }
    }
    terms
}
