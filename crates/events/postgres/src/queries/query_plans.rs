//! Asserts that Postgres answers every scan with a search of its own index, in the order of that index (STORE-F09).

use esker_db_postgres::{Database, OpenTransaction, Options};
use esker_events_api::keys::Secret;
use esker_nostr::{Filter, Keys};
use esker_testing::postgres;

use super::{
    head_statements::{of_paths, of_tags},
    index_scan::{IndexScan, Range},
    plan::plans,
    texts::TEXTS,
};
use crate::{BY_INDEX, SCHEMA, heads::SortKey, parameters::Parameters};

/// 60,000 events by 300 authors, of whom one has written a third. Some are replaceable, and each has two tags.
const EVENTS: &str = "
    INSERT INTO {schema}.events SELECT s, s / 7, hashint8extended(s, 0), CASE WHEN s % 3 = 0 THEN 0 ELSE s % 300 END,
        (ARRAY[1, 1, 7, 6, 30023])[1 + s % 5], CASE WHEN s % 50 = 0 THEN s END, CASE WHEN s % 5 = 4 THEN s END, 'x'
    FROM generate_series(1, 60000) s";
const TAGS: &str = "
    INSERT INTO {schema}.event_tags SELECT t, kind, time, id_order, seq FROM {schema}.events, unnest(ARRAY[seq % 40, -author]) t";

async fn database(server: &postgres::Database, events: &str) -> Database {
    let database = Database::open(&server.url(), Options::default(), &[SCHEMA])
        .await
        .unwrap();
    for statement in [
        events,
        TAGS,
        "ANALYZE {schema}.events",
        "ANALYZE {schema}.event_tags",
    ] {
        database.write(statement, &[]).await.unwrap();
    }
    database
}

/// The scans of the event tables in the plan of a query, each with its conditions. The plan is for all values.
async fn scans(database: &Database, sql: &str, parameters: &Parameters<'_>) -> Vec<String> {
    let mut transaction = database.begin_with(BY_INDEX).await.unwrap();
    let parameters = parameters.list();
    let types: Vec<_> = parameters.iter().map(|(_, of)| of.name().to_owned()).collect();
    let nulls = vec!["NULL"; types.len()].join(", ");
    let prepare = format!("PREPARE scan ({}) AS {sql}", types.join(", "));
    transaction.query(&prepare, &[]).await.unwrap();
    let explain = format!("EXPLAIN (COSTS OFF) EXECUTE scan ({nulls})");
    let plan = transaction.query(&explain, &[]).await.unwrap();
    transaction.query("DEALLOCATE scan", &[]).await.unwrap();
    transaction.rollback().await.unwrap();

    let lines: Vec<&str> = plan.iter().map(|row| row.get(0)).collect();
    let scans = lines
        .iter()
        .enumerate()
        .filter(|(_, line)| line.contains(" on event"));
    scans
        .map(|(number, line)| {
            let conditions = lines[number + 1..].iter().map(|line| line.trim());
            let conditions =
                conditions.take_while(|line| line.contains("Cond: ") || line.contains("Filter: "));
            let scan = line.trim().trim_start_matches("->  ");
            [scan].into_iter().chain(conditions).collect::<Vec<_>>().join(" ")
        })
        .collect()
}

