//! The health report and the console show what is hidden or about to be deleted (RELAY-170 to 174).

use esker_coord::Clock;
use esker_nostr::{EventFields as _, Keys};
use esker_testing::postgres::Database;
use serde_json::{Value, json};

use super::{COMMUNITY, damage, folder, health, key, names, notes, offer, sign};
use crate::support::{Client, Relay, lines, note, until};

fn page(relay: &Relay, cookie: &str, path: &str) -> String {
    relay.request(&format!("GET /admin{path} HTTP/1.1\r\nCookie: {cookie}"), "")
}

/// Waits until a check's sentence has these words.
async fn finding(relay: &Relay, check: &str, words: &str) -> Value {
    let mut found = Value::Null;
    until(async || {
        found = health(relay, check);
        found["found"].as_str().is_some_and(|text| text.contains(words))
    })
    .await;
    found
}

#[tokio::test]
async fn relay_170_a_retention_typo_is_a_warning_until_it_is_corrected_but_a_ban_is_not() {
    let folder = folder("search.enabled = false\nmoderation.undo_days = 2\n[[retention]]\ndays = 3");
    let mut events = notes("old", 20);
    events.push(note(2, Clock::system().now(), "new"));
    folder.pipe(&["import", "-"], &lines(&events));
    let relay = Relay::start(&folder, &[]);
    let found = finding(
        &relay,
        "quarantine",
        "20 events removed suddenly will be deleted in 1 d 23 h",
    )
    .await;
    assert_eq!(found["status"], "warning");
    assert!(relay.has_metric("esker_quarantined_events 20"));
    let overview = page(&relay, &relay.sign_in(&folder, &[]), "");
    assert!(
        overview.contains("notice warning") && !overview.contains("Healthy"),
        "{overview}"
    );
    let doctor = folder.run(&["doctor", "--set", &format!("listen={}", relay.address())]);
    for words in ["20 events removed suddenly", "[[retention]]", "esker purge "] {
        assert!(
            overview.contains(words) && doctor.stdout.contains(words),
            "{words}: {doctor:?}"
        );
    }
    assert!(relay.stop().success());

    folder.write("esker.toml", "search.enabled = false");
    folder.ok(&["ban", &key(2)]);
    let relay = Relay::start(&folder, &[]);
    until(async || relay.has_metric("esker_quarantined_events 1")).await;
    assert_eq!(
        finding(&relay, "quarantine", "1 event hidden by bans").await["status"],
        "ok"
    );
}

#[tokio::test]
async fn relay_171_the_console_counts_open_reports_in_private_rooms_without_showing_them() {
    let folder = folder(&format!("{COMMUNITY}relay.pubkey = '{}'", key(100)));
    let relay = Relay::start(&folder, &[]);
    let local = relay.sign_in(&folder, &[]);
    folder.ok(&["role", "grant", &key(101), "moderator"]);
    let message = sign(1, 9, &["h den"], "whisper");
    let report = sign(1, 1984, &[&format!("e {} spam", message.id())], "whisper");
    let mut member = Client::connect_as(&relay, &Keys::from_seed(1)).await;
    for event in [&sign(1, 9007, &["h den", "private"], ""), &message, &report] {
        member.offer(event).await.unwrap();
    }
    for path in ["", "/reports"] {
        let text = page(&relay, &local, path);
        assert!(
            text.contains("1 open report") && text.contains("esker admin --for"),
            "{text}"
        );
        assert!(
            !text.contains("whisper") && !text.contains("No reports are open"),
            "{text}"
        );
    }
    let reports_for = |seed| {
        page(
            &relay,
            &relay.sign_in(&folder, &["--for", &key(seed)]),
            "/reports",
        )
    };
    let admin = reports_for(100);
    assert!(
        admin.contains("whisper") && !admin.contains("1 open report"),
        "{admin}"
    );
    let moderator = reports_for(101);
    assert!(
        moderator.contains("are not shown") && !moderator.contains("1 open report"),
        "{moderator}"
    );

    folder.ok(&["allow", "--event", &report.id().to_string()]);
    until(async || page(&relay, &local, "/reports").contains("No reports are open")).await;
}

