//! The scripts with which `./test` finds its tools and selects its tests.

#![cfg(target_os = "linux")]
#![allow(clippy::unwrap_used)]

use std::{fs, path::Path, process::Command};

const MARKED_TESTS: &str = r#"
    fn node() { assert!(std::process::Command::new("node").status().unwrap().success()) }
    #[test] fn plain() {}
    #[test] #[ignore = "slow"] #[should_panic] fn long() { panic!() }
    #[test] #[ignore = "needs Node"] fn client() { node() }
    #[test] #[ignore = "needs PostgreSQL, Node; slow"] fn both() {}
    #[test] #[ignore = "`.ci/full s3` runs it"] fn manual() {}
"#;

/// Runs a script that has the functions of `tools.sh`, and returns all that it prints. `fake NAME CODE` installs a program.
fn bash(folder: &Path, script: &str) -> String {
    let prelude = r#"
        exec 2>&1
        . "$SCRIPTS/tools.sh"
        mkdir -p bin
        PATH=$PWD/bin:$PATH
        fake() { printf '#!/bin/sh\n%s\n' "$2" >"bin/$1"; chmod +x "bin/$1"; }
    "#;
    let output = Command::new("bash")
        .args(["-euc", &format!("{prelude}{script}")])
        .env("SCRIPTS", concat!(env!("CARGO_MANIFEST_DIR"), "/scripts"))
        .env("ESKER_TEST_SCRATCH", folder)
        .env("ESKER_TEST_SPEEDS", "quick")
        .env_remove("ESKER_TEST_MISSING")
        .env_remove("NEXTEST")
        .current_dir(folder)
        .output();
    String::from_utf8(output.unwrap().stdout).unwrap()
}

fn compile(tests: &str) -> tempfile::TempDir {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("marked.rs"), tests).unwrap();
    let script = "rustc --test marked.rs; make_stand_ins stand-ins; fake node true";
    assert_eq!(bash(folder.path(), script), "");
    folder
}

#[test]
fn tests_are_selected_by_their_speed_and_tools() {
    let folder = compile(MARKED_TESTS);
    for (speeds, missing, arguments, expected) in [
        ("quick", "", "", "client plain"),
        ("slow", "", "", "both long"),
        ("quick slow", "", "", "both client long plain"),
        ("quick slow", "PostgreSQL", "", "client long plain"),
        ("quick slow", "Python Node", "", "long plain"),
        ("quick slow", "", "n --skip lo", "client plain"),
        ("quick", "Node", "client", ""),
        ("quick", "", "manual --ignored", "manual"),
    ] {
        let script = format!(
            r#"export ESKER_TEST_SPEEDS='{speeds}' ESKER_TEST_MISSING='{missing}'
            "$SCRIPTS/select-tests" ./marked {arguments} | awk '/ ok$/ {{ print $2 }}' | sort | xargs"#
        );
        assert_eq!(bash(folder.path(), &script).trim(), expected, "{script}");
    }

    let skipped_by_nextest = r#""$SCRIPTS/select-tests" ./marked --list --format terse --ignored"#;
    let printed = bash(folder.path(), skipped_by_nextest);
    assert_eq!(printed, "both: test\nlong: test\nmanual: test\n");
}

#[test]
fn a_missing_or_misspelt_mark_fails_the_run() {
    for (mark, expected) in [
        ("", "this test lacks the mark: needs Node"),
        (r#"#[ignore = "needs Nod"]"#, "client would never run"),
        ("#[ignore]", "client would never run"),
    ] {
        let folder = compile(&MARKED_TESTS.replace(r#"#[ignore = "needs Node"]"#, mark));
        let printed = bash(
            folder.path(),
            r#""$SCRIPTS/select-tests" ./marked || echo failed"#,
        );
        assert!(printed.contains(expected), "{printed}");
        assert!(printed.ends_with("\nfailed\n"), "{printed}");
    }
}

#[test]
fn an_old_or_incomplete_tool_counts_as_missing() {
    let folder = tempfile::tempdir().unwrap();
    for (node, python, expected) in [
        ("v26.0.0", "echo Python 3.11.0", ""),
        ("v28.1.0", "echo Python 3.9.2", "Python"),
        ("v24.18.3", "echo Python 3.10.12", "Node Python"),
        // Without `python3-venv`, only this call succeeds.
        (
            "v18.20.4",
            "echo Python 3.11.2; [ $1 = --version ]",
            "Node Python",
        ),
    ] {
        let script = format!(
            "fake npm true; fake node 'echo {node}'; fake python3 '{python}'
            find_missing_tools Node Python; echo $missing_tools"
        );
        assert_eq!(bash(folder.path(), &script).trim(), expected, "{script}");
    }
}

#[test]
fn apt_installs_in_one_step_and_micromamba_gets_what_apt_lacks() {
    let folder = tempfile::tempdir().unwrap();
    let script = r#"
        has_tool() { grep -qis "$1" installed; }
        fake id 'echo 0'
        fake apt-cache 'case $2 in nodejs) v=18.20.4;; chromium) v="(none)";; *) v=1:15.1;; esac; echo "  Candidate: $v"'
        fake apt-get 'echo "$*" >>installed'
        fake micromamba 'echo "$*" >>installed'
        install_tools PostgreSQL Python Node Chromium
        echo "missing: $missing_tools"
    "#;

    let printed = bash(folder.path(), script);
    assert_eq!(
        printed.lines().map(str::trim).collect::<Vec<_>>(),
        [
            "== installing with apt: postgresql python3 python3-venv",
            "== installing with micromamba: nodejs=26",
            "missing: Chromium",
        ]
    );
}
