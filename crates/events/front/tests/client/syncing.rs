//! The calls that sync with one list of filters.

use esker_events::{Direction, Filter, Keys, NO_TAGS};
use esker_testing::relay::{Script, ScriptedRelay};

use crate::support::{note, open};

#[tokio::test]
async fn sync_08_each_call_takes_an_empty_list_for_no_events() {
    let author = Keys::from_seed(1);
    for call in ["sync", "mirror", "mirror_with"] {
        for (filters, uploads) in [
            (vec![], 0),
            (vec![Filter::default()], 3),
            (vec![Filter::default().kinds([1])], 1),
        ] {
            let events = open("memory:").await;
            let private = [4, 1059].map(|kind| author.sign(kind, 1, NO_TAGS, ""));
            events.insert_batch(private.into_iter().chain([note(1)])).await;
            let relay = ScriptedRelay::new(Script::default());
            let url = relay.listen();

            if call == "sync" {
                Box::pin(events.sync(&url, Direction::Up, filters)).await.unwrap();
            } else {
                let mut mirror = match call {
                    "mirror" => events.mirror(&url, Direction::Up, filters),
                    _ => events.mirror_with(events.synchronisation(&url, Direction::Up), filters),
                };
                while !mirror.next_status().await.unwrap().is_up_to_date() {}
            }
            assert_eq!(relay.ids().len(), uploads, "{call}");
        }
    }
}
