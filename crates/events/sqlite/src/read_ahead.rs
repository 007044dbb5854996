//! Reads events that are neighbours in the file with one statement (STORE-F09). Most events arrive in the
//! order of their times, so a scan by time needs adjacent rows, and would otherwise search the table for
//! each.

use esker_db_sqlite::{Error, rusqlite::Connection};
use esker_events_api::recent::Stored;

use crate::{damage, view::stored};

/// Selects the rows from `?1` to `?2` whose bit is set in `?3`. The JSON of the other rows is not loaded.
pub(crate) const NEIGHBOURS: &str = "
    SELECT json, checksum, expires, seq FROM esker_events WHERE seq BETWEEN ?1 AND ?2 AND ?3 >> (seq - ?1) & 1
    ORDER BY seq DESC";

/// The most offsets that one statement spans. Each has a bit in a positive `i64`.
const MAX_SPAN: u64 = 63;
/// The most offsets that a statement may span for each wanted event. Sparser events are read one by one.
const ROWS_PER_EVENT: u64 = 4;
/// The fewest events that are worth one statement. Fewer are read one by one.
const MIN_EVENTS: u32 = 4;
/// Reading ahead stops once it holds this many bytes.
const MAX_BYTES: usize = 256 << 10;

/// Intact events that a query will probably need next, with their offsets. The next one is usually the last.
#[derive(Default)]
pub(crate) struct ReadAhead {
    events: Vec<(i64, Stored)>,
    /// The offsets of the latest statement. An event within them starts no further one.
    window: Option<OffsetWindow>,
    /// The number of events that were read ahead in vain. Reading ahead ends once this exceeds `used`, as when
    /// scans of distant rows alternate.
    discarded: usize,
    /// The number of events that were read ahead and then taken.
    used: usize,
}

/// A set of offsets that are close together.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct OffsetWindow {
    first: i64,
    last: i64,
    /// The lowest bit stands for `first`.
    bits: i64,
}

impl OffsetWindow {
    /// Collects an offset and the upcoming ones, until one is far away. Returns `None` if they are few or
    /// sparse.
    fn around(seq: i64, upcoming: impl Iterator<Item = i64>) -> Option<Self> {
        let mut window = Self {
            first: seq,
            last: seq,
            bits: 1,
        };
        for next in upcoming {
            let first = window.first.min(next);
            let last = window.last.max(next);
            if last.abs_diff(first) >= MAX_SPAN {
                break;
            }
            // If the window grows downwards, its bits move up, so that the lowest still stands for `first`.
            let bits = window.bits << (window.first - first) | 1 << (next - first);
            window = Self { first, last, bits };
        }

        let events = window.bits.count_ones();
        let is_dense = window.last.abs_diff(window.first) < u64::from(events) * ROWS_PER_EVENT;
        (events >= MIN_EVENTS && is_dense).then_some(window)
    }
}

impl ReadAhead {
    /// Returns an event that was or can be read with its neighbours. Otherwise the caller reads it alone, and
    /// so notices any damage.
    /// `upcoming` has the offsets that the query will probably need next.
    pub(crate) fn take(
        &mut self,
        sql: &Connection,
        seq: i64,
        upcoming: impl Iterator<Item = i64>,
    ) -> Result<Option<Stored>, Error> {
        // Read a new window if `seq` is outside the last one, reading ahead still pays, and enough events are close.
        if self
            .window
            .is_none_or(|window| !(window.first..=window.last).contains(&seq))
            && self.discarded <= self.used
            && let Some(window) = OffsetWindow::around(seq, upcoming)
        {
            self.window = Some(window);
            self.discarded += self.events.len();
            self.events.clear();
            match self.read(sql, window) {
                Err(error) if !error.is_damage() => return Err(error),
                // The events before a damaged page are still usable. Reversing puts the next one last.
                _ => self.events.reverse(),
            }
        }

        let index = self.events.iter().rposition(|(own, _)| *own == seq);
        self.used += usize::from(index.is_some());
        Ok(index.map(|index| self.events.swap_remove(index).1))
    }

    /// Buffers the intact events of a window, from the highest offset down.
    fn read(&mut self, sql: &Connection, window: OffsetWindow) -> Result<(), Error> {
        let mut statement = sql.prepare_cached(NEIGHBOURS)?;
        let mut rows = statement.query([window.first, window.last, window.bits])?;

        let mut bytes = 0;
        while bytes < MAX_BYTES
            && let Some(row) = rows.next()?
        {
            let (json, is_intact) = damage::read(row);
            bytes += json.len();
            if is_intact {
                self.events.push((row.get(3)?, stored(row, json)));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use esker_db_sqlite::rusqlite::params;
    use esker_events_api::damage::checksum;

    use super::*;

    /// A file whose events consist of their offset, repeated to this length.
    fn file(length: usize) -> Connection {
        let sql = crate::schema::in_memory();
        for seq in 1..=9_u8 {
            let json = vec![seq; length];
            let insert = "INSERT INTO esker_events (seq, kind, json, checksum) VALUES (?1, 1, ?2, ?3)";
            sql.execute(insert, params![seq, json, checksum(&json)]).unwrap();
        }
        sql
    }

    /// Returns the events that one statement provides.
    fn provided(sql: &Connection, wanted: &[i64]) -> Vec<u8> {
        let mut read_ahead = ReadAhead::default();
        let mut upcoming = wanted[1..].iter().copied();
        let events = (1..=9)
            .rev()
            .filter_map(|seq| read_ahead.take(sql, seq, &mut upcoming).unwrap());
        events.map(|stored| stored.json[0]).collect()
    }

    #[test]
    fn store_f09_only_several_close_events_are_read_together() {
        let window = |upcoming: &[i64]| {
            OffsetWindow::around(100, upcoming.iter().copied())
                .map(|window| (window.first, window.last, window.bits))
        };
        assert_eq!(window(&[99, 98]), None);
        assert_eq!(window(&[101, 98, 97, i64::MIN, 96]), Some((97, 101, 0b1_1011)));
        assert_eq!(window(&[99, 98, 85]), Some((85, 100, 0xe001)));
        assert_eq!(window(&[99, 98, 84]), None);
        assert_eq!(
            window(&(0..100).rev().collect::<Vec<_>>()),
            Some((38, 100, i64::MAX))
        );
    }

    #[test]
    fn store_k12_reading_ahead_provides_only_wanted_and_intact_events() {
        let sql = file(10);
        let damage =
            "UPDATE esker_events SET json = x'07' WHERE seq = 7; DELETE FROM esker_events WHERE seq = 5";
        sql.execute_batch(damage).unwrap();
        assert_eq!(provided(&sql, &[9, 7, 8, 5, 4, 2]), [9, 8, 4, 2]);
    }

    #[test]
    fn store_f09_reading_ahead_ends_when_most_of_it_is_wasted() {
        let sql = file(10);
        let is_last_provided = |wanted: &[i64]| {
            let mut read_ahead = ReadAhead::default();
            let mut is_provided = false;
            for &seq in wanted {
                is_provided = read_ahead.take(&sql, seq, seq - 3..seq).unwrap().is_some();
            }
            is_provided
        };
        assert!(!is_last_provided(&[9, 4, 8]));
        assert!(is_last_provided(&[9, 4, 3, 8]));
    }

    #[test]
    fn store_f09_reading_ahead_holds_few_bytes() {
        assert_eq!(provided(&file(MAX_BYTES / 2), &[9, 8, 7, 6]), [9, 8]);
        assert_eq!(provided(&file(MAX_BYTES / 2 - 1), &[9, 8, 7, 6]), [9, 8, 7]);
    }
}
