//! The list of commands, and shell completions (RELAY-84).

use std::process::Command;

use crate::support::{Done, Folder};

#[test]
fn relay_84_help_lists_the_commands_in_groups() {
    for word in ["-h", "--help", "help"] {
        let help = Folder::new().ok(&[word]);
        assert!(help.contains("\n\nModeration commands:\n  admin "), "{help}");
        assert!(!help.contains('\u{1b}'), "{help}");
    }
}

#[test]
fn relay_84_completions_need_no_configuration_and_work_in_bash() {
    let folder = Folder::new();
    folder.write("esker.toml", "not valid");
    for shell in ["bash", "elvish", "fish", "powershell", "zsh"] {
        let script = folder.ok(&["completions", shell]);
        assert!(script.contains("move-in"), "{shell}");
        folder.write(shell, script);
    }
    assert_eq!(folder.run(&["completions", "csh"]).code, Some(2));
    let script = "source ./bash; COMP_WORDS=(esker invite create --us); COMP_CWORD=3
                  _esker esker --us create; echo ${COMPREPLY[@]}";
    let mut bash = Command::new("bash");
    let done = Done::from(
        bash.args(["-c", script])
            .current_dir(folder.path(""))
            .output()
            .unwrap(),
    );
    assert_eq!(done.stdout, "--uses\n", "{done:?}");
}
