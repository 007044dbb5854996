//! The names that the program offers to scripts and other programs (REL-02).
//!
//! Each module uses the program from outside, and returns a line for each name that it finds.

mod commands;
mod configuration;
mod http;
mod json;
mod sql;

use std::{
    collections::BTreeSet,
    fs,
    io::Write as _,
    path::PathBuf,
    process::{Command, Stdio},
};

use serde_json::Value;

use crate::support::tests_folder;

type Lines = BTreeSet<String>;

fn compatibility_file(name: &str) -> PathBuf {
    tests_folder().join("../../compatibility").join(name)
}

fn record(part: &str) -> PathBuf {
    compatibility_file(&format!("names/{part}.txt"))
}

/// The lines that the latest release has for a part of the surface.
fn recorded(part: &str) -> Lines {
    let text = fs::read_to_string(record(part)).unwrap();
    text.lines().map(str::to_owned).collect()
}

/// Fails if a recorded line is missing, and the changelog does not say so.
fn compare(part: &str, found: &Lines) {
    let check = Command::new("python3")
        .args([compatibility_file("check.py"), record(part)])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    for line in found {
        writeln!(check.stdin.as_ref().unwrap(), "{line}").unwrap();
    }
    let done = check.wait_with_output().unwrap();
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stdout));
}

/// Adds the path and the type of each field in a JSON value. A null shows only that the field exists.
fn add_fields(lines: &mut Lines, path: &str, value: &Value) {
    lines.insert(path.trim_end().to_owned());
    let kind = match value {
        Value::Null => return,
        Value::Bool(_) => "boolean",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(items) => {
            return items
                .iter()
                .for_each(|item| add_fields(lines, &format!("{path}[]"), item));
        }
        Value::Object(fields) => {
            return fields
                .iter()
                .for_each(|(name, field)| add_fields(lines, &format!("{path}.{name}"), field));
        }
    };
    lines.insert(format!("{} is a {kind}", path.trim_end()));
}

#[test]
#[ignore = "needs Python"]
fn rel_02_commands_and_flags_stay() {
    compare("commands", &commands::find());
}

#[test]
#[ignore = "needs Python"]
fn rel_02_configuration_keys_and_variables_stay() {
    compare("configuration", &configuration::find());
}

#[test]
#[ignore = "needs Python"]
fn rel_02_the_json_fields_of_commands_stay() {
    compare("json", &json::find());
}

#[test]
#[ignore = "needs Python; slow"]
fn rel_02_the_json_fields_of_benchmarks_stay() {
    compare("bench-json", &json::find_in_benchmarks());
}

#[tokio::test]
#[ignore = "needs Python"]
async fn rel_02_routes_documents_and_metrics_stay() {
    compare("http", &http::find(&recorded("http")).await);
}

#[tokio::test]
#[ignore = "needs PostgreSQL, Python"]
async fn rel_02_sql_functions_and_views_stay() {
    compare("sql", &sql::find(&recorded("sql")).await);
}
