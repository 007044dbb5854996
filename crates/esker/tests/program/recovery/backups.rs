//! The backups that a relay makes (RELAY-106).

use esker_testing::postgres::Database;

use super::{damage, folder, health, ids, ids_in, names, notes, offer};
use crate::support::{Folder, Relay, lines, until};

const OFTEN: &str =
    "search.enabled = false\nlog.level = 'error'\n[backup]\nenabled = true\ninterval_secs = 1\nkeep = 2\n";

/// The number of each finished backup, and whether it is damaged.
fn backups(folder: &Folder) -> Vec<(u64, bool)> {
    let names = names(&folder.path("esker.db-backups"));
    let finished = names
        .iter()
        .filter(|name| name.starts_with("esker-") && name.rsplit('.').next() == Some("db"));
    finished
        .map(|name| (name[6..12].parse().unwrap(), name.contains("damaged")))
        .collect()
}

#[tokio::test]
async fn relay_106_a_relay_keeps_its_newest_backups_and_no_damaged_one_replaces_them() {
    let (folder, events) = (folder(OFTEN), notes("kept", 3));
    folder.pipe(&["import", "-"], &lines(&notes("victim", 1)));
    std::fs::create_dir(folder.path("esker.db-backups")).unwrap();
    for name in [
        "mine.db",
        "esker-000009-2026-01-01-00000000.unverified.unfinished-1",
    ] {
        folder.write(&format!("esker.db-backups/{name}"), "");
    }
    let relay = Relay::start(&folder, &[]);
    offer(&relay, &events).await;
    let before = backups(&folder).last().map_or(0, |(number, _)| *number);
    until(async || {
        backups(&folder)
            .first()
            .is_some_and(|(number, _)| *number > before + 1)
    })
    .await;
    assert_eq!(health(&relay, "backup")["status"], "ok");
    assert!(
        !relay.has_metric("esker_backup_timestamp_seconds 0")
            && relay.has_metric("esker_health{check=\"backup\"} 0")
    );
    assert!(relay.stop().success());
    let (intact, files) = (backups(&folder), names(&folder.path("esker.db-backups")));
    assert!(
        intact.len() == 2 && files.contains(&"mine.db".into()) && !files.concat().contains("2026-01-01"),
        "{files:?}"
    );
    assert!(
        ids_in(&folder.ok(&["export", "--store", &format!("esker.db-backups/{}", files[0])]))
            .is_superset(&ids(&events))
    );

    damage(&folder.path("esker.db"), "victim");
    let relay = Relay::start(&folder, &[]);
    let expected = |newest: u64| [&intact[..], &[(newest, true)]].concat();
    until(async || (2..100).any(|later| backups(&folder) == expected(intact[1].0 + later))).await;
    assert_eq!(health(&relay, "backup")["status"], "problem");
}

#[tokio::test]
async fn relay_106_a_restart_makes_no_backup_before_its_time_unless_the_last_is_dated_ahead() {
    let folder = folder("search.enabled = false\nbackup.enabled = true");
    for (is_ahead, count) in [(false, 1), (false, 1), (true, 2)] {
        if is_ahead {
            let last = folder
                .path("esker.db-backups")
                .join(&names(&folder.path("esker.db-backups"))[0]);
            let tomorrow = std::time::SystemTime::now() + std::time::Duration::from_hours(24);
            std::fs::File::open(last).unwrap().set_modified(tomorrow).unwrap();
        }
        let relay = Relay::start(&folder, &[]);
        until(async || backups(&folder).len() >= count && health(&relay, "leader")["status"] == "ok").await;
        assert!(relay.stop().success());
        assert_eq!(backups(&folder).len(), count);
    }
}

#[tokio::test]
async fn relay_106_a_new_store_keeps_the_backups_of_a_lost_one_and_warns() {
    let folder = folder(OFTEN);
    folder.pipe(&["import", "-"], &lines(&notes("lost", 1)));
    let relay = Relay::start(&folder, &[]);
    until(async || !backups(&folder).is_empty()).await;
    assert!(relay.stop().success());
    let lost = backups(&folder);
    std::fs::remove_file(folder.path("esker.db")).unwrap();
    let import = || folder.pipe(&["import", "-"], &lines(&notes("new", 1)));
    let refused = import();
    assert!(refused.stderr.contains("esker.db is gone"), "{refused:?}");
    std::fs::remove_file(folder.path("esker.db-seen")).unwrap();
    assert_eq!(import().code, Some(0));
    let relay = Relay::start(&folder, &[]);
    until(async || backups(&folder).last().unwrap().0 > lost.last().unwrap().0 + 3).await;
    assert!(backups(&folder).starts_with(&lost));
    assert_eq!(health(&relay, "backup")["status"], "warning");
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn relay_106_a_backup_that_cannot_be_made_is_reported() {
    let folder = folder(&format!("{OFTEN}folder = 'esker.toml/backups'"));
    let relay = Relay::start(&folder, &[]);
    until(async || health(&relay, "backup")["status"] == "problem").await;
    let database = Database::new();
    assert_eq!(
        health(&Relay::start(&folder, &["--store", &database.url()]), "backup")["status"],
        "warning"
    );
}
