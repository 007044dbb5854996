//! Runs the README's quick starts, and pages like them, in their order and in one empty folder.
//!
//! - A `console` block has commands, each followed by its output. `…` matches any part of a line.
//! - A command that `# runs until Ctrl-C` runs to the end of the test. Its log on standard error is not compared.
//! - A block that begins with `# Save as NAME` is a file.
//! - An `sh` block builds and installs. The test's program and the Python package's sources take its place.

use std::{
    env, fs,
    io::{BufRead as _, BufReader},
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::mpsc::{self, Receiver, RecvTimeoutError},
    thread,
    time::Duration,
};

use rustix::process::{Pid, Signal, kill_process};

use crate::{PROGRAM, root};

const DEFAULT_ADDRESS: &str = "127.0.0.1:7447";
/// Fails a test that hangs.
const OUTPUT_TIMEOUT: Duration = Duration::from_mins(2);

/// A started command. Dropping it kills the process.
struct Process {
    command: String,
    child: Child,
    lines: Receiver<String>,
}

impl Process {
    /// Returns `None` at the end of the output.
    fn next_line(&self) -> Option<String> {
        let line = self.lines.recv_timeout(OUTPUT_TIMEOUT);
        assert_ne!(line, Err(RecvTimeoutError::Timeout), "`{}` hangs", self.command);
        line.ok()
    }

    /// Waits for a successful exit without further output.
    fn finish(mut self) {
        assert_eq!(
            self.next_line(),
            None,
            "`{}` prints more than the page shows",
            self.command
        );
        assert_eq!(self.child.wait().unwrap().code(), Some(0), "{}", self.command);
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// The reader's folder, and the commands that still run there.
struct Shell {
    folder: PathBuf,
    /// Replaces the default address. The port is 0 until the relay has chosen one.
    address: String,
    background: Vec<Process>,
}

impl Shell {
    fn spawn(&self, command: &str, redirection: &str) -> Process {
        let programs = Path::new(PROGRAM).parent().unwrap();
        let command = command.replace(DEFAULT_ADDRESS, &self.address);
        // The program warns of variables that it does not know, such as the package's.
        let (variable, value) = if command.starts_with("python") {
            ("ESKER_PROGRAM", PROGRAM)
        } else {
            ("ESKER_LISTEN", self.address.as_str())
        };
        let mut child = Command::new("sh")
            .args(["-c", &format!("exec {redirection} {command}")])
            .current_dir(&self.folder)
            .env_clear()
            .envs(env::vars_os().filter(|(name, _)| !name.to_string_lossy().starts_with("ESKER_")))
            .env(
                "PATH",
                format!("{}:{}", programs.display(), env::var("PATH").unwrap()),
            )
            .env(variable, value)
            .env("PYTHONPATH", root().join("packages/python/src"))
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let output = BufReader::new(child.stdout.take().unwrap());
        let (sender, lines) = mpsc::channel();
        thread::spawn(move || output.lines().try_for_each(|line| sender.send(line.unwrap())));
        Process {
            command,
            child,
            lines,
        }
    }

    /// Runs the first line of a transcript, and compares its output with the other lines.
    fn run(&mut self, transcript: &str) {
        let mut lines = transcript.lines();
        let command = lines.next().unwrap();
        let keeps_running = command.ends_with("# runs until Ctrl-C");
        let process = self.spawn(command, if keeps_running { "" } else { "2>&1" });
        for expected in lines {
            let Some(line) = process.next_line() else {
                panic!("`{command}` ended before it printed: {expected}");
            };
            if let Some(address) = line.strip_prefix("listening on ws://") {
                address.clone_into(&mut self.address);
            }
            let line = line.replace(&self.address, DEFAULT_ADDRESS);
            assert!(
                matches(expected, &line),
                "$ {command}\n   page: {expected}\nprinted: {line}"
            );
        }
        if keeps_running {
            self.background.push(process);
        } else {
            process.finish();
        }
    }
}

fn matches(pattern: &str, line: &str) -> bool {
    let Some((prefix, pattern)) = pattern.split_once('…') else {
        return pattern == line;
    };
    line.strip_prefix(prefix).is_some_and(|rest| {
        (0..=rest.len())
            .filter_map(|start| rest.get(start..))
            .any(|suffix| matches(pattern, suffix))
    })
}

/// Runs the blocks of a text in an empty folder. Returns the number of commands, and of those that ran until Ctrl-C.
fn run_blocks(section: &str) -> (usize, usize) {
    let parent = tempfile::tempdir().unwrap();
    symlink(root(), parent.path().join("esker")).unwrap();
    let mut shell = Shell {
        folder: parent.path().join("try-esker"),
        address: "127.0.0.1:0".to_owned(),
        background: Vec::new(),
    };
    fs::create_dir(&shell.folder).unwrap();

    let mut commands = 0;
    for block in section.split("```").skip(1).step_by(2) {
        match block.split_once('\n').unwrap() {
            ("console", _) => {
                for transcript in block.split("\n$ ").skip(1) {
                    shell.run(transcript);
                    commands += 1;
                }
            }
            ("sh", script) => {
                // A path with `*` names the result of a build.
                let is_source = |word: &&str| word.starts_with("../esker/") && !word.contains('*');
                for path in script.split_whitespace().filter(is_source) {
                    assert!(shell.folder.join(path).exists(), "{path} does not exist");
                }
            }
            (_, code) => {
                let name = code.lines().next().unwrap().strip_prefix("# Save as ");
                fs::write(shell.folder.join(name.expect("a file needs a name")), code).unwrap();
            }
        }
    }
    let running = shell.background.len();
    for process in shell.background {
        kill_process(Pid::from_child(&process.child), Signal::INT).unwrap();
        process.finish();
    }
    (commands, running)
}

#[test]
#[ignore = "needs Python"]
fn the_quick_starts_of_the_readme_run_in_their_order() {
    let readme = fs::read_to_string(root().join("README.md")).unwrap();
    let section = readme
        .split("\n## ")
        .find(|section| section.starts_with("Quick starts\n"))
        .unwrap();
    let (commands, running) = run_blocks(section);
    assert_eq!(commands, readme.matches("\n$ ").count(), "a command was not run");
    assert_eq!(running, 2, "the relay and the worker should be running");
}

#[test]
fn the_commands_for_users_of_quartz_geode_and_alkstore_run_in_their_order() {
    let page = fs::read_to_string(root().join("docs/reference/other-libraries.md")).unwrap();
    assert_eq!(run_blocks(&page), (page.matches("\n$ ").count(), 1));
}

#[test]
fn only_an_ellipsis_matches_other_text() {
    assert!(matches("3 stored in … s…", "3 stored in 0.1 s"));
    assert!(!matches("3 stored in … s", "13 stored in 0.1 s"));
    assert!(!matches("3 stored in … s", "3 stored in 0.1 s, 1 lost"));
    assert!(!matches("2", "20"));
}
