//! The programs that Esker runs end when they should, with their children (RELAY-90).

use std::{fs, io};

use esker_testing::poll_while;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;

use crate::support::{Client, Folder, Relay, RunningProgram, lines, note, signal, until};

/// A script that ignores SIGTERM, and waits for a child that does too.
const STUBBORN: &str = "trap '' TERM; sleep 600 & echo $! >pid; wait";

/// The process whose id a script has written to the file `pid`. Dropping this kills it.
struct Grandchild(i32);

impl Grandchild {
    fn of(folder: &Folder) -> Self {
        let written = || fs::read_to_string(folder.path("pid")).unwrap_or_default();
        poll_while!(!written().ends_with('\n'));
        Self(written().trim().parse().unwrap())
    }

    fn runs(&self) -> bool {
        fs::read_to_string(format!("/proc/{}/stat", self.0)).is_ok_and(|stat| !stat.contains(") Z "))
    }
}

impl Drop for Grandchild {
    fn drop(&mut self) {
        if self.runs() {
            let _ = kill_process(Pid::from_raw(self.0).unwrap(), Signal::KILL);
        }
    }
}

async fn relay_with(folder: &Folder, script: &str, configuration: &str) -> (Relay, Client) {
    folder.write("script", script);
    folder.write("esker.toml", configuration);
    let relay = Relay::start(folder, &[]);
    let client = Client::connect(&relay).await;
    (relay, client)
}

#[tokio::test]
async fn relay_90_a_hung_plugin_is_killed_with_its_children() {
    let folder = Folder::new();
    let (_relay, mut client) = relay_with(
        &folder,
        STUBBORN,
        "[policy]\nplugin = 'sh script argument'\nplugin_secs = 3",
    )
    .await;
    let refusal = client.offer(&note(1, 1_700_000_000, "")).await.unwrap_err();
    assert!(refusal.starts_with("error:"), "{refusal}");
    let child = Grandchild::of(&folder);
    poll_while!(child.runs());
}

#[tokio::test]
async fn relay_23_the_log_of_a_failed_plugin_explains_its_invalid_reply() {
    for (output, explanation) in [
        (
            "{\"id\":\"1\",\"action\":\"allow\"}\ndone\n",
            "unknown variant `allow`",
        ),
        (
            "{\"id\":\"1\",\"Action\":\"accept\"}\ndone\n",
            "missing field `action`",
        ),
        (
            "{\"id\":\"1\",\"action\":\"accept\"}\n",
            "no question has this id",
        ),
        ("{'id': '1', 'action': 'accept'}\n", "key must be a string"),
        ("started\naccept\n", "column 1: accept"),
    ] {
        let folder = Folder::new();
        folder.write("output", output);
        let script = "read -r _; cat output";
        let (mut relay, mut client) = relay_with(&folder, script, "[policy]\nplugin = 'sh script'").await;

        client.offer(&note(1, 1_700_000_000, "")).await.unwrap_err();

        drop(client);
        kill_process(Pid::from_child(&relay.process), Signal::TERM).unwrap();
        let log = io::read_to_string(&mut relay.stderr).unwrap();
        assert!(log.contains(explanation), "{log}");
    }
}

#[tokio::test]
async fn relay_90_no_plugin_or_hook_outlives_its_relay() {
    for configuration in [
        "[policy]\nplugin = 'sh script'\nplugin_secs = 60",
        "[[hook]]\nname = 'h'\nexec = 'sh script'",
    ] {
        for signals in [&[Signal::TERM][..], &[Signal::TERM, Signal::INT]] {
            let folder = Folder::new();
            let note = note(1, 1_700_000_000, "");
            let accept = json!({ "id": esker_nostr::EventFields::id(&note).to_string(), "action": "accept" });
            let script = format!("echo '{accept}'; {STUBBORN}");
            let (mut relay, mut client) = relay_with(&folder, &script, configuration).await;
            client.offer(&note).await.unwrap();
            let child = Grandchild::of(&folder);
            assert!(child.runs());
            for sent in signals {
                signal(&relay.process, *sent);
            }
            client.rest().await;
            relay.process.wait().unwrap();
            poll_while!(child.runs());
        }
    }
}

#[tokio::test]
async fn relay_90_a_hook_that_leaves_a_detached_child_is_done() {
    let folder = Folder::new();
    let script = r#"
        setsid sh -c 'echo $$ >pid; exec sleep 600' &
        until [ -s pid ]; do sleep 0.01; done
        echo "{\"kind\":700$ESKER_ATTEMPT}""#;
    let hook = "[[hook]]\nname = 'h'\nfilter = { kinds = [1] }\nexec = 'sh script'";
    let (_relay, mut client) = relay_with(&folder, script, hook).await;
    client.offer(&note(1, 1_700_000_000, "")).await.unwrap();
    let child = Grandchild::of(&folder);
    until(async || client.count(json!({ "kinds": [7001] })).await == 1).await;
    assert!(child.runs());
}

#[test]
fn cj_23_a_cancelled_program_that_ignores_sigterm_is_killed() {
    let folder = Folder::new();
    folder.ok(&["queue", "enqueue", "q", "job"]);
    let _worker = RunningProgram::start(
        &folder,
        &[
            "queue", "work", "q", "--drain", "0", "--grace", "1s", "--exec", "sh", "-c", STUBBORN,
        ],
    );
    let child = Grandchild::of(&folder);
    assert!(child.runs());
    folder.ok(&["queue", "cancel", "q", "1"]);
    poll_while!(child.runs());
}

#[test]
fn relay_90_a_second_signal_kills_the_command_of_follow() {
    let folder = Folder::new();
    folder.pipe(&["import", "-"], &lines([&note(1, 1_700_000_000, "")]));
    let follower = RunningProgram::start(&folder, &["follow", "--from", "start", "--exec", STUBBORN]);
    let child = Grandchild::of(&folder);
    signal(&follower.0, Signal::TERM);
    assert_eq!(follower.stop(), Some(130));
    poll_while!(child.runs());
}

#[test]
#[ignore = "needs root"]
fn relay_90_a_second_signal_works_if_the_process_group_is_outside_the_pid_namespace() {
    let folder = Folder::new();
    folder.pipe(&["import", "-"], &lines([&note(1, 1_700_000_000, "")]));
    let script = r#"
        "$0" follow --store esker.db --from start --exec "$1" &
        until [ -s pid ]; do sleep 0.01; done
        kill -TERM $!; kill -INT $!; wait $!"#;

    let status = std::process::Command::new("unshare")
        .args(["--pid", "--fork", "--mount-proc", "timeout", "--foreground", "60"])
        .args(["sh", "-c", script, env!("CARGO_BIN_EXE_esker"), STUBBORN])
        .current_dir(folder.path(""))
        .status();
    assert_eq!(status.unwrap().code(), Some(130));
}

#[test]
fn relay_90_a_command_under_a_lock_may_leave_a_service_running() {
    let folder = Folder::new();
    let service = "(until [ -e go ]; do sleep 0.01; done; touch alive) >/dev/null 2>&1 & echo $! >pid";
    folder.ok(&["lock", "run", "l", "--", "sh", "-c", service]);
    let _child = Grandchild::of(&folder);
    folder.write("go", "");
    poll_while!(!folder.path("alive").exists());
}
