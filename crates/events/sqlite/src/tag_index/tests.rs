//! The segments against a sorted set.

use std::collections::BTreeSet;

use esker_db_sqlite::rusqlite::Connection;
use esker_events_api::cache::Cache;
use esker_testing::{random::Random, thorough::scaled};

use super::{
    Row,
    compaction::{Compactor, MaintenanceTask},
    integrity,
    maintenance::next_task,
    policy::CompactionStrategy,
    removed::{self, CachedBits, Removed},
    rows::{NO_REST, UNMARKED},
    segments::{SegmentCache, Segments},
    shards::{SHARDS, shard_start},
};
use crate::{keys::Key, rows, schema::SCHEMA};

const SHARD: usize = SHARDS - 1;

fn unmarked(row: &Row) -> Row {
    Row::unmarked(row.tag, row.kind, row.key)
}

struct File {
    sql: Connection,
    cache: SegmentCache,
    /// The rows of the events that were not removed.
    live: BTreeSet<Row>,
    random: Random,
    seq: i64,
}

impl File {
    fn new(seed: u64) -> Self {
        let sql = crate::schema::in_memory();
        sql.execute(
            "INSERT INTO sqlite_sequence VALUES ('esker_events', 10000000)",
            [],
        )
        .unwrap();
        Self {
            sql,
            cache: SegmentCache::new(1 << 20),
            live: BTreeSet::new(),
            random: Random::new(seed),
            seq: 0,
        }
    }

    fn number(&mut self, bound: u64) -> i64 {
        (self.random.bits() % bound).cast_signed()
    }

    /// Half of the rows have one of two tags, and many of those share a second.
    fn row(&mut self) -> Row {
        let tag = if self.number(2) == 0 {
            self.number(2) * 900
        } else {
            self.number(2_000)
        };
        let times = [7, 7, 7, i64::MIN, -1, self.number(1_000), self.seq, i64::MAX];
        self.seq += 1;
        let key = Key {
            time: self.random.pick(&times),
            id_order: self.random.bits().cast_signed(),
            seq: self.seq,
        };
        Row {
            tag: i64::MAX - tag,
            kind: self.random.pick(&[0, 1, 1, 1, u16::MAX]),
            key,
            mark: self.random.pick(&[1, 0x1234, u16::MAX]),
            id_rest: self.random.pick(&[NO_REST, [3; 24], [u8::MAX; 24]]),
        }
    }

    fn add(&mut self, count: i64) {
        let rows: BTreeSet<Row> = (0..count).map(|_| self.row()).collect();
        let descending: Vec<Row> = rows.iter().rev().copied().collect();
        Compactor::new(&self.sql, &self.cache, 0)
            .unwrap()
            .add(SHARD, &descending)
            .unwrap();
        self.live.extend(rows);
    }

    fn rewrite(&self, without: &[Row]) {
        Compactor::new(&self.sql, &self.cache, 0)
            .unwrap()
            .rewrite(SHARD, without)
            .unwrap();
        assert!(integrity::is_sound(&self.sql, SHARD).unwrap());
    }

    /// Takes a step of a large purge, as a sweep does.
    fn purge_step(&self, known: &mut CachedBits) {
        let (mut compactor, purge) = (
            Compactor::new(&self.sql, &self.cache, 0).unwrap(),
            MaintenanceTask::Purge { shard: SHARD },
        );
        compactor.perform(purge).unwrap();
        let step = compactor.prepare(purge, known).unwrap().unwrap();
        compactor.apply(step).unwrap();
    }

    fn count(&self, rows: &str) -> i64 {
        self.sql
            .query_row(&format!("SELECT count(*) FROM {rows}"), [], |row| row.get(0))
            .unwrap()
    }

    /// Compares the rows that are taken at once with those that are read one by one.
    fn compare_group(&self, first: Row, limit: u64) {
        let segments = Segments::read(&self.sql, &self.cache).unwrap();
        let (mut cursor, mut single) = (segments.of_tag(first).unwrap(), segments.of_tag(first).unwrap());
        let (floor, mut found) = (Key { time: 7, ..first.key }, Vec::new());
        let take = |row: &Row| {
            found.push(*row);
            (found.len() as u64) < limit
        };
        cursor.take_down_to(first.group(), floor, take).unwrap();
        let expected = std::iter::from_fn(|| single.next().unwrap());
        let expected = expected.take_while(|row| row.group() == first.group() && row.key >= floor);
        assert!(expected.zip(0..limit).map(|(row, _)| row).eq(found), "{first:?}");
    }

