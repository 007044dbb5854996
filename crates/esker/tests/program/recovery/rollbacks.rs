//! Each way in which a store can go back, crossed with each reader (DB-12, 23, 24, STORE-L05, CX-12).
//!
//! Every cell goes back twice to the same copy. A reader must get all later events, or an error.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    process::Command,
};

use esker_db_sqlite::rusqlite::{Connection, MAIN_DB, backup::Progress};
use esker_nostr::Event;
use esker_testing::{
    postgres::Server,
    relay::{Script, ScriptedRelay},
};
use serde_json::{Value, json};

use super::{ask, document, hooked_jobs, ids, notes, sql};
use crate::support::{Client, Folder, Relay, RunningProgram, patiently, until};

#[derive(Debug, Clone, Copy, PartialEq)]
enum Way {
    Restore,
    /// A backup of Esker, copied over the store.
    Copy,
    VacuumInto,
    /// `.backup` and `.restore` of SQLite's shell.
    BackupApi,
    /// The files as they were before commits that were never flushed.
    PowerCut,
    /// The whole folder, which leaves no sign.
    Folder,
    Dump,
    PointInTime,
    Promotion,
    DiskSnapshot,
}

struct Cell {
    way: Way,
    folder: Folder,
    /// The primary comes first.
    servers: Vec<Server>,
    mirror: ScriptedRelay,
}

impl Cell {
    fn new(way: Way) -> Self {
        let mut servers = Vec::new();
        if matches!(
            way,
            Way::Dump | Way::PointInTime | Way::Promotion | Way::DiskSnapshot
        ) {
            servers.push(Server::start());
            for _ in 0..usize::from(way != Way::Dump) + usize::from(way == Way::Promotion) {
                servers.push(servers[0].standby());
            }
        }
        let store = match way {
            Way::Promotion => Server::url_of_primary(&servers.iter().collect::<Vec<_>>()),
            _ => servers
                .first()
                .map_or_else(|| "esker.db".to_owned(), Server::admin),
        };
        let mirror = ScriptedRelay::new(Script::default());
        let folder = super::folder(&format!(
            "store = '{store}'\nlog.level = 'error'\n[[mirror]]\nurl = '{}'\ndirection = 'up'\n[[hook]]\nname = 'h'\nqueue = 'hooked'",
            mirror.listen()
        ));
        Self {
            way,
            folder,
            servers,
            mirror,
        }
    }

    fn tool(&self, program: &str, args: &[&str]) {
        let mut command = Command::new(program);
        let done = command
            .args(["-d", &self.servers[0].admin()])
            .args(args)
            .arg(self.folder.path("saved"))
            .output()
            .unwrap();
        assert!(done.status.success(), "{done:?}");
    }

    fn save(&self) {
        let (store, saved) = (self.folder.path("esker.db"), self.folder.path("saved"));
        match self.way {
            Way::Restore | Way::Copy => drop(self.folder.ok(&["backup", "saved"])),
            Way::VacuumInto => sql(&store, &format!("VACUUM INTO '{}'", saved.display())),
            Way::BackupApi => Connection::open(store)
                .unwrap()
                .backup(MAIN_DB, saved, None::<fn(Progress)>)
                .unwrap(),
            Way::PowerCut | Way::Folder => drop(fs::copy(store, saved).unwrap()),
            Way::Dump => self.tool("pg_dump", &["-Fc", "-f"]),
            _ => self.servers[1..].iter().for_each(|copy| {
                copy.catch_up_with(&self.servers[0]);
                copy.stop("fast");
            }),
        }
    }

    fn go_back(&self, round: usize, is_running: bool) {
        let (store, saved) = (self.folder.path("esker.db"), self.folder.path("saved"));
        match self.way {
            Way::Restore => drop(self.folder.ok(&["restore", "saved"])),
            Way::BackupApi => Connection::open(store)
                .unwrap()
                .restore(MAIN_DB, saved, None::<fn(Progress)>)
                .unwrap(),
            Way::Copy | Way::VacuumInto | Way::PowerCut | Way::Folder => {
                for name in ["esker.db-wal", "esker.db-shm"] {
                    let _ = fs::remove_file(self.folder.path(name));
                }
                fs::copy(saved, store).unwrap();
            }
            Way::Dump => self.tool("pg_restore", &["--clean", "--if-exists", "--single-transaction"]),
            Way::Promotion => self.servers[round].fail_over_to(&self.servers[round + 1]),
            _ => self.servers[0].restore(&self.servers[1], self.way == Way::PointInTime),
        }
        if matches!(self.way, Way::Folder | Way::DiskSnapshot) && !is_running {
            let _ = fs::remove_file(self.folder.path("esker.db-seen"));
            self.folder.ok(&["restore", "--in-place"]);
        }
    }

