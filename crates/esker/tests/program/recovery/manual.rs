//! Runs the commands of `docs/relay/recovery.md`, in their order (RELAY-110).

use std::{path::Path, process::Command};

use esker_testing::postgres::Server;

use super::{COMMUNITY, damage, folder, names, notes, offer, sign};
use crate::support::{Relay, until};

const PAGE: &str = include_str!("../../../../../docs/relay/recovery.md");

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn relay_110_the_commands_of_the_page_on_recovery_work() {
    let (server, program) = (Server::start(), Path::new(env!("CARGO_BIN_EXE_esker")));
    let path = format!(
        "{}:{}",
        program.parent().unwrap().display(),
        std::env::var("PATH").unwrap()
    );
    let mut ran = 0;
    for section in PAGE.split("\n## ").filter(|section| section.contains("\n$ ")) {
        let is_postgres = section.contains("$ pg_");
        let store = if is_postgres {
            server.admin()
        } else {
            "esker.db".into()
        };
        let folder = folder(&format!(
            "store = '{store}'\n{COMMUNITY}backup.enabled = {}",
            !is_postgres
        ));
        folder.pipe(&["import", "-"], &crate::support::lines(&notes("victim", 1)));
        let relay = Relay::start(&folder, &[]);
        offer(&relay, &notes("kept", 3)).await;
        if section.starts_with("A room was deleted") {
            for room in ["h gardening", "h spam"] {
                offer(&relay, &[9007, 9008].map(|kind| sign(1, kind, &[room], ""))).await;
            }
        }
        let backups = || names(&folder.path("esker.db-backups"));
        until(async || is_postgres || backups().first().is_some_and(|name| !name.contains("unverified")))
            .await;
        assert!(relay.stop().success());
        if section.starts_with("An event is damaged") {
            damage(&folder.path("esker.db"), "victim");
        }
        for line in section.lines().filter_map(|line| line.strip_prefix("$ ")) {
            let line = line
                .replace("sudo systemctl", "true")
                .replace("sudo ", "")
                .replace("$(date +%F)", "2026-12-29")
                .replace("/var/lib/esker/", "")
                .replace("esker-000012-2026-12-29-5f3a90c1.db", &backups().concat())
                .replace("postgres://esker@db/esker", &server.admin())
                .replace(
                    "postgres://esker@db/",
                    server.admin().trim_end_matches("postgres"),
                );
            let done = Command::new("sh")
                .args(["-c", &line])
                .env("PATH", &path)
                .current_dir(folder.path(""))
                .output()
                .unwrap();
            let expected = line
                .split_once("# exits with ")
                .map_or(0, |(_, code)| code[..1].parse().unwrap());
            assert_eq!(done.status.code(), Some(expected), "{line}: {done:?}");
            ran += 1;
        }
    }
    assert_eq!(ran, PAGE.matches("\n$ ").count());
}
