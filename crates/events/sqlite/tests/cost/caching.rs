//! What a handle keeps in memory while others write (STORE-F17).

use std::sync::Arc;

use esker_events_api::EventStore as _;
use esker_nostr::{EventFields as _, Filter, Keys};

use super::{at_most, cost, handle, store};

#[tokio::test]
async fn store_f17_a_repeated_query_reads_only_what_has_changed() {
    let (store, mut events, folder) = store(2_000, 0).await;
    let author = Keys::from_seed(3);
    let profile = format!(r#"{{"authors":["{}"],"kinds":[1]}}"#, author.public());
    assert_eq!(cost(&store, &events, &profile).await.events, 25);

    let other = handle(&folder, 1_000_000);
    let removed = events.remove(3).id();
    assert_eq!(
        other
            .delete([Filter::default().ids([removed])].into())
            .await
            .unwrap(),
        1
    );
    events.push(author.sign::<&str>(1, 1_500, &[], "new"));
    other.insert_batch(vec![Arc::new(events[1_999].clone())]).await;
    assert_eq!(cost(&store, &events, &profile).await, at_most(0, 0, 2));
    cost(&store, &events, &format!(r#"{{"ids":["{removed}"]}}"#)).await;

    // This one flushes the new row, so the remembered head lacks it.
    let flushing = handle(&folder, 0);
    let tags: Vec<_> = (0..2_000).map(|n| vec!["t".to_owned(), n.to_string()]).collect();
    flushing
        .insert_batch(vec![Arc::new(author.sign(7, 1, &tags, ""))])
        .await;
    // The row of the removed event stays until a merge, which runs in the background.
    let (unmerged, merged) = (at_most(1, 26, 1), at_most(1, 25, 0));
    let found = cost(&store, &events, &profile).await;
    assert!(found == unmerged || found == merged, "{found:?}");
}

#[tokio::test]
async fn store_f17_a_process_that_only_reads_drops_the_rows_that_others_have_flushed() {
    let (writing, _, folder) = store(0, 200).await;
    let reading = handle(&folder, 200);
    let author = Keys::from_seed(1);
    for round in 0..40_i64 {
        let note =
            |n: i64| Arc::new(author.sign(1, round * 50 + n, &[vec!["t".to_owned(), n.to_string()]], ""));
        writing.insert_batch((0..50).map(note).collect()).await;
        let counted = reading.count([Filter::default().tag('t', ["7"])].into()).await;
        assert_eq!(counted.unwrap(), round.unsigned_abs() + 1);
    }
    assert_eq!(reading.waiting_tag_rows(), writing.waiting_tag_rows());
}
