//! What the program offers to scripts and other programs. It may grow, but never shrink (REL-02).
//!
//! Each module uses the program from outside and returns one line for each thing that it finds. The files in `tests/surface`
//! record these lines.

mod commands;
mod configuration;
mod http;
mod json;
mod sql;

use std::{collections::BTreeSet, env, fs};

use serde_json::Value;

use crate::support::tests_folder;

type Lines = BTreeSet<String>;

/// The lines that are recorded for a part of the surface.
fn recorded(part: &str) -> Lines {
    let text = fs::read_to_string(tests_folder().join(format!("surface/{part}.txt"))).unwrap();
    text.lines().map(str::to_owned).collect()
}

/// Fails if a recorded line is missing, or if a new one is not recorded. With `ESKER_TEST_SURFACE=record`, it records the new ones.
fn compare(part: &str, found: &Lines) {
    let text = |lines: Vec<&String>| {
        lines
            .into_iter()
            .flat_map(|line| [line, "\n"])
            .collect::<String>()
    };
    let recorded = recorded(part);
    let lost = text(recorded.difference(found).collect());
    assert!(
        lost.is_empty(),
        "programs rely on these, and they are gone:\n{lost}"
    );
    if env::var("ESKER_TEST_SURFACE").is_ok_and(|wish| wish == "record") {
        let file = tests_folder().join(format!("surface/{part}.txt"));
        return fs::write(file, text(found.iter().collect())).unwrap();
    }
    let new = text(found.difference(&recorded).collect());
    assert!(
        new.is_empty(),
        "record these with `ESKER_TEST_SURFACE=record ./test -p esker rel_02`:\n{new}"
    );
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
fn rel_02_commands_and_flags_stay() {
    compare("commands", &commands::find());
}

#[test]
fn rel_02_configuration_keys_and_variables_stay() {
    compare("configuration", &configuration::find());
}

#[test]
fn rel_02_the_json_fields_of_commands_stay() {
    compare("json", &json::find());
}

#[test]
#[ignore = "slow"]
fn rel_02_the_json_fields_of_benchmarks_stay() {
    compare("bench-json", &json::find_in_benchmarks());
}

#[tokio::test]
async fn rel_02_routes_documents_and_metrics_stay() {
    compare("http", &http::find(&recorded("http")).await);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn rel_02_sql_functions_and_views_stay() {
    compare("sql", &sql::find(&recorded("sql")).await);
}
