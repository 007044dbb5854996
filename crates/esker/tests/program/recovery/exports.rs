//! The export of a store that has rooms (RELAY-209).

use super::{COMMUNITY, folder, offer, root_page, sign, sql};
use crate::support::{Folder, Relay};

const PAGE_BYTES: usize = 4096;

fn lose_first_pages(folder: &Folder, tables: &[&str]) {
    let mut bytes = folder.read("esker.db");
    for table in tables {
        let start = (root_page(folder, table) - 1) * PAGE_BYTES;
        bytes[start..start + PAGE_BYTES].fill(0);
    }
    folder.write("esker.db", bytes);
}

#[tokio::test]
async fn relay_209_an_export_names_private_rooms_even_if_the_index_by_kind_is_damaged() {
    let source = folder(COMMUNITY);
    let relay = Relay::start(&source, &[]);
    offer(
        &relay,
        &[
            sign(1, 9007, &["h pond", "private"], ""),
            sign(1, 9, &["h pond"], "whisper"),
        ],
    )
    .await;
    assert!(relay.stop().success());

    let damages: [fn(&Folder); 6] = [
        |_| {},
        |copy| lose_first_pages(copy, &["esker_secrets"]),
        |copy| lose_first_pages(copy, &["esker_events_by_kind"]),
        |copy| lose_first_pages(copy, &["esker_events_by_kind", "esker_event_kinds"]),
        |copy| sql(&copy.path("esker.db"), "DELETE FROM esker_events_by_kind"),
        |copy| lose_first_pages(copy, &["esker_event_kinds"]),
    ];
    for (case, damage) in damages.into_iter().enumerate() {
        let copy = folder("search.enabled = false");
        copy.write("esker.db", source.read("esker.db"));
        damage(&copy);

        let export = copy.run(&["export"]);
        let whisper = export.stdout.lines().find(|line| line.contains("whisper"));
        assert!(
            whisper.is_some_and(|line| line.ends_with(r#""limited":{"room":"pond"}}"#)),
            "{case}: {export:?}"
        );
        assert!(!export.stdout.contains(r#""kind":9029"#), "{case}: {export:?}");
    }

    // A deletion spares the room's state in the same way.
    let deletable = || source.ok(&["delete", "--dry-run", "--json", r#"{"since":1}"#]);
    let before = deletable();
    sql(&source.path("esker.db"), "DELETE FROM esker_events_by_kind");
    assert_eq!(deletable(), before);
}
