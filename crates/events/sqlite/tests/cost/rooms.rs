//! What the events of a room cost a reader who does not see them (STORE-A04).

use std::sync::Arc;

use esker_events_api::{
    BoxFuture, Error, EventStore as _, Guard, Guarded, Query,
    audience::{self, Reach},
};
use esker_nostr::{Canonical, EventFields as _, Filter, Keys};

use super::{WHOLE, handle, store};

/// A reader who sees no room.
struct Outsider;

impl Guard for Outsider {
    fn catch_up(&self, _: i64) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async { Ok(()) })
    }

    fn sees(&self, event: Canonical<'_>) -> bool {
        event.audience().is_none()
    }

    fn reach(&self, _: &Filter) -> Reach {
        Reach::PUBLIC
    }

    fn sees_public(&self) -> bool {
        true
    }
}

#[tokio::test]
async fn store_a04_an_outsider_reads_no_event_of_a_room_and_skips_its_rows() {
    let (store, events, folder) = store(800, 0).await;
    let (author, thread) = (events[0].pubkey(), format!("{:064x}", 0));
    let filters = [
        r#"{"limit":20}"#.to_owned(),
        r#"{"kinds":[1],"limit":20}"#.to_owned(),
        r#"{"kinds":[9]}"#.to_owned(),
        format!(r#"{{"kinds":[1],"authors":["{author}"]}}"#),
        format!(r##"{{"kinds":[1],"#e":["{thread}"]}}"##),
    ];
    let costs = async || {
        let mut costs = Vec::new();
        for filter in &filters {
            let (store, filter) = (handle(&folder, 0), Filter::parse(filter.as_bytes()).unwrap());
            let guarded = Guarded::new(Arc::new(store.clone()), Arc::new(Outsider));
            guarded
                .page(Query::new([filter.clone()]).with_limits(WHOLE))
                .await
                .unwrap();
            let of_page = store.last_cost();
            let counted = guarded.count([filter].into()).await.unwrap();
            costs.push((of_page, counted, store.last_cost()));
        }
        costs
    };
    store.compact(&mut |_, _| ()).await.unwrap();
    let before = costs().await;
    let tags = [vec!["h", "secret"], vec!["e", &thread]];
    let private = (0..3_000).map(|number| {
        Keys::from_seed(0).unsigned(
            [1, 9][number % 2],
            1_000 + i64::try_from(number).unwrap(),
            &tags,
            "",
        )
    });
    store.insert_batch(private.map(Arc::new).collect()).await;
    audience::assign_stored(&store).await.unwrap();
    for (beside, alone) in costs().await.into_iter().zip(before) {
        // One row shows that there is a further kind.
        assert!(beside.0.rows <= alone.0.rows + 1, "{beside:?}, {alone:?}");
        assert_eq!(
            (beside.0.statements, beside.0.events, beside.1, beside.2),
            (alone.0.statements, alone.0.events, alone.1, alone.2)
        );
    }

    // The rows of a room are found from any place in them.
    let filter = Filter::default()
        .tag('h', ["secret"])
        .kinds([9])
        .until(2_000)
        .limit(5);
    let found = handle(&folder, 0).query([filter].into()).await.unwrap();
    let times: Vec<_> = found
        .iter()
        .map(|json| Canonical::new(json).created_at())
        .collect();
    assert_eq!(times, [1_999, 1_997, 1_995, 1_993, 1_991]);
}