    /// A fence, and the offset of a stream.
    fn counters(&self) -> [i64; 2] {
        let fence = self
            .folder
            .ok(&["lock", "run", "job", "--", "sh", "-c", "echo $ESKER_FENCE"]);
        [fence, self.folder.ok(&["stream", "publish", "orders", "x"])]
            .map(|number| number.trim().parse().unwrap())
    }

    fn follow(&self) -> RunningProgram {
        let output = File::options()
            .append(true)
            .create(true)
            .open(self.folder.path("followed"))
            .unwrap();
        RunningProgram(
            self.folder
                .esker(["follow", "--consumer", "f", "--from", "start"])
                .stdout(output)
                .spawn()
                .unwrap(),
        )
    }

    /// Publishes events, and waits until each reader that needs no client has them.
    async fn publish(&self, relay: &Relay, follower: &mut RunningProgram, events: &[Event]) {
        let mut client = Client::connect(relay).await;
        for event in events {
            until(async || client.offer(event).await.is_ok()).await;
        }
        let has_all = |text: &str| ids(events).iter().all(|id| text.contains(id));
        until(async || {
            if let Some(ended) = follower.0.try_wait().unwrap() {
                assert!(!ended.success());
                *follower = self.follow();
            }
            has_all(&String::from_utf8_lossy(&self.folder.read("followed")))
        })
        .await;
        until(async || has_all(&self.mirror.ids().concat())).await;
        until(async || has_all(&hooked_jobs(&self.folder))).await;
    }
}

/// The ids of a `CHANGES`, and its last offset. `None` for an error.
async fn changes(relay: &Relay, query: Value) -> Option<(BTreeSet<String>, Value)> {
    let (mut client, mut ids) = (Client::connect(relay).await, BTreeSet::new());
    client.send(&json!(["CHANGES", "c", query])).await;
    loop {
        let message = patiently(client.next()).await.unwrap();
        match message[2].as_str().unwrap() {
            "EOSE" => return Some((ids, message[3].clone())),
            "ERR" => return None,
            _ => ids.insert(message[4]["id"].as_str().unwrap().to_owned()),
        };
    }
}

async fn stored(client: &mut Client, filter: Value) -> BTreeSet<String> {
    ask(client, filter)
        .await
        .iter()
        .map(|event| event["id"].as_str().unwrap().to_owned())
        .collect()
}

async fn cross(way: Way, is_running: bool) {
    let (cell, kept) = (Cell::new(way), notes("kept", 5));
    let mut relay = Relay::start(&cell.folder, &[]);
    let mut follower = cell.follow();
    cell.publish(&relay, &mut follower, &kept).await;
    cell.counters();
    assert!(relay.stop().success() && follower.stop() == Some(0));
    cell.save();
    (relay, follower) = (Relay::start(&cell.folder, &[]), cell.follow());
    let mut lost = notes("lost", 10);
    cell.publish(&relay, &mut follower, &lost).await;
    for round in 0..2 {
        let counters = [cell.counters(), cell.counters()][1];
        let (epoch, (_, offset)) = (
            document(&relay)["epoch"].clone(),
            changes(&relay, json!({})).await.unwrap(),
        );
        assert!(epoch.is_string());
        let mut live = Client::connect(&relay).await;
        assert_eq!(
            stored(&mut live, json!({ "kinds": [1] })).await,
            ids(kept.iter().chain(&lost))
        );
        if !is_running {
            drop(live);
            assert!(relay.stop().success() && follower.stop() == Some(0));
            cell.go_back(round, false);
            (relay, follower) = (Relay::start(&cell.folder, &[]), cell.follow());
            live = Client::connect(&relay).await;
            stored(&mut live, json!({ "kinds": [1] })).await;
        } else if cell.servers.is_empty() {
            cell.go_back(round, true);
            until(async || relay.process.try_wait().unwrap().is_some()).await;
            assert!(!relay.process.wait().unwrap().success());
            until(async || follower.0.try_wait().unwrap().is_some()).await;
            (relay, follower) = (Relay::start(&cell.folder, &[]), cell.follow());
            live = Client::connect(&relay).await;
            stored(&mut live, json!({ "kinds": [1] })).await;
        } else {
            cell.go_back(round, true);
        }

        // They outnumber the lost ones, so their offsets would pass those.
        let word = ["fresh", "newer"][round];
        let fresh = notes(word, 15 + 10 * i64::try_from(round).unwrap());
        cell.publish(&relay, &mut follower, &fresh).await;
        let mut delivered = BTreeSet::new();
        while delivered.len() < fresh.len() {
            delivered.insert(
                patiently(live.next()).await.unwrap()[2]["id"]
                    .as_str()
                    .unwrap()
                    .to_owned(),
            );
        }
        assert_eq!(delivered, ids(&fresh));
        assert_eq!(
            changes(&relay, json!({ "since": offset })).await.unwrap().0,
            ids(&fresh)
        );
        let resumed = changes(&relay, json!({ "since": offset, "epoch": epoch })).await;
        assert!(resumed.is_none_or(|(found, _)| found == ids(&fresh)));
        until(async || {
            changes(&relay, json!({ "epoch": document(&relay)["epoch"] }))
                .await
                .is_some()
        })
        .await;
        let mut client = Client::connect(&relay).await;
        assert_eq!(
            stored(&mut client, json!({ "kinds": [1] })).await,
            ids(kept.iter().chain(&fresh))
        );
        assert_eq!(
            stored(&mut client, json!({ "ids": ids(&lost) })).await,
            BTreeSet::new()
        );
        for (word, events) in [
            (word, &fresh[..]),
            ("kept", &kept),
            (["lost", "fresh"][round], &[]),
        ] {
            assert_eq!(
                stored(&mut client, json!({ "search": word })).await,
                ids(events),
                "{word}"
            );
        }
        let later = cell.counters();
        assert!(
            later[0] > counters[0] && later[1] > counters[1],
            "{counters:?} {later:?}"
        );
        lost = fresh;
    }
    cell.folder.ok(&["check"]);
}