async fn adopt_orphans(store: &str) {
    let config = format!("store = '{store}'\nsearch.enabled = false\n");
    let folder = folder(&config);
    let events = [
        sign(1, 9, &["h lostpond"], "a"),
        sign(1, 9, &["h lostpond"], "b"),
        sign(1, 445, &["h marmot"], ""),
        sign(1, 1, &[], ""),
    ];
    folder.pipe(&["import", "-"], &lines(&events));
    folder.write("esker.toml", format!("{config}rooms.enabled = true"));
    assert_eq!(
        folder.json(&["room", "list", "--orphaned"]),
        json!([{ "id": "lostpond", "events": 2 }])
    );
    folder.ok(&["role", "grant", &key(101), "moderator"]);
    let relay = Relay::start(&folder, &[]);
    assert_eq!(
        finding(&relay, "orphaned events", "2 events of 1 missing room").await["status"],
        "warning"
    );
    let admin = relay.sign_in(&folder, &[]);
    let moderator = relay.sign_in(&folder, &["--for", &key(101)]);
    for path in ["", "/rooms"] {
        assert!(page(&relay, &admin, path).contains("lostpond"));
        assert!(!page(&relay, &moderator, path).contains("lostpond"));
    }

    folder.ok(&["room", "adopt", "lostpond", "--admin", &key(1)]);
    folder.pipe(&["import", "-"], &lines(&[sign(1, 9, &["h later"], "")]));
    finding(&relay, "orphaned events", "1 event of 1 missing room").await;
    folder.ok(&["delete", r##"{"#h":["later"]}"##]);
    until(async || health(&relay, "orphaned events")["status"] == "ok").await;
}

#[tokio::test]
async fn relay_172_events_without_their_room_are_listed_until_adopted_or_deleted_on_sqlite() {
    adopt_orphans("esker.db").await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL; slow"]
async fn relay_172_events_without_their_room_are_listed_until_adopted_or_deleted_on_postgres() {
    let database = Database::new();
    adopt_orphans(&database.url()).await;
}

#[tokio::test]
async fn relay_173_the_alarm_about_a_damaged_backup_ends_with_the_repair_and_not_with_a_restart() {
    let folder = folder("search.enabled = false\nlog.level = 'error'\nbackup.enabled = true");
    folder.pipe(&["import", "-"], &lines(&notes("victim", 1)));
    damage(&folder.path("esker.db"), "victim");
    let relay = Relay::start(&folder, &[]);
    finding(&relay, "backup", "has damaged events").await;
    assert!(relay.stop().success());
    let backups = names(&folder.path("esker.db-backups"));

    let relay = Relay::start(&folder, &[]);
    finding(&relay, "damage", "1 damaged event").await;
    assert_eq!(health(&relay, "backup")["status"], "problem");
    folder.ok(&["check", "--set-aside"]);
    assert_eq!(finding(&relay, "backup", "repaired since").await["status"], "ok");
    assert_eq!(health(&relay, "damage")["status"], "ok");
    assert!(relay.stop().success());

    finding(&Relay::start(&folder, &[]), "backup", "repaired since").await;
    assert_eq!(names(&folder.path("esker.db-backups")), backups);
}

#[tokio::test]
async fn relay_174_the_overview_has_the_public_arrivals_after_a_restore() {
    let folder = folder("search.enabled = false");
    let relay = Relay::start(&folder, &[]);
    offer(
        &relay,
        &[
            sign(1, 1, &[], "a"),
            sign(2, 1, &[], "b"),
            sign(2, 4, &[], "private"),
        ],
    )
    .await;
    assert!(relay.stop().success());
    folder.ok(&["backup", "copy.db"]);
    folder.ok(&["restore", "copy.db"]);
    let relay = Relay::start(&folder, &[]);
    let cookie = relay.sign_in(&folder, &[]);
    until(async || page(&relay, &cookie, "").contains(">2 events arrived")).await;
    assert!(page(&relay, &cookie, "").contains("<dt>damage</dt><dd>this node has found no damaged data"));
}