    /// Compares some rows from a place on, before and after a seek.
    fn compare(&self, first: Row, last_tag: i64, limit: usize) {
        let mut cursor = Segments::read(&self.sql, &self.cache)
            .unwrap()
            .cursor(first, last_tag, i64::MIN)
            .unwrap();
        let (mut removed, mut most) = (Removed::new(&self.sql, i64::MAX), Some(first));
        for _ in 0..2 {
            let found = std::iter::from_fn(|| cursor.next().unwrap());
            let found: Vec<Row> = found
                .filter(|row| !removed.has(row.key.seq).unwrap())
                .take(limit)
                .collect();
            let expected = most.into_iter().flat_map(|most| self.live.range(..=most).rev());
            assert!(
                expected
                    .take_while(|row| row.tag >= last_tag)
                    .take(limit)
                    .eq(&found),
                "{first:?}"
            );
            most = found.last().and_then(|row| row.below_kind());
            cursor.seek(most);
        }
    }
}

#[test]
fn store_k09_a_cursor_finds_every_row_whatever_the_runs_and_merges() {
    let mut unfinished = 0;
    for seed in 0..scaled(2, 4) {
        let mut file = File::new(seed);
        for _ in 0..120 {
            let most = file.random.pick(&[3, 3, 30, 30, 30, 1_500]);
            let count = file.number(most);
            // Another process may have looked at the segments of a write that is rolled back.
            let live = file.live.clone();
            file.sql.execute_batch("BEGIN").unwrap();
            file.add(count);
            if file.number(10) == 0 {
                file.compare(Row::FIRST, i64::MAX, 5);
                file.sql.execute_batch("ROLLBACK; BEGIN").unwrap();
                file.live = live;
                file.add(count);
            }
            file.sql.execute_batch("COMMIT").unwrap();
            let (seq, other) = (file.number(file.seq.unsigned_abs() + 1), file.row());
            removed::set(&file.sql, seq, true).unwrap();
            file.live.retain(|row| row.key.seq != seq);
            if seed == 0 {
                // One row that is only in the plain table, and one that a segment has too.
                file.live.insert(unmarked(&other));
                for row in file.live.range(..=other).rev().take(2) {
                    rows::insert(&file.sql, &unmarked(row).to_index_row()).unwrap();
                }
            }
            file.compare(other, other.tag, 300);
            file.compare_group(other, 1 + seq.unsigned_abs() % 400);
            file.compare(Row::first_of(other.tag), other.tag, 20);
            file.compare(other, shard_start(SHARD), 50);
            unfinished += file.count("esker_tag_runs WHERE state = 'building'");
        }
        assert!(integrity::is_sound(&file.sql, SHARD).unwrap());
        file.compare(Row::FIRST, shard_start(SHARD), usize::MAX);
        let packed = file.live.iter().rfind(|row| row.mark != UNMARKED).copied();
        file.rewrite(packed.as_slice());
        rows::delete(&file.sql, &unmarked(&packed.unwrap()).to_index_row()).unwrap();
        file.live.remove(&packed.unwrap());
        file.compare(Row::FIRST, shard_start(SHARD), usize::MAX);
    }
    assert!(unfinished > 0, "no merge took several writes");
}

#[test]
fn store_k09_a_scan_reads_an_older_run_only_when_it_reaches_its_time() {
    let file = File::new(1);
    let row = |time, seq| {
        Row::unmarked(
            i64::MAX,
            1,
            Key {
                time,
                id_order: 0,
                seq,
            },
        )
    };
    let old: Vec<_> = (1..=100).rev().map(|time| row(time, 100 + time)).collect();
    let new = vec![row(102, 3), row(101, 2), row(100, 1)];
    for rows in [&old, &new] {
        Compactor::new(&file.sql, &file.cache, 0)
            .unwrap()
            .add(SHARD, rows)
            .unwrap();
    }
    assert_eq!(file.count("esker_tag_runs WHERE state = 'live'"), 2);
    let first = Row::highest(i64::MAX, 1, Key::TOP);
    for limit in [1, 2, 3, 4, 200] {
        file.compare_group(first, limit);
    }
    // Reading the old segment fails from now on.
    file.sql
        .execute("DELETE FROM esker_tag_blocks WHERE block = 1", [])
        .unwrap();
    for (limit, is_read) in [(2, false), (3, true)] {
        let mut cursor = Segments::read(&file.sql, &file.cache)
            .unwrap()
            .of_tag(first)
            .unwrap();
        let mut taken = 0;
        let result = cursor.take_down_to(first.group(), row(0, 0).key, |_| {
            taken += 1;
            taken < limit
        });
        assert_eq!((taken, result.is_err()), (2, is_read));
    }
}

