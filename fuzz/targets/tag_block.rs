//! The decoder of the tag index's blocks reads or refuses any bytes, and reads packed rows back as they were.
#![no_main]
#![expect(dead_code, reason = "the included files also derive rows from events")]

#[path = "../../crates/events/sqlite/src/tag_index/block.rs"]
mod block;
#[path = "../../crates/events/sqlite/src/tag_index/rows.rs"]
pub(crate) mod tag_rows;

// The paths under which the included files know the rest of their crate.
mod tag_index {
    pub(crate) use crate::tag_rows::{self as rows, Row};
}
mod rows {
    pub(crate) const BY_TAG: usize = 0;
}

use esker_events_api::keys;

use crate::{
    block::{BlockDecoder, pack},
    tag_index::Row,
};

/// The rows up to the end, or up to the first that is malformed.
fn read(block: &[u8], most: &Row) -> Vec<Row> {
    let mut decoder = BlockDecoder::new(block.to_vec());
    std::iter::from_fn(|| decoder.next(most).ok().flatten()).collect()
}

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    let mut rows = read(bytes, &Row::FIRST);
    assert!(rows.len() <= bytes.len() / 10);
    if let Some(middle) = rows.get(rows.len() / 2) {
        assert!(read(bytes, middle).iter().all(|row| row <= middle));
        let (mut decoder, mut descending) = (BlockDecoder::new(bytes.to_vec()), Vec::new());
        let _first = decoder.next(&Row::FIRST);
        let _last = decoder.take_above(middle.key, |row| row.key > middle.key);
        let _last = decoder.extend(&mut descending, |_, _| true);
        assert!(descending.is_sorted_by(|a, b| a > b));
    }
    rows.sort_unstable_by(|a, b| b.cmp(a));
    rows.dedup_by_key(|row| row.identity());
    let mut block = Vec::new();
    let packed = pack(&rows, &mut block);
    assert_eq!(read(&block, &Row::FIRST), rows[..packed]);
});
