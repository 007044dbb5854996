//! The schema of the event store on PostgreSQL.
//!
//! To change a table, edit `tables.sql`, and make the same change in the upgrade that leads from the last release.

use esker_db_postgres::Schema;

/// The event store's tables, for a [`Database`](crate::Database) that other components share.
pub const SCHEMA: Schema = Schema {
    component: "events",
    tables: include_str!("tables.sql"),
    upgrades: &[
        // The first upgrade deletes rows of tags, which a published table allows only with a replica identity. So the
        // script that sets the identity runs here too.
        concat!(
            include_str!("upgrades/10_to_11.sql"),
            include_str!("upgrades/1_to_2.sql")
        ),
        include_str!("upgrades/2_to_3.sql"),
        include_str!("upgrades/3_to_4.sql"),
        include_str!("upgrades/4_to_5.sql"),
        include_str!("upgrades/5_to_6.sql"),
        include_str!("upgrades/6_to_7.sql"),
        include_str!("upgrades/7_to_8.sql"),
        include_str!("upgrades/8_to_9.sql"),
        include_str!("upgrades/9_to_10.sql"),
        include_str!("upgrades/10_to_11.sql"),
        include_str!("upgrades/11_to_12.sql"),
        include_str!("upgrades/12_to_13.sql"),
        include_str!("upgrades/13_to_14.sql"),
        include_str!("upgrades/14_to_15.sql"),
        include_str!("upgrades/15_to_16.sql"),
    ],
    functions: include_str!("functions.sql"),
    indexes: &[],
    unrecorded: None,
    workers: None,
    upgrade_report: None,
};

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use esker_db_postgres::{Database, Options as DatabaseOptions};
    use esker_events_api::{Check, EventStore as _, Options};
    use esker_nostr::{Event, EventFields as _, Filter, Keys, kind};
    use esker_testing::postgres;
    use tokio_postgres::types::Type;

    use super::SCHEMA;
    use crate::{PostgresStore, figures};

    async fn open(server: &postgres::Database) -> PostgresStore {
        let url = server.url();
        let opened = PostgresStore::open(&url, Options::default(), DatabaseOptions::default());
        opened.await.unwrap()
    }

    fn followers_of(key: &Keys) -> Arc<[Filter]> {
        let filter = format!(r##"{{"kinds":[3],"#p":["{}"]}}"##, key.public());
        Arc::from([Filter::parse(filter.as_bytes()).unwrap()])
    }

    async fn tables_with_early_vacuum(store: &PostgresStore) -> Vec<String> {
        let tables = "SELECT relname::text FROM pg_class WHERE 'autovacuum_vacuum_insert_scale_factor=0.02' = ANY (reloptions) ORDER BY 1";
        let rows = store.database().read(tables, &[]).await.unwrap();
        rows.iter().map(|row| row.get(0)).collect()
    }

    /// Gives the tables their state of version 1: each tag has a row.
    async fn downgrade(database: &Database, events: &[Arc<Event>]) {
        let secret = figures::secret(database).await.unwrap();
        for event in events.iter().filter(|event| kind::is_replaceable(event.kind())) {
            let tags = secret.tags(&**event);
            let kind = i32::from(event.kind());
            let insert = "INSERT INTO {schema}.event_tags SELECT tag, kind, time, id_order, seq \
                FROM {schema}.events, unnest($1) tag WHERE kind = $2 AND time = $3";
            let values = [
                (&tags as _, Type::INT8_ARRAY),
                (&kind as _, Type::INT4),
                (&event.created_at() as _, Type::INT8),
            ];
            database.write(insert, &values).await.unwrap();
        }
        for statement in [
            "ALTER TABLE {schema}.events DROP mark, DROP id_rest, DROP checksum",
            "CREATE INDEX events_by_author ON {schema}.events (author, kind, time, id_order) INCLUDE (seq)",
            "DROP TABLE {schema}.event_era, {schema}.event_quarantine, {schema}.event_forks, {schema}.event_reader_states",
            "DROP TABLE {schema}.damaged_events, {schema}.event_lists",
            "ALTER TABLE {schema}.event_log DROP timeline, DROP resumed_at, DROP indexes, DROP has_audiences",
            "ALTER TABLE {schema}.event_kinds DROP room_events",
            "ALTER TABLE {schema}.event_removals DROP room, DROP was_public",
            "ALTER TABLE {schema}.event_sums DROP private_events, DROP private_total",
            "ALTER TABLE {schema}.events RESET (autovacuum_vacuum_insert_scale_factor)",
            "ALTER TABLE {schema}.event_tags RESET (autovacuum_vacuum_insert_scale_factor)",
            "ALTER TABLE {schema}.event_tags REPLICA IDENTITY DEFAULT",
            "CREATE PUBLICATION tags FOR TABLE {schema}.event_tags",
            "UPDATE {schema}.schema SET version = 1 WHERE component LIKE 'events%'",
        ] {
            database.write(statement, &[]).await.unwrap();
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs PostgreSQL"]
    async fn store_k04_a_store_of_version_1_is_brought_up_to_date() {
        assert_eq!(SCHEMA.upgrades.len(), 15);
        let server = postgres::Database::new();
        let store = open(&server).await;
        assert_eq!(tables_with_early_vacuum(&store).await, ["event_tags", "events"]);
        let [ann, ben, eve] = [1, 2, 3].map(Keys::from_seed);
        let follow = |keys: &Keys, at, follows: &[&Keys]| {
            let tags = follows
                .iter()
                .map(|key| vec!["p".to_owned(), key.public().to_string()]);
            Arc::new(keys.sign(kind::CONTACTS, at, &tags.collect::<Vec<_>>(), ""))
        };
        let to_ben = [vec!["p".to_owned(), ben.public().to_string()]];
        let message = |at| Arc::new(ann.sign(kind::DIRECT_MESSAGE, at, &to_ben, ""));
        let mut events = vec![follow(&ann, 5, &[&ben, &eve]), follow(&ben, 6, &[&eve])];
        events.extend((7..20).map(message));
        store.insert_batch(events.clone()).await;
        downgrade(store.database(), &events).await;
        store.close().await;

        let store = open(&server).await;
        assert_eq!(
            store.query(followers_of(&ben)).await.unwrap(),
            [events[0].json().clone()]
        );
        assert_eq!(store.query(followers_of(&eve)).await.unwrap().len(), 2);
        assert_eq!(store.count(followers_of(&eve)).await.unwrap(), 2);
        assert_eq!(tables_with_early_vacuum(&store).await, ["event_tags", "events"]);
        let of_ann = Filter::default().authors([ann.public()]);
        let listed = store.snapshot([of_ann.clone()].into(), 20).await.unwrap();
        assert_eq!(listed[13].id, events[0].id());
        assert_eq!(store.count([of_ann].into()).await.unwrap(), 14);
        let check = Check {
            repair: false,
            signatures: false,
        };
        let mut problems = Vec::new();
        store
            .check(check, &mut |report| problems.push(format!("{report:?}")))
            .await
            .unwrap();
        problems.retain(|report| !report.starts_with("Progress"));
        assert!(problems.is_empty(), "{problems:?}");
        store.close().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs PostgreSQL"]
    async fn db_52_no_vacuum_truncates_a_table_whose_rows_change() {
        let server = postgres::Database::new();
        let store = open(&server).await;
        let others = "SELECT c.relname::text FROM pg_class c LEFT JOIN pg_class t ON t.oid = c.reltoastrelid \
            WHERE c.relnamespace = 'esker'::regnamespace AND c.relkind = 'r' \
            AND ('vacuum_truncate=off' = ANY (c.reloptions) \
            AND (t.oid IS NULL OR 'vacuum_truncate=off' = ANY (t.reloptions))) IS NOT TRUE ORDER BY 1";
        let rows = store.database().read(others, &[]).await.unwrap();
        let others: Vec<&str> = rows.iter().map(|row| row.get(0)).collect();
        assert_eq!(
            others,
            ["damaged_events", "event_era", "event_forks", "history", "schema"]
        );
        store.close().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs PostgreSQL"]
    async fn store_k04_lists_move_to_their_table_with_all_that_they_knew_and_with_their_rights() {
        let server = postgres::Database::new();
        let store = open(&server).await;
        let list = |author: u64| {
            let tags = (0..author.pow(4)).map(|tag| vec!["t".to_owned(), tag.to_string()]);
            Arc::new(Keys::from_seed(author).sign(
                kind::CONTACTS,
                author.cast_signed(),
                &tags.collect::<Vec<_>>(),
                "",
            ))
        };
        store.insert_batch((1..10).map(list).collect()).await;
        let rows = "SELECT l::text FROM esker.event_lists l ORDER BY seq";
        let client = server.client().await;
        let read = async || -> Vec<String> {
            let found = client.query(rows, &[]).await.unwrap();
            found.iter().map(|row| row.get(0)).collect()
        };
        let older = "UPDATE esker.event_lists SET pubkey = NULL, entries = ARRAY (SELECT (e << 32) >> 32 FROM unnest(entries) e) WHERE time = 3";
        client.batch_execute(older).await.unwrap();
        let before = read().await;
        store.close().await;
        let version_13 = "ALTER TABLE esker.events ADD lists int[], ADD list_proof bytea;
            UPDATE esker.events e SET lists = ARRAY (SELECT (n << 32) >> 32 FROM unnest(entries) n),
                list_proof = pubkey || (SELECT string_agg(substring(int8send(n) FOR 4), '') FROM unnest(entries) n)
            FROM esker.event_lists l WHERE l.seq = e.seq;
            DROP TABLE esker.event_lists;
            GRANT SELECT ON esker.events TO PUBLIC;
            ALTER TABLE esker.event_removals DROP was_public;
            UPDATE esker.schema SET version = 13 WHERE component LIKE 'events%'";
        client.batch_execute(version_13).await.unwrap();

        let store = open(&server).await;
        assert_eq!((before.len(), read().await), (9, before));
        for (tag, count) in [(80, 7), (81, 6)] {
            for kinds in [r#""kinds":[3],"#, ""] {
                let filter = format!(r##"{{{kinds}"#t":["{tag}"],"until":9}}"##);
                let filters: Arc<[Filter]> = Arc::from([Filter::parse(filter.as_bytes()).unwrap()]);
                assert_eq!(store.query(Arc::clone(&filters)).await.unwrap().len(), count);
                assert_eq!(store.count(filters).await.unwrap(), count as u64);
            }
        }

        // DB-59
        let rights = "SELECT ARRAY (SELECT has_table_privilege('public', $1::text, r) FROM unnest(ARRAY['SELECT', 'INSERT']) r)";
        for table in ["esker.event_lists", "esker.damaged_events"] {
            let found: Vec<bool> = client.query_one(rights, &[&table]).await.unwrap().get(0);
            assert_eq!(found, [true, false], "{table}");
        }
        store.close().await;
    }
}
