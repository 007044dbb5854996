//! A feature that only Linux has says so elsewhere (RELAY-93). `.ci/parts/portable` runs the other side.

use crate::support::{Folder, Relay};

const IS_LINUX: bool = cfg!(all(target_os = "linux", not(esker_portable)));

#[test]
fn relay_93_a_missing_feature_is_named() {
    let folder = Folder::new();
    let relay = Relay::start(&folder, &[]);
    let listen = format!("listen={}", relay.address());

    let second = folder.run(&["serve", "--set", &listen, "--store", "memory:"]);
    assert_eq!(second.code, Some(1));
    assert_eq!(second.stderr.contains("only Linux"), !IS_LINUX, "{second:?}");

    let report = folder.run(&["doctor", "--set", &listen]).stdout;
    let files = report.lines().find(|line| line.contains("open files")).unwrap();
    assert_eq!(files.contains("needs Linux"), !IS_LINUX, "{report}");
}
