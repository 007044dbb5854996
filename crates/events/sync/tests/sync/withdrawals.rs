//! The requests that remove stored events, which a sync fetches beside its filter (RELAY-234).

use esker_events_sync::{Direction, Status};
use esker_nostr::{Event, EventFields as _, Filter, Keys};
use esker_testing::relay::{Fault, Reconciliation, Script};

use crate::support::{NOW, Pair, event, notes, script};

async fn sync_with_withdrawals(pair: &Pair, direction: Direction, filter: Filter) -> Status {
    let mut sync = pair.synchronisation(direction).fetching_withdrawals();
    Box::pin(sync.run(vec![filter])).await.unwrap();
    sync.finish().await.unwrap();
    sync.status().clone()
}

#[tokio::test(start_paused = true)]
async fn relay_234_a_download_gets_the_requests_that_its_filter_misses_and_discards_unrelated_ones() {
    let targets = [1, 2, 3].map(|author| event(author, 1, NOW - 1_000, ""));
    let vanish = |author| Keys::from_seed(author).sign(62, NOW - 10, &[vec!["relay", "ALL_RELAYS"]], "");
    let deletion = Keys::from_seed(1).sign(5, NOW - 10, &[vec!["e", &targets[0].id().to_string()]], "");
    let requests = [deletion, vanish(2), vanish(4)];

    for (direction, filter, has_effect) in [
        (Direction::Down, Filter::default().kinds([1, 5]), true),
        (Direction::Down, Filter::default().until(NOW - 100), true),
        (Direction::Both, Filter::default().kinds([1]), true),
        (Direction::Up, Filter::default().kinds([1]), false),
    ] {
        let pair = Pair::new(Script::default());
        pair.add_here(&targets).await;
        pair.add_there(&requests);
        let case = format!("{direction:?} {filter}");
        Box::pin(sync_with_withdrawals(&pair, direction, filter)).await;

        let ids = targets.iter().chain(&requests).map(Event::id).collect();
        assert_eq!(
            pair.store.contains(ids).await.unwrap(),
            [!has_effect, !has_effect, true, has_effect, has_effect, false],
            "{case}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn relay_234_a_relay_that_refuses_the_requests_causes_no_possible_gap() {
    let mut limits = script(|script| script.reconciliation = Reconciliation::Unknown);
    // The first round finds the number of the message that the second refuses.
    for _ in 0..2 {
        let pair = Pair::new(limits.clone());
        pair.add_there(&notes(0..3));
        let filter = Filter::default().kinds([1]);
        let status = Box::pin(sync_with_withdrawals(&pair, Direction::Down, filter)).await;
        assert!(status.doubts.is_empty(), "{status}");
        assert_eq!(status.figures.stored, 3);

        let number = pair
            .relay
            .number_of(|message| message[0] == "REQ" && message[2]["kinds"][0] == 5);
        let refusal = Fault::Refuse("blocked: not this one".into());
        limits.faults.insert(number.unwrap(), refusal);
    }
}
