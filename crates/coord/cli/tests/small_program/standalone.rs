//! The program on its own: its dependencies, its help and its choice of a store (CI-08).

use std::process::Command;

use tempfile::tempdir;

use super::{run, words};

#[test]
fn ci_08_the_small_program_depends_on_nothing_of_nostr() {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args("tree --frozen --package esker-jobs --edges normal,build --prefix none".split(' '));
    let tree = String::from_utf8(cargo.output().unwrap().stdout).unwrap();
    let has = |name| tree.lines().any(|line| line.starts_with(name));
    assert!(has("esker-coord-sqlite"), "{tree}");
    for name in [
        "esker-nostr",
        "esker-events",
        "esker-relay",
        "secp256k1",
        "tantivy",
        "zstd",
    ] {
        assert!(!has(name), "{name}");
    }
}

#[test]
fn ci_08_help_and_errors_speak_of_the_small_program() {
    let folder = tempdir().unwrap();
    for line in [
        "--help",
        "queue --help",
        "queue enqueue",
        "worker --help",
        "completions --help",
        "queue list",
        "start",
    ] {
        let (_, text) = run(&folder, None, &words(line));
        assert!(
            text.contains("esker-jobs ") || text.contains("ESKER_STORE"),
            "{text}"
        );
        assert!(!text.contains("esker ") && !text.contains("relay"), "{text}");
    }
}

#[test]
fn ci_08_the_flag_overrides_the_variable() {
    let folder = tempdir().unwrap();
    run(&folder, Some("variable.db"), &["migrate", "--store", "flag.db"]);
    let exists = ["flag.db", "variable.db"].map(|name| folder.path().join(name).exists());
    assert_eq!(exists, [true, false]);
}
