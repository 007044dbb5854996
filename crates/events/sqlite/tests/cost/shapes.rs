//! What each shape of a filter costs (STORE-F09, STORE-F15).

use esker_events_api::{EventStore as _, Selection};
use esker_events_sqlite::Cost;
use esker_nostr::{EventFields as _, Filter, Keys};

use super::{AUTHORS, WHOLE, add, at_most, cost, handle, list, store};

/// Shape, filter (`ID` stands for a stored id), and what it may cost.
fn shapes() -> Vec<(&'static str, String, Cost)> {
    let author = |number: u64| Keys::from_seed(number).public().to_string();
    let all_authors = list((0..AUTHORS).map(author));
    let threads = list((0..5).map(|thread| format!("{thread:064x}")));
    let (one, next, thread) = (author(3), author(4), format!("{:064x}", 7));
    vec![
        (
            "kinds only",
            r#"{"kinds":[1],"limit":20}"#.into(),
            at_most(1, 21, 20),
        ),
        (
            "two kinds",
            r#"{"kinds":[1,7],"limit":20}"#.into(),
            at_most(3, 120, 20),
        ),
        (
            "since only",
            r#"{"since":1900,"until":1919}"#.into(),
            at_most(1, 20, 20),
        ),
        ("newest", r#"{"limit":20}"#.into(), at_most(1, 21, 20)),
        (
            "profile",
            format!(r#"{{"authors":["{one}"],"kinds":[1],"limit":10}}"#),
            at_most(1, 11, 10),
        ),
        (
            "author alone",
            format!(r#"{{"authors":["{one}"],"limit":8}}"#),
            at_most(5, 52, 8),
        ),
        (
            "feed",
            format!(r#"{{"authors":[{all_authors}],"kinds":[1],"limit":20}}"#),
            at_most(1, 128, 20),
        ),
        (
            "metadata",
            format!(r#"{{"authors":[{all_authors}],"kinds":[0]}}"#),
            at_most(20, 0, 0),
        ),
        (
            "thread",
            format!(r##"{{"#e":["{thread}"],"kinds":[1],"limit":5}}"##),
            at_most(1, 6, 5),
        ),
        (
            "tag without kinds",
            format!(r##"{{"#e":["{thread}"],"limit":5}}"##),
            at_most(3, 30, 5),
        ),
        (
            "five threads",
            format!(r##"{{"#e":[{threads}],"kinds":[1,7],"limit":20}}"##),
            at_most(10, 20, 20),
        ),
        (
            "author, kind and tag",
            format!(r##"{{"authors":["{one}"],"kinds":[4],"#p":["{next}"],"limit":5}}"##),
            at_most(1, 6, 5),
        ),
        ("ids", r#"{"ids":["ID"]}"#.into(), at_most(1, 1, 1)),
    ]
}

#[tokio::test]
#[ignore = "slow"]
async fn store_f09_no_shape_grows_with_the_store() {
    for waiting_tag_rows in [0, 1_000_000] {
        for count in [2_000, 6_000] {
            let (store, events, folder) = store(count, waiting_tag_rows).await;
            for (shape, filter, most) in shapes() {
                let filter = filter.replace("ID", &events[500].id().to_string());
                let cold = handle(&folder, waiting_tag_rows);
                let cost = cost(&cold, &events, &filter).await;
                cold.close().await;
                assert!(
                    cost.statements <= most.statements
                        && cost.rows <= most.rows
                        && cost.events <= most.events,
                    "{shape}, {count} events, {waiting_tag_rows} waiting: {cost:?} is more than {most:?}",
                );
            }
            store.close().await;
        }
    }
}

#[tokio::test]
async fn store_f15_a_subscription_costs_one_event_more_than_it_gets() {
    let (store, events, folder) = store(2_000, 1_000_000).await;
    let one = Keys::from_seed(3).public();
    for (filter, most) in [
        (r#"{"kinds":[1],"limit":20}"#.to_owned(), at_most(1, 22, 21)),
        (
            format!(r#"{{"authors":["{one}"],"kinds":[1],"limit":10}}"#),
            at_most(1, 12, 11),
        ),
    ] {
        let filter = Filter::parse(filter.as_bytes()).unwrap();
        let matching = events.iter().rev().filter(|event| filter.matches(*event));
        let expected = matching.take(usize::try_from(filter.limit.unwrap()).unwrap());
        let expected: Vec<_> = expected.map(|event| event.json().clone()).collect();
        let mut selection = Selection::new([filter].into(), WHOLE, 500);
        let cold = handle(&folder, 1_000_000);
        let found = selection.next_page(&cold).await.unwrap();
        assert!(found.into_iter().map(|(_, event)| event).eq(expected));
        assert!(selection.has_ended(), "one page is enough");
        let cost = cold.last_cost();
        cold.close().await;
        assert!(
            cost.statements <= most.statements && cost.rows <= most.rows && cost.events <= most.events,
            "{cost:?} is more than {most:?}"
        );
    }
    store.close().await;
}

#[tokio::test]
async fn store_f09_a_scan_of_a_table_reads_few_rows_beyond_its_limit() {
    let (store, events, _folder) = store(1_200, 1_000_000).await;
    for (filter, expected) in [
        (r#"{"limit":191}"#, (2, 192)),
        (r#"{"limit":192}"#, (3, 256)),
        (r#"{"limit":200,"kinds":[1]}"#, (3, 256)),
        (r#"{"limit":700}"#, (10, 729)),
    ] {
        let cost = cost(&store, &events, filter).await;
        assert_eq!((cost.statements, cost.rows), expected, "{filter}");
    }
}

#[tokio::test]
async fn store_f09_one_look_up_serves_all_kinds_of_a_rare_value() {
    let (store, mut events, _folder) = store(0, 0).await;
    let reaction =
        |n: u16| Keys::from_seed(1).sign(6 + n / 50, n.into(), &[vec!["r", &(n % 50).to_string()]], "");
    add(&store, &mut events, (0..200).map(reaction).collect()).await;
    let values = list((0..50).map(|number| number.to_string()));
    let filter = format!(r##"{{"#r":[{values}],"kinds":[1,6,7,9,9735]}}"##);
    let first = cost(&store, &events, &filter).await;
    assert_eq!((first.statements, first.events), (50, 150));
    assert_eq!(cost(&store, &events, &filter).await, Cost::default());
}

#[tokio::test]
async fn store_f09_the_rows_of_removed_events_cost_few_reads_of_events() {
    let (store, mut events, _folder) = store(2_000, 0).await;
    store
        .delete([Filter::default().since(1_100)].into())
        .await
        .unwrap();
    events.truncate(100);
    assert!(cost(&store, &events, r##"{"#t":["topic"]}"##).await.events <= 10 + 8);
}

#[tokio::test]
#[ignore = "slow"]
async fn store_f09_two_long_lists_do_not_cost_their_product() {
    let (store, events, _folder) = store(2_000, 0).await;
    let topics = list((0..200).map(|number| number.to_string()));
    let kinds: Vec<u16> = (2..200).collect();
    let filter = format!(r##"{{"#t":["topic",{topics}],"kinds":{kinds:?},"limit":5}}"##);
    let cost = cost(&store, &events, &filter).await;
    assert!(cost.statements <= 220, "{cost:?}");
}