#[tokio::test]
#[ignore = "needs PostgreSQL; slow"]
async fn store_f09_each_scan_is_a_search_of_its_own_index() {
    check_scans(EVENTS).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL; slow"]
async fn store_f09_the_scans_are_the_same_in_a_store_of_one_author() {
    check_scans(&EVENTS.replace("ELSE s % 300", "ELSE 0")).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL; slow"]
async fn store_f09_plans_from_a_nearly_empty_store_hold_when_it_grows() {
    for events in ["1", "60"] {
        check_scans(&EVENTS.replace("60000", events)).await;
    }
}

async fn check_scans(events: &str) {
    let server = postgres::Database::new();
    let database = database(&server, events).await;
    let range = Range::after(None, Some(100), None).unwrap();

    let many: Vec<i64> = (0..100).collect();
    let author = ("events_by_author", "author =");
    let kind = ("events_by_kind", "kind =");
    let tag = ("event_tags_by_tag", "tag =");

    for (scan, expected) in [
        (IndexScan::Time, &[("events_by_time", "ROW")][..]),
        (IndexScan::Ids(vec![1, 2]), &[("events_by_id", "id_order =")]),
        (
            IndexScan::Addresses(vec![4, 9]),
            &[("events_by_address", "address =")],
        ),
        (IndexScan::Kinds(vec![1]), &[kind]),
        (IndexScan::Kinds(vec![1, 7]), &[kind]),
        (IndexScan::Authors(vec![0], Some(vec![1])), &[author]),
        (IndexScan::Authors(vec![0], Some(vec![0, 3])), &[author]),
        (IndexScan::Authors(vec![7], None), &[author]),
        (IndexScan::Authors(many.clone(), Some(vec![1])), &[author, kind]),
        (
            IndexScan::Authors(many.clone(), None),
            &[author, ("events_by_time", "ROW")],
        ),
        (IndexScan::Tags(vec![7], Some(vec![1])), &[tag]),
        (IndexScan::Tags(many, None), &[tag]),
    ] {
        for limit in [2, 500] {
            let mut parameters = Parameters::default();
            let newest = scan.newest(range, limit, &mut parameters);
            let mut statements = vec![(newest, parameters)];
            let mut parameters = Parameters::default();
            if let Some(feed) = scan.feed(range, limit, &mut parameters) {
                statements.push((feed, parameters));
            }
            let mut parameters = Parameters::default();
            if let Some(merge) = scan.head_request(range, limit) {
                let longest_text = merge.wants_every_event.then_some(100);
                statements.push((
                    of_paths(
                        &merge.paths(),
                        limit,
                        SortKey::new(100, 0),
                        longest_text,
                        &mut parameters,
                    ),
                    parameters,
                ));
            }
            if let IndexScan::Tags(tags, _) = &scan {
                let mut parameters = Parameters::default();
                statements.push((of_tags(tags.clone(), limit, &mut parameters), parameters));
            }
            let mut parameters = Parameters::default();
            if let Some(proofs) = scan.proofs(range, limit, vec![0], &[4], &mut parameters) {
                statements.push((proofs, parameters));
            }
            let mut parameters = Parameters::default();
            let count = scan.count(range, limit, &mut parameters);
            statements.push((count, parameters));

            for (sql, parameters) in statements {
                let scans = scans(&database, &sql, &parameters).await;
                let is_expected = |scan: &String| {
                    let mut expected = expected.iter();
                    expected.any(|(index, condition)| {
                        scan.contains(&format!("using {index} on")) && scan.contains(condition)
                    })
                };
                assert!(!scans.is_empty(), "{sql}");
                assert!(
                    scans.iter().all(is_expected),
                    "{scan:?}, limit {limit}: {scans:#?}"
                );
            }
        }
    }

    let mut parameters = Parameters::default();
    parameters.bigints(vec![1, 2]);
    parameters.size(100);
    assert_eq!(
        scans(&database, &format!("SELECT {TEXTS}"), &parameters).await,
        ["Index Scan using events_pkey on events Index Cond: (seq = ANY ($1))"]
    );
    database.close().await;
}

#[test]
#[ignore = "slow"]
fn store_f09_other_limits_and_longer_lists_need_no_other_statement() {
    let range = Range::after(None, None, None).unwrap();
    let statements = |authors: i64, limit| {
        let mut parameters = Parameters::default();
        let many = IndexScan::Authors((0..authors).collect(), None);
        let one = IndexScan::Authors(vec![authors], None);
        [
            many.feed(range, limit, &mut parameters).unwrap(),
            many.newest(range, limit, &mut parameters),
            one.newest(range, limit, &mut parameters),
            one.proofs(range, limit, vec![0], &[], &mut parameters).unwrap(),
        ]
    };
    assert_eq!(statements(50, 21), statements(333, 501));
}

#[tokio::test]
#[ignore = "needs PostgreSQL; slow"]
async fn store_f09_a_feed_reads_no_kind_further_back_than_its_limit_needs() {
    let server = postgres::Database::new();
    let database = database(&server, EVENTS).await;
    let range = Range::after(None, None, None).unwrap();
    let mut parameters = Parameters::default();
    let feed = IndexScan::Authors((0..300).collect(), Some(vec![1, 6, 7])).feed(range, 100, &mut parameters);
    let rows = database.read(&feed.unwrap(), &parameters.list()).await.unwrap();
    let found: Vec<_> = rows.iter().map(|row| row.get::<_, Vec<i64>>(0).len()).collect();
    assert_eq!(found, [100, 51, 51]);
    database.close().await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL; slow"]
async fn store_c03_an_outline_of_many_kinds_reads_few_rows_in_vain() {
    let server = postgres::Database::new();
    // Half of the events are notes, and the others have twenty kinds.
    let kinds = "CASE WHEN s % 2 = 0 THEN 1 ELSE 100 + s % 40 END";
    let database = database(
        &server,
        &EVENTS.replace("(ARRAY[1, 1, 7, 6, 30023])[1 + s % 5]", kinds),
    )
    .await;
    let range = Range::after(None, None, None).unwrap();
    let mut parameters = Parameters::default();
    let proofs = IndexScan::Authors(vec![0], None).proofs(range, 1_000, vec![0], &[], &mut parameters);
    let mut transaction = database.begin_with(BY_INDEX).await.unwrap();
    let found = transaction
        .query(&proofs.unwrap(), &parameters.list())
        .await
        .unwrap();
    let read = "SELECT pg_stat_get_xact_tuples_returned('{schema}.events_by_author'::regclass)";
    let read: i64 = transaction.query(read, &[]).await.unwrap()[0].get(0);
    assert_eq!(found.len(), 1_000);
    assert!((1_000..3_000).contains(&read), "{read}");
    transaction.rollback().await.unwrap();
    database.close().await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL; slow"]
async fn store_f09_a_filter_without_kinds_searches_most_kinds_of_an_author_once() {
    let server = postgres::Database::new();
    // Each author has seven kinds.
    let database = database(
        &server,
        &EVENTS.replace("(ARRAY[1, 1, 7, 6, 30023])[1 + s % 5]", "100 + s % 7"),
    )
    .await;

    let searches = "SELECT pg_stat_get_xact_numscans('{schema}.events_by_author'::regclass)";
    for (until, most) in [(9_000, 1_900), (8_500, 2_300)] {
        let range = Range::after(None, None, Some(until)).unwrap();
        let mut parameters = Parameters::default();
        let newest = IndexScan::Authors((0..300).collect(), None).newest(range, 10, &mut parameters);
        let plain = format!(
            "SELECT time, id_order, seq FROM {{schema}}.events WHERE time + 0 <= {until} ORDER BY time + 0 DESC, 2 DESC LIMIT 10"
        );
        let mut transaction = database.begin_with(BY_INDEX).await.unwrap();
        let expected = transaction.query(&plain, &[]).await.unwrap();
        let before: i64 = transaction.query(searches, &[]).await.unwrap()[0].get(0);
        let found = transaction.query(&newest, &parameters.list()).await.unwrap();
        let after: i64 = transaction.query(searches, &[]).await.unwrap()[0].get(0);

        let [found, expected] =
            [found, expected].map(|rows| rows.iter().map(|row| row.get(2)).collect::<Vec<i64>>());
        assert_eq!(found, expected);
        assert!((1_400..most).contains(&(after - before)), "{before} {after}");
        transaction.rollback().await.unwrap();
    }
    database.close().await;
}

/// The rows of lists that the session has read.
async fn rows_read(transaction: &mut OpenTransaction) -> i64 {
    let read = "SELECT pg_stat_get_xact_tuples_fetched('{schema}.event_lists'::regclass)";
    transaction.query(read, &[]).await.unwrap()[0].get(0)
}

/// 12,000 contact lists: all have the first tag, ten the second.
const CONTACTS: &str = "
    WITH e AS (INSERT INTO {schema}.events SELECT s, s, hashint8extended(s, 0), s, 3, NULL, NULL, 'x' FROM generate_series(1, 12000) s RETURNING *)
    INSERT INTO {schema}.event_lists SELECT seq, time, id_order, kind, 'x',
        CASE WHEN seq % 1200 = 0 THEN ARRAY[100 # 3, 200 # 3] ELSE ARRAY[100 # 3] END FROM e";

#[tokio::test]
#[ignore = "needs PostgreSQL; slow"]
async fn store_f09_few_rows_are_read_for_a_tag_in_lists() {
    let server = postgres::Database::new();
    let database = Database::open(&server.url(), Options::default(), &[SCHEMA])
        .await
        .unwrap();
    database.write(CONTACTS, &[]).await.unwrap();
    database.write("ANALYZE {schema}.event_lists", &[]).await.unwrap();

    let range = Range::after(None, Some(100), Some(11_000)).unwrap();
    for (tag, expected, most_rows) in [
        (100, vec![11_000, 10_999, 10_998], 10_010),
        (200, vec![10_800, 9_600, 8_400], 10),
    ] {
        let mut parameters = Parameters::default();
        let newest = IndexScan::Lists(vec![tag], None).newest(range, 3, &mut parameters);
        // The only replaceable kind.
        let newest = newest.replace(
            "FROM {schema}.event_kinds WHERE events > 0",
            "FROM (VALUES (3)) k (kind) WHERE true",
        );
        let mut transaction = database.begin_with(BY_INDEX).await.unwrap();
        let before = rows_read(&mut transaction).await;
        let found = transaction.query(&newest, &parameters.list()).await.unwrap();
        let times: Vec<i64> = found.iter().map(|row| row.get(0)).collect();
        assert_eq!(times, expected);
        let read = rows_read(&mut transaction).await - before;
        assert!(read <= most_rows, "{read} rows were read for the tag {tag}");
        transaction.rollback().await.unwrap();
    }
    database.close().await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL; slow"]
async fn store_f09_a_table_that_counts_as_large_gets_no_parallel_workers() {
    let server = postgres::Database::new();
    let database = database(&server, EVENTS).await;
    let large = "SET LOCAL parallel_setup_cost = 0; SET LOCAL parallel_tuple_cost = 0; SET LOCAL min_parallel_table_scan_size = 0; \
        SET LOCAL min_parallel_index_scan_size = 0; SET LOCAL max_parallel_workers_per_gather = 2";
    for (settings, is_parallel) in [(large.to_owned(), true), (format!("{large}; {BY_INDEX}"), false)] {
        let mut transaction = database.begin_with(&settings).await.unwrap();
        let explain = "EXPLAIN SELECT count(json) FROM {schema}.events WHERE seq > 5";
        let plan = transaction.query(explain, &[]).await.unwrap();
        assert_eq!(
            plan.iter().any(|row| row.get::<_, &str>(0).contains("Gather")),
            is_parallel
        );
        transaction.rollback().await.unwrap();
    }
    database.close().await;
}

#[test]
#[ignore = "slow"]
fn store_f09_the_shape_of_a_filter_decides_its_scans() {
    let [one, two] = [1, 2].map(|seed| Keys::from_seed(seed).public());
    let of = |filter: &str| {
        let filter = filter
            .replace("ONE", &one.to_string())
            .replace("TWO", &two.to_string());
        let plans = plans(&Filter::parse(filter.as_bytes()).unwrap(), Secret::from([7; 16]));
        let names = plans.iter().map(|plan| {
            let names = plan.iter().map(|scan| match scan {
                IndexScan::Time => "time".to_owned(),
                IndexScan::Ids(ids) => format!("{} ids", ids.len()),
                IndexScan::Addresses(addresses) => format!("{} addresses", addresses.len()),
                IndexScan::Kinds(kinds) => format!("{} kinds", kinds.len()),
                IndexScan::Replaceable => "replaceable kinds".to_owned(),
                IndexScan::Authors(authors, _) => format!("{} authors", authors.len()),
                IndexScan::Tags(tags, _) => format!("{} tags", tags.len()),
                IndexScan::Lists(tags, _) => format!("{} lists", tags.len()),
            });
            names.collect::<Vec<_>>().join(" and ")
        });
        names.collect::<Vec<_>>().join(", or ")
    };

    let id = "00".repeat(32);
    for (filter, expected) in [
        ("{}", "time"),
        (r#"{"since":5}"#, "time"),
        (r#"{"kinds":[1,7]}"#, "2 kinds"),
        (r#"{"authors":["ONE","TWO"]}"#, "2 authors"),
        (&format!(r#"{{"ids":["{id}"],"kinds":[1]}}"#), "1 ids"),
        (
            r##"{"authors":["ONE"],"kinds":[30023],"#d":["a","b"]}"##,
            "2 addresses",
        ),
        (r##"{"#t":["a","b"]}"##, "2 tags and 2 lists"),
        (
            r##"{"#t":["a"],"&r":["b","c"]}"##,
            "1 tags and 1 lists, or 1 tags and 1 lists, or 1 tags and 1 lists",
        ),
        (
            r##"{"#t":["a"],"authors":["ONE"]}"##,
            "1 tags and 1 lists, or 1 authors",
        ),
        (r##"{"#t":["a"],"authors":["ONE","TWO"],"kinds":[1]}"##, "2 tags"),
        (r##"{"#d":["","a"]}"##, "2 tags and 2 lists and replaceable kinds"),
        (r##"{"#d":[""],"kinds":[0,1]}"##, "1 tags and 1 lists and 1 kinds"),
        (r##"{"#d":[""],"kinds":[1]}"##, "1 tags"),
        (r##"{"#t":["a"],"kinds":[3,10000]}"##, "1 lists"),
    ] {
        assert_eq!(of(filter), expected, "{filter}");
    }
}
