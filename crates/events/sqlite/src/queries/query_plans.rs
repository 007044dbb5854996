//! Asserts that SQLite answers every statement of a read path with one search of one key (STORE-F09).

use esker_db_sqlite::rusqlite::Connection;

use crate::{
    queries::{
        counting::{COUNT_KIND, COUNT_TIME},
        index_pages::{BY_KIND, BY_KIND_WITH_AUTHOR, BY_TIME},
        lookup::ADDRESSES,
        plan::tags::KINDS_BELOW_EPHEMERAL,
        sinks::ID_REST,
    },
    sums::OF_KIND,
    tag_index::{
        part::BLOCK,
        shards::{SHARDS, Shards},
        unpacked::PAGE,
    },
    view::EVENT,
};

fn plan_of(database: &Connection, statement: &str) -> String {
    let mut explain = database
        .prepare(&format!("EXPLAIN QUERY PLAN {statement}"))
        .unwrap();
    let count = explain.parameter_count();
    let values = esker_db_sqlite::rusqlite::params_from_iter(vec![1_i64; count]);
    let steps: Vec<String> = explain
        .query_map(values, |row| row.get(3))
        .unwrap()
        .collect::<Result<_, _>>()
        .unwrap();
    steps.join("; ")
}

#[test]
fn store_f09_each_read_path_is_one_search_of_its_key() {
    let database = crate::schema::in_memory();
    let scan = "time>? AND (time,id_order,seq)<(?,?,?))";
    let expected = [
        (BY_TIME, format!("SEARCH esker_events_by_time USING PRIMARY KEY ({scan}")),
        (BY_KIND, format!("SEARCH esker_events_by_kind USING PRIMARY KEY (kind=? AND {scan}")),
        (BY_KIND_WITH_AUTHOR, format!("SEARCH esker_events_by_kind USING PRIMARY KEY (kind=? AND {scan}")),
        (BLOCK, "SEARCH esker_tag_blocks USING INTEGER PRIMARY KEY (rowid=?)".into()),
        (PAGE, "SEARCH esker_unpacked_tag_rows USING PRIMARY KEY (tag>? AND (tag,kind,time,id_order,seq)<(?,?,?,?,?))".into()),
        (
            ADDRESSES,
            "SEARCH esker_events_by_address USING PRIMARY KEY (address=?); SEARCH esker_events USING INTEGER PRIMARY KEY (rowid=?)".into(),
        ),
        (KINDS_BELOW_EPHEMERAL, "SEARCH esker_event_kinds USING INTEGER PRIMARY KEY (rowid<?)".into()),
        (crate::read_ahead::NEIGHBOURS, "SEARCH esker_events USING INTEGER PRIMARY KEY (rowid>? AND rowid<?)".into()),
        (EVENT, "SEARCH esker_events USING INTEGER PRIMARY KEY (rowid=?)".into()),
        (
            OF_KIND,
            "SEARCH k USING PRIMARY KEY (kind=? AND time>? AND time<?); SEARCH t USING PRIMARY KEY (time=? AND id_order=? AND seq=?)".into(),
        ),
        (crate::audiences::REMOVED, "SEARCH esker_event_removals USING INDEX esker_event_removals_of_rooms (id=?)".into()),
        (crate::audiences::WAS_PUBLIC, "SEARCH esker_event_removals USING INDEX esker_event_removals_by_id (id=?)".into()),
        (ID_REST, "SEARCH esker_events_by_time USING PRIMARY KEY (time=? AND id_order=? AND seq=?)".into()),
        (COUNT_TIME, "SEARCH esker_events_by_time USING PRIMARY KEY (time>? AND time<?)".into()),
        (COUNT_KIND, "SEARCH esker_events_by_kind USING PRIMARY KEY (kind=? AND time>? AND time<?)".into()),
    ];
    for (statement, plan) in expected {
        assert_eq!(plan_of(&database, statement), plan, "{statement}");
    }
}

#[test]
fn store_w03_the_database_refuses_an_ephemeral_row() {
    let database = crate::schema::in_memory();
    let insert =
        |kind: i64| database.execute("INSERT INTO esker_events (kind, json) VALUES (?1, x'00')", [kind]);
    assert!(insert(20_000).is_err());
    assert!(insert(29_999).is_err());
    assert!(insert(19_999).is_ok());
    assert!(insert(30_000).is_ok());
}

#[test]
fn a_new_file_has_every_shard() {
    assert_eq!(
        Shards::read(&crate::schema::in_memory()).unwrap().complete_to[..],
        [0; SHARDS]
    );
}
