//! Runs the example in a crate's README as its reader would run it.

use std::{
    env, fs,
    io::{BufRead as _, BufReader, Lines},
    path::{Path, PathBuf},
    process::{Child, ChildStdout, Command, Stdio},
};

/// A running example. Dropping it kills it.
pub struct Example {
    child: Child,
    printed: Lines<BufReader<ChildStdout>>,
}

/// The program of an example that Cargo has built with this test.
pub fn example_path(name: &str) -> PathBuf {
    // The test lies somewhere below the folder of its profile, which has the examples.
    let test = env::current_exe().expect("the test has a path");
    let mut folders = test.ancestors().map(|folder| folder.join("examples"));
    let folder = folders.find(|folder| folder.is_dir());
    folder.expect("the examples are built").join(name)
}

impl Example {
    /// Starts the example with this name in a folder. Its code must be the same as in the README of the tested crate.
    pub fn start(name: &str, folder: &Path, database_url: &str) -> Self {
        let package = env::var("CARGO_MANIFEST_DIR").expect("cargo runs the test");
        let read = |file: &str| fs::read_to_string(Path::new(&package).join(file)).expect("the file exists");
        let code = read(&format!("examples/{name}.rs"));
        assert!(
            read("README.md").contains(code.split_once("\n\n").expect("a heading").1),
            "{name} differs from the README"
        );

        let mut command = Command::new(example_path(name));
        command
            .current_dir(folder)
            .env("DATABASE_URL", database_url)
            .stdout(Stdio::piped());
        let mut child = command.spawn().expect("the example starts");
        let printed = BufReader::new(child.stdout.take().expect("a pipe")).lines();
        Self { child, printed }
    }

    /// Waits for a line with this text.
    pub fn prints(&mut self, text: &str) {
        assert!(
            self.printed
                .any(|line| line.is_ok_and(|line| line.contains(text))),
            "the example ended before {text:?}"
        );
    }

    /// Sends SIGTERM, after which the example must exit successfully.
    pub fn stop(mut self) {
        let kill = format!("kill {}", self.child.id());
        assert!(
            Command::new("sh")
                .args(["-c", &kill])
                .status()
                .expect("a shell")
                .success()
        );
        assert!(self.child.wait().expect("the example ends").success());
    }
}

impl Drop for Example {
    fn drop(&mut self) {
        let _ended = self.child.kill().and_then(|()| self.child.wait());
    }
}