#[test]
fn store_k09_runs_stay_few_and_no_write_rewrites_the_index() {
    let mut file = File::new(1);
    let count = "CREATE TABLE written (block); \
        CREATE TRIGGER counting AFTER INSERT ON esker_tag_blocks BEGIN INSERT INTO written VALUES (1); END";
    file.sql.execute_batch(count).unwrap();
    let (mut largest, mut most_runs) = (0, 0);
    for _ in 0..256 {
        let before = file.count("written");
        file.add(400);
        largest = largest.max(file.count("written") - before);
        most_runs = most_runs.max(file.count("esker_tag_runs WHERE state = 'live'"));
    }
    let (written, blocks) = (file.count("written"), file.count("esker_tag_blocks"));
    assert!(
        most_runs <= 9 && written <= 4 * blocks,
        "{most_runs} runs, {written} of {blocks} blocks"
    );
    assert!(largest <= blocks / 6, "{largest} of {blocks} blocks");
}

#[test]
fn store_k09_a_reader_prepares_a_large_merge_and_only_a_current_step_is_written() {
    let (mut file, purge) = (File::new(1), MaintenanceTask::Purge { shard: SHARD });
    file.add(70_000);
    let compactor = || Compactor::new(&file.sql, &file.cache, 0).unwrap();
    let mut first = compactor();
    first.perform(purge).unwrap();
    assert_eq!((first.spent, first.has_time()), (0, false));
    for rows in [65_536, 4_464] {
        let steps = [(); 2].map(|()| {
            compactor()
                .prepare(purge, &mut CachedBits::default())
                .unwrap()
                .unwrap()
        });
        let spent = steps.map(|step| {
            let mut compactor = compactor();
            compactor.apply(step).unwrap();
            compactor.spent
        });
        assert_eq!(spent, [rows, 0]);
    }
    assert_eq!(file.count("esker_tag_runs WHERE state = 'building'"), 0);
    assert!(integrity::is_sound(&file.sql, SHARD).unwrap());
    file.compare(Row::FIRST, shard_start(SHARD), usize::MAX);
}

#[test]
fn store_k10_a_merge_reads_the_removals_once_and_the_next_merge_reads_them_again() {
    let (mut file, mut known) = (File::new(1), CachedBits::default());
    file.add(70_000);
    file.purge_step(&mut known);
    removed::set(&file.sql, file.live.first().unwrap().key.seq, true).unwrap();
    file.purge_step(&mut known);
    assert_eq!(
        file.count("esker_tag_runs WHERE state = 'live' AND rows = 70000"),
        1
    );
    file.purge_step(&mut known);
    file.purge_step(&mut known);
    assert_eq!(
        file.count("esker_tag_runs WHERE state = 'live' AND rows = 69999"),
        1
    );
}

#[test]
fn store_k06_a_repair_keeps_the_rows_that_an_unfinished_merge_has_dropped() {
    let (mut file, mut known) = (File::new(1), CachedBits::default());
    file.add(70_000);
    let seq = file.live.last().unwrap().key.seq;
    removed::set(&file.sql, seq, true).unwrap();
    file.purge_step(&mut known);
    integrity::keep_rows(&file.sql, seq).unwrap();
    file.purge_step(&mut known);
    file.purge_step(&mut known);
    file.compare(Row::FIRST, shard_start(SHARD), usize::MAX);
    assert_eq!(file.count("esker_tag_runs WHERE state = 'building'"), 0);
}

#[test]
fn store_k09_a_new_block_takes_the_page_of_an_obsolete_one() {
    let (mut file, mut before) = (File::new(1), 0);
    for _ in 0..64 {
        file.add(400);
        let blocks = file.count("esker_tag_blocks");
        let needed = file.count(
            "esker_tag_runs JOIN esker_tag_parts USING (run), esker_tag_blocks \
             WHERE state <> 'obsolete' AND block - first_block BETWEEN 0 AND blocks - 1",
        );
        assert!(
            (before..=3 * needed).contains(&blocks),
            "{before}, {blocks}, {needed}"
        );
        before = blocks;
    }
}

#[test]
fn store_k09_shards_of_one_size_are_not_merged_at_the_same_time() {
    let merged = |policy: CompactionStrategy, rows| {
        (0..SHARDS)
            .filter(|shard| policy.due(*shard, [100, rows].into_iter()) > 0)
            .count()
    };
    for (policy, sizes) in [
        (CompactionStrategy::Lazy, [60, 100, 140]),
        (CompactionStrategy::Eager, [150, 250, 340]),
    ] {
        assert_eq!(sizes.map(|rows| merged(policy, rows)), [SHARDS, SHARDS / 2, 0]);
    }
}

#[test]
fn store_f17_directories_take_their_memory_from_the_cache_of_events() {
    let (mut file, events) = (File::new(1), Cache::new(8_000));
    let space = || {
        events.clear();
        (0..100).for_each(|key| events.keep(key, &[&[0; 400]]));
        (0..100).filter_map(|key| events.read(key, |_| Some(()))).count()
    };
    let before = space();
    file.cache = SegmentCache::new(1 << 20).borrowing_from(events.clone());
    file.add(10_000);
    file.compare(Row::FIRST, i64::MAX, 5);
    assert!(space() + 4 <= before);
}

