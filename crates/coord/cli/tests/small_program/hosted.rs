//! The program on a PostgreSQL server that somebody else administers.

mod advice;
mod locked_jobs;
mod snapshots;

use std::{env, path::Path, process::Command};

use esker_testing::postgres::Server;
use serde_json::Value;
use tempfile::{TempDir, tempdir};

/// A server, and an operator's working folder.
struct Site {
    server: Server,
    folder: TempDir,
}

impl Site {
    /// Starts a server with the role `app`, which has no rights.
    fn start(settings: &str) -> Self {
        let server = Server::start_with(settings, &[]);
        server.ask("CREATE ROLE app LOGIN");
        Self {
            server,
            folder: tempdir().unwrap(),
        }
    }

    /// Also creates a store that `app` may use.
    fn with_store(settings: &str) -> Self {
        let site = Self::start(settings);
        site.ok(&site.server.admin(), "migrate --grant app");
        site
    }

    fn url(&self, role: &str) -> String {
        self.server.admin().replace("postgres@", &format!("{role}@"))
    }

    fn run(&self, url: &str, line: &str) -> (i32, String) {
        let args: Vec<_> = line.split(' ').chain(["--store", url]).collect();
        crate::run(&self.folder, None, &args)
    }

    fn ok(&self, url: &str, line: &str) -> String {
        let (code, output) = self.run(url, line);
        assert_eq!(code, 0, "{output}");
        output
    }

    fn error(&self, url: &str, line: &str) -> String {
        let (code, output) = self.run(url, line);
        assert_ne!(code, 0, "{output}");
        output
    }

    fn finding(&self, url: &str, check: &str) -> Value {
        let (_, output) = self.run(url, "doctor --json");
        let report: Value = serde_json::from_str(output.lines().next().unwrap()).unwrap();
        let mut findings = report["checks"].as_array().unwrap().iter();
        findings
            .find(|finding| finding["check"] == check)
            .expect(&output)
            .clone()
    }

    fn is_ok(&self, url: &str, check: &str) -> bool {
        self.finding(url, check)["status"] == "ok"
    }

    fn remedy(&self, url: &str, check: &str) -> String {
        let finding = self.finding(url, check);
        finding["remedy"]
            .as_str()
            .unwrap_or_else(|| panic!("{finding}"))
            .to_owned()
    }

    /// Runs a line as an operator would paste it.
    fn shell(&self, line: &str) {
        let programs = Path::new(env!("CARGO_BIN_EXE_esker-jobs")).parent().unwrap();
        let path = format!("{}:{}", programs.display(), env::var("PATH").unwrap());
        let mut shell = Command::new("sh");
        shell
            .args(["-c", line])
            .env("PATH", path)
            .current_dir(&self.folder);
        let done = shell.output().unwrap();
        assert!(done.status.success(), "{line}: {done:?}");
    }
}

/// Returns the text between backticks that begins with `start`.
fn quoted<'m>(message: &'m str, start: &str) -> &'m str {
    let mut quotes = message.split('`').skip(1).step_by(2);
    quotes.find(|quote| quote.starts_with(start)).expect(message)
}
