//! Filters with many authors (STORE-F09).

use esker_nostr::{Event, Keys};

use super::{AUTHORS, add, at_most, cost, handle, list, store};

#[tokio::test]
async fn store_f09_a_feed_asks_for_each_author_once() {
    // Nothing waits, so authors are looked up in the file.
    let (store, mut events, _folder) = store(2_000, 0).await;
    let others: Vec<Event> = (0..400)
        .map(|number| {
            Keys::from_seed(100 + number % 50).sign::<&str>(
                1,
                4_000 + i64::try_from(number).unwrap(),
                &[],
                "",
            )
        })
        .collect();
    add(&store, &mut events, others).await;
    let authors = list((0..AUTHORS).map(|number| Keys::from_seed(number).public().to_string()));
    let feed = format!(r#"{{"authors":[{authors}],"kinds":[1,6],"limit":10}}"#);
    // A page of the newest notes, and a search for each author and kind.
    let first = cost(&store, &events, &feed).await;
    let most = at_most(41, 208, 10);
    assert!(
        first.statements <= most.statements && first.rows <= most.rows,
        "{first:?}"
    );
    // Their newest rows and events are in memory now.
    let second = cost(&store, &events, &feed).await;
    assert_eq!(second, at_most(1, 128, 0));
}

#[tokio::test]
async fn store_f09_a_feed_does_not_read_a_whole_kind_that_only_others_write() {
    let (store, mut events, _folder) = store(2_000, 0).await;
    let other = Keys::from_seed(100);
    let others: Vec<Event> = (0..5_000)
        .map(|time| other.unsigned::<&str>(9, time, &[], ""))
        .collect();
    add(&store, &mut events, others).await;
    let authors = list((0..AUTHORS).map(|number| Keys::from_seed(number).public().to_string()));
    let feed = format!(r#"{{"authors":[{authors}],"kinds":[1,9],"limit":10}}"#);
    let cost = cost(&store, &events, &feed).await;
    assert!(cost.rows <= 1_500, "{cost:?}");
}

#[tokio::test]
async fn store_f09_a_sparse_feed_leaves_its_scan_early_only_for_the_newest_events() {
    // All rows of authors are in memory, so only the scan counts.
    let (store, mut events, _folder) = store(0, 1_000_000).await;
    let keys: Vec<_> = (0..128).map(Keys::from_seed).collect();
    let notes = (0..640)
        .zip(keys.iter().cycle())
        .map(|(time, author)| author.unsigned::<&str>(1, time, &[], ""));
    add(&store, &mut events, notes.collect()).await;
    let authors = list(keys[..15].iter().map(|author| author.public().to_string()));
    // Each page has 15 matches. The searches cost 180 rows, and each further match is estimated at 8.
    for (rest, pages) in [
        (r#""limit":37"#, 3),
        (r#""limit":38"#, 1),
        (r#""limit":38,"until":999"#, 3),
    ] {
        let feed = format!(r#"{{"authors":[{authors}],"kinds":[1,6,16,20],{rest}}}"#);
        assert_eq!(cost(&store, &events, &feed).await.rows, pages * 128, "{rest}");
    }
}

#[tokio::test]
async fn store_f09_the_file_is_not_searched_for_rows_that_are_newer_than_its_own() {
    let (_store, mut events, folder) = store(2_000, 0).await;
    let store = handle(&folder, 1_000_000);
    let notes = (0..60).map(|number| {
        Keys::from_seed(number % AUTHORS).sign::<&str>(1, 5_000 + number.cast_signed(), &[], "")
    });
    add(&store, &mut events, notes.collect()).await;
    let authors = list((0..AUTHORS).map(|number| Keys::from_seed(number).public().to_string()));
    for rest in [r#""limit":50"#, r#""since":4000"#] {
        let filter = format!(r#"{{"authors":[{authors}],{rest}}}"#);
        assert_eq!(cost(&store, &events, &filter).await.statements, 0, "{rest}");
    }
    let further = format!(r#"{{"authors":[{authors}],"limit":1000}}"#);
    assert!(cost(&store, &events, &further).await.statements > 0);
}
