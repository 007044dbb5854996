//! Checks of the suite's lists. As unit tests, they would compile the whole suite a second time.

#![allow(clippy::unwrap_used)]

use std::{fs, path::Path};

use esker_coord_suite::documented::statements;

/// The rows of the list of faults, each with its tests.
fn kinds() -> Vec<[&'static str; 2]> {
    let rows = include_str!("../kinds.md").lines();
    let rows = rows.filter_map(|line| line.strip_prefix("| ")?.strip_suffix(" |"));
    rows.skip(1)
        .map(|row| row.split(" | ").collect::<Vec<_>>().try_into().unwrap())
        .collect()
}

/// The Rust files below a folder.
fn sources(folder: &Path) -> Vec<String> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(sources(&path));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            found.push(fs::read_to_string(path).unwrap());
        }
    }
    found
}

#[test]
fn every_kind_of_fault_names_tests_that_there_are() {
    let sources = sources(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../.."));
    for [kind, named] in kinds() {
        let tests: Vec<_> = named.split('`').skip(1).step_by(2).collect();
        assert!(!tests.is_empty(), "{kind}");
        for test in tests {
            let function = format!("fn {test}(");
            assert!(sources.iter().any(|source| source.contains(&function)), "{test}");
        }
    }
}

#[test]
fn no_rule_is_left_out_of_the_suite() {
    let topics = [
        ("basics", include_str!("../src/basics.rs")),
        ("clocks", include_str!("../src/clocks.rs")),
        ("naming", include_str!("../src/naming.rs")),
        ("transactions", include_str!("../src/transactions.rs")),
        ("wakes", include_str!("../src/wakes.rs")),
        ("streams", include_str!("../src/streams.rs")),
        ("consumers", include_str!("../src/consumers.rs")),
        ("ordering", include_str!("../src/ordering.rs")),
        ("subscribing", include_str!("../src/subscribing.rs")),
        ("queues", include_str!("../src/queues.rs")),
        ("claims", include_str!("../src/claims.rs")),
        ("dispatching", include_str!("../src/dispatching.rs")),
        ("dying", include_str!("../src/dying.rs")),
        ("waiting", include_str!("../src/waiting.rs")),
        ("working", include_str!("../src/working.rs")),
        ("settings", include_str!("../src/settings.rs")),
        ("recovering", include_str!("../src/recovering.rs")),
        ("slices", include_str!("../src/slices.rs")),
        ("reviving", include_str!("../src/reviving.rs")),
        ("handlers", include_str!("../src/handlers.rs")),
        ("steps", include_str!("../src/steps.rs")),
        ("shared_keys", include_str!("../src/shared_keys.rs")),
        ("listing", include_str!("../src/listing.rs")),
        ("undoing", include_str!("../src/undoing.rs")),
        ("troubles", include_str!("../src/troubles.rs")),
        ("lock_lines", include_str!("../src/lock_lines.rs")),
        ("locks", include_str!("../src/locks.rs")),
        ("schedules", include_str!("../src/schedules.rs")),
        ("inspecting", include_str!("../src/inspecting.rs")),
        ("combining", include_str!("../src/combining.rs")),
        ("journals", include_str!("../src/journals.rs")),
        ("idempotency", include_str!("../src/idempotency.rs")),
        ("keys", include_str!("../src/keys.rs")),
        ("repairing", include_str!("../src/repairing.rs")),
        ("operating", include_str!("../src/operating.rs")),
        ("declaring", include_str!("../src/declaring.rs")),
        ("tenants", include_str!("../src/tenants.rs")),
        ("maintenance", include_str!("../src/maintenance.rs")),
    ];
    esker_testing::rules::all_are_listed(include_str!("../src/lib.rs"), &topics);
}

#[test]
fn cj_04_the_page_has_the_same_operations_for_both_databases() {
    for database in ["PostgreSQL", "SQLite"] {
        let all = statements(database);
        assert!(all.len() > 10, "{all:?}");
        for operation in [
            "enqueue_job",
            "enqueue_delivery",
            "publish_event",
            "notify_listeners",
            "save_offset",
        ] {
            assert!(
                all.iter().any(|one| one.sql.contains(operation)),
                "{database} {operation}"
            );
        }
        assert!(all.iter().filter(|one| one.answer.is_some()).count() > 3);
    }
}
