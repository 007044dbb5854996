//! Replaces a component's views and triggers in an upgrade (DB-68).
//!
//! `ALTER TABLE` checks every view and trigger of the file. Esker's old ones may use a column that the upgrade drops,
//! and an application's own may use Esker's views. So while the tables change, Esker's triggers are gone, and each
//! view is a stub that has its columns and reads no table.

use std::fmt::Write as _;

/// The names of the triggers that a script creates.
pub(crate) fn trigger_names(script: &str) -> impl Iterator<Item = &str> {
    let statements = script.split("CREATE TRIGGER ").skip(1);
    statements.filter_map(|statement| statement.split_whitespace().next())
}

/// The name and the list of columns of each view that a script creates.
fn views(script: &str) -> impl Iterator<Item = (&str, &str)> {
    let statements = script.split("CREATE VIEW ").skip(1);
    statements.filter_map(|statement| statement.split_once(')')?.0.split_once(" ("))
}

/// The statements that drop the views and triggers of a script, if the file has them.
pub(crate) fn drop_all(script: &str) -> String {
    let triggers = trigger_names(script).map(|name| ("TRIGGER", name));
    let views = views(script).map(|(name, _)| ("VIEW", name));
    triggers
        .chain(views)
        .fold(String::new(), |mut sql, (kind, name)| {
            let _ = writeln!(sql, "DROP {kind} IF EXISTS {name};");
            sql
        })
}

/// The statements that create a stub for each view of a script.
pub(crate) fn create_stubs(script: &str) -> String {
    views(script).fold(String::new(), |mut sql, (name, columns)| {
        let nulls = vec!["NULL"; columns.split(',').count()].join(", ");
        let _ = writeln!(sql, "CREATE VIEW {name} ({columns}) AS SELECT {nulls};");
        sql
    })
}