#[test]
fn store_k10_merges_never_delay_a_purge() {
    let sql = File::new(1).sql;
    let segments = "INSERT INTO esker_tag_runs (slice, state, rows, began, clean_to) VALUES \
        (1, 'obsolete', 9, 50, 0), (2, 'live', 9, 50, 0), (2, 'live', 9, 50, 0), (3, 'building', 0, 50, 0), \
        (4, 'obsolete', 9, 10, 0), (5, 'live', 9, 10, 0)";
    sql.execute_batch(segments).unwrap();
    for (shard, task) in [
        (4, MaintenanceTask::Delete { segment: 5 }),
        (5, MaintenanceTask::Purge { shard: 5 }),
        (
            3,
            MaintenanceTask::Compaction {
                shard: 3,
                policy: CompactionStrategy::Eager,
            },
        ),
        (
            2,
            MaintenanceTask::Compaction {
                shard: 2,
                policy: CompactionStrategy::Eager,
            },
        ),
        (1, MaintenanceTask::Delete { segment: 1 }),
    ] {
        assert_eq!(
            next_task(&sql, |_| true, CompactionStrategy::Eager, 20, 1).unwrap(),
            Some(task)
        );
        sql.execute("DELETE FROM esker_tag_runs WHERE slice = ?1", [shard])
            .unwrap();
    }
}

#[test]
fn store_k04_the_tombstones_of_an_older_version_become_bits() {
    let (sql, upgrade) = (Connection::open_in_memory().unwrap(), SCHEMA.upgrades[8]);
    let version_9 = "CREATE TABLE esker_events_by_tag (tag); CREATE TABLE esker_event_store (one);
        CREATE TABLE esker_tag_tombstones (tombstone, flush, seq, kind, time, id_order, tags)";
    sql.execute_batch(version_9).unwrap();
    let seqs = [1, 7, 8, 7_999, 8_000, 24_005];
    for seq in seqs.iter().chain([&7]) {
        sql.execute(
            "INSERT INTO esker_tag_tombstones VALUES (NULL, 0, ?1, 1, 0, 0, x'')",
            [seq],
        )
        .unwrap();
    }
    sql.execute_batch(upgrade).unwrap();
    let mut removed = Removed::new(&sql, 30_000);
    assert!((0..30_000).filter(|seq| removed.has(*seq).unwrap()).eq(seqs));
}

#[test]
fn store_k06_damage_to_a_run_is_found() {
    for damage in [
        "DELETE FROM esker_tag_blocks WHERE block = 2",
        "UPDATE esker_tag_blocks SET packed = substr(packed, 1, 999) WHERE block = 2",
        "UPDATE esker_tag_blocks SET packed = (SELECT packed FROM esker_tag_blocks WHERE block = 1)",
        "UPDATE esker_tag_parts SET filter = zeroblob(8)",
        "UPDATE esker_tag_parts SET fences = substr(fences, 15)",
        "UPDATE esker_tag_parts SET last = zeroblob(14)",
        "DELETE FROM esker_tag_parts",
    ] {
        let mut file = File::new(1);
        file.add(1_000);
        assert!(integrity::is_sound(&file.sql, SHARD).unwrap());
        file.sql.execute_batch(damage).unwrap();
        assert!(!integrity::is_sound(&file.sql, SHARD).unwrap(), "{damage}");
        file.rewrite(&[]);
        integrity::delete_orphans(&file.sql).unwrap();
        let known = "esker_tag_parts, esker_tag_blocks WHERE block - first_block BETWEEN 0 AND blocks - 1";
        assert_eq!(file.count("esker_tag_blocks"), file.count(known), "{damage}");
    }
}

#[test]
fn store_k09_a_filter_saves_the_read_of_a_block_while_there_is_space_for_it() {
    let mut file = File::new(1);
    file.add(1_000);
    file.sql.execute_batch("DELETE FROM esker_tag_blocks").unwrap();
    for (bytes, has_filter) in [(1 << 20, true), (1, false)] {
        let cache = SegmentCache::new(bytes);
        let segments = Segments::read(&file.sql, &cache).unwrap();
        let absent = (1..2_000)
            .map(|tag| i64::MAX - tag)
            .filter(|tag| file.live.iter().all(|row| row.tag != *tag));
        let reads = absent
            .take(100)
            .filter(|tag| segments.of_tag(Row::first_of(*tag)).unwrap().next().is_err());
        assert_eq!(reads.count() < 10, has_filter);
    }
}