macro_rules! cells {
    ($($(#[$mark:meta])? fn $name:ident: $way:ident, $is_running:literal;)*) => {$(
        #[tokio::test(flavor = "multi_thread")]
        $(#[$mark])?
        async fn $name() {
            Box::pin(cross(Way::$way, $is_running)).await;
        }
    )*};
}

cells! {
    fn relay_104_every_reader_goes_on_after_a_restore: Restore, false;
    #[ignore = "slow"]
    fn db_23_every_reader_goes_on_after_a_backup_is_copied_back: Copy, false;
    fn db_24_every_reader_goes_on_after_a_backup_is_copied_over_a_running_relay: Copy, true;
    #[ignore = "slow"]
    fn db_23_every_reader_goes_on_after_vacuum_into: VacuumInto, false;
    #[ignore = "slow"]
    fn db_24_every_reader_goes_on_after_vacuum_into_under_a_running_relay: VacuumInto, true;
    #[ignore = "slow"]
    fn db_23_every_reader_goes_on_after_the_backup_api: BackupApi, false;
    #[ignore = "slow"]
    fn db_24_every_reader_goes_on_after_the_backup_api_under_a_running_relay: BackupApi, true;
    #[ignore = "slow"]
    fn db_23_every_reader_goes_on_after_a_power_cut_has_lost_commits: PowerCut, false;
    #[ignore = "slow"]
    fn relay_104_every_reader_goes_on_after_a_folder_is_restored_in_place: Folder, false;
    #[ignore = "needs PostgreSQL"]
    fn db_12_every_reader_goes_on_after_a_dump: Dump, false;
    #[ignore = "needs PostgreSQL; slow"]
    fn db_12_every_reader_goes_on_after_a_dump_under_a_running_relay: Dump, true;
    #[ignore = "needs PostgreSQL; slow"]
    fn db_12_every_reader_goes_on_after_point_in_time_recovery: PointInTime, false;
    #[ignore = "needs PostgreSQL; slow"]
    fn db_12_every_reader_goes_on_after_point_in_time_recovery_under_a_running_relay: PointInTime, true;
    #[ignore = "needs PostgreSQL; slow"]
    fn db_12_every_reader_goes_on_after_a_promotion: Promotion, false;
    #[ignore = "needs PostgreSQL; slow"]
    fn db_12_every_reader_goes_on_after_a_promotion_under_a_running_relay: Promotion, true;
    #[ignore = "needs PostgreSQL; slow"]
    fn relay_104_every_reader_goes_on_after_a_disk_snapshot_is_restored_in_place: DiskSnapshot, false;
    #[ignore = "needs PostgreSQL; slow"]
    fn db_12_every_reader_goes_on_after_a_disk_snapshot_under_a_running_relay: DiskSnapshot, true;
}
