//! The pauses in which other programs get the write lock while several busy writers compete for it (DB-53).
//!
//! SQLite has no queue of writers. Esker's writers try for the lock every millisecond, so they fill each
//! other's gaps. SQLite's own busy handler sleeps up to 100 ms between two attempts, and rarely finds it free.
//! Nothing shows that such a program is waiting, so writers that wait for the lock themselves leave it a gap.
//!
//! Time is divided into *periods* of half a second. A writer that has often waited for the lock lately begins no
//! transaction in the last 130 ms of a period. That pause is the *gap*.

use std::{
    thread::sleep,
    time::{Duration, Instant},
};

use esker_db_api::since_epoch;
use rusqlite::Connection;

use crate::{
    busy_timeout::LOCK_POLL,
    savepoint::{execute, roll_back},
};

/// Periods begin at multiples of this on the system's clock, so all processes pause together. Bulk commands
/// pause at the end of a period too (CX-17).
const PERIOD_MS: u32 = 500;

/// The pause at the end of a period. It outlasts the busy handler's sleep and a transaction that has just begun.
const GAP_MS: u32 = 130;

/// A writer pauses once it has waited [`MIN_WAITS`] times, and for [`MIN_WAIT_TIME`] in the last two periods. Both
/// are needed, because a wait for one slow transaction does not show competition.
const MIN_WAITS: u32 = 3;
const MIN_WAIT_TIME: Duration = Duration::from_millis(100);

/// The most pauses before one transaction. Without a limit, a writer would starve if other writers left the lock free
/// only during the pauses.
const MAX_PAUSES: u32 = 10;

/// One writer's waits for the lock.
#[derive(Default)]
pub(crate) struct Pacer {
    /// The number of the period in which the writer's last wait ended, counted from the Unix epoch.
    period: u128,
    /// The number of waits since the last whole period without any. It spans several periods, because among many
    /// writers each completes less than one wait in a period.
    waits: u32,
    /// The total duration of the waits that ended in `period`.
    waited: Duration,
    /// The same total for the period with waits before that one.
    waited_before: Duration,
}

impl Pacer {
    /// Begins a transaction that has the write lock, after the pause if one is due.
    pub(crate) fn begin(&mut self, conn: &Connection) -> rusqlite::Result<()> {
        for _ in 0..MAX_PAUSES {
            let asked = Instant::now();
            execute(conn, "BEGIN IMMEDIATE")?;

            // The check comes after the lock, because a pause may have begun during the wait.
            let Some(pause) = self.pause_after(asked.elapsed(), since_epoch()) else {
                return Ok(());
            };
            roll_back(conn);
            sleep(pause);
        }
        execute(conn, "BEGIN IMMEDIATE")
    }

    /// Returns `true` if the writer has waited so often that [`begin`](Self::begin) may pause.
    pub(crate) fn may_pause(&self) -> bool {
        self.waits >= MIN_WAITS
    }

    /// Records a wait for the lock that has ended at `unix_time`, and returns the rest of the pause if one is due.
    fn pause_after(&mut self, wait: Duration, unix_time: Duration) -> Option<Duration> {
        let period_of = |time: Duration| time.as_millis() / u128::from(PERIOD_MS);
        let period = period_of(unix_time);

        // A whole period without a wait means that the competition has ended.
        if period_of(unix_time.saturating_sub(wait)) > self.period + 1 {
            *self = Self::default();
        }

        // A shorter time means that the first attempt got the lock.
        if wait >= LOCK_POLL {
            if std::mem::replace(&mut self.period, period) != period {
                self.waited_before = std::mem::take(&mut self.waited);
            }
            self.waits = self.waits.saturating_add(1);
            self.waited += wait;
        }

        // The time until the end of the period, which divides a second evenly.
        let rest_ms = PERIOD_MS - unix_time.subsec_millis() % PERIOD_MS;
        let competes = self.may_pause() && self.waited + self.waited_before >= MIN_WAIT_TIME;
        (competes && rest_ms <= GAP_MS).then(|| Duration::from_millis(rest_ms.into()))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use esker_db_api::{BoxFuture, SimulatedTime, simulate};

    use super::*;

    const fn ms(milliseconds: u64) -> Duration {
        Duration::from_millis(milliseconds)
    }

    /// The pause at a time, for a writer that has waited so often and so long at the time 7,300 ms.
    fn pause_at(now_ms: u64, waits: u32, wait: Duration) -> Option<Duration> {
        let mut pacer = Pacer::default();
        for _ in 0..waits {
            assert_eq!(pacer.pause_after(wait, ms(7300)), None);
        }
        pacer.pause_after(Duration::ZERO, ms(now_ms))
    }

    #[test]
    fn db_53_competing_writers_pause_until_the_end_of_the_period() {
        assert_eq!(pause_at(7369, 4, ms(25)), None);
        assert_eq!(pause_at(7370, 4, ms(25)), Some(ms(130)));
        assert_eq!(pause_at(7499, 3, ms(40)), Some(ms(1)));
        assert_eq!(pause_at(7870, 3, ms(40)), Some(ms(130)));
        assert_eq!(pause_at(8370, 3, ms(40)), None);
    }

    #[test]
    fn db_53_waits_count_across_periods_but_short_ones_do_not_add_up() {
        let mut among_many = Pacer::default();
        let mut beside_an_app = Pacer::default();
        for round in 0..100 {
            let pause = among_many.pause_after(ms(1400), ms(7400 + 1500 * round));
            assert_eq!(pause, (round >= 2).then_some(ms(100)));
            assert_eq!(beside_an_app.pause_after(ms(40), ms(7400 + 500 * round)), None);
        }
    }

    #[test]
    fn db_53_a_writer_with_few_or_short_waits_never_pauses() {
        assert_eq!(pause_at(7400, 2, ms(150)), None);
        assert_eq!(pause_at(7400, 99, ms(1)), None);
        assert_eq!(pause_at(7400, 10_000, Duration::from_micros(999)), None);
    }

    #[test]
    fn db_53_the_waits_of_two_periods_add_up() {
        for (earlier, pause) in [(ms(49), None), (ms(50), Some(ms(100)))] {
            let mut pacer = Pacer::default();
            assert_eq!(pacer.pause_after(earlier, ms(6900)), None);
            assert_eq!(pacer.pause_after(ms(25), ms(7300)), None);
            assert_eq!(pacer.pause_after(ms(25), ms(7400)), pause);
        }
        assert_eq!(pause_at(7400, 100, ms(1)), Some(ms(100)));
    }

    /// A clock that shows these times in turn.
    struct ListedTimes(Mutex<std::vec::IntoIter<u64>>);

    impl SimulatedTime for ListedTimes {
        fn now(&self) -> Instant {
            Instant::now()
        }

        fn since_epoch(&self) -> Duration {
            ms(self.0.lock().unwrap().next().expect("too many pauses"))
        }

        fn sleep(&self, _: Duration) -> BoxFuture<'static, ()> {
            unreachable!("the pacer blocks its thread")
        }
    }

    /// Begins a competing writer's transaction while the clock shows these times. Returns when it has freed the lock.
    fn releases_during_begin(times_ms: Vec<u64>) -> Vec<Instant> {
        let releases = Arc::new(Mutex::new(Vec::new()));
        let mut conn = Connection::open_in_memory().unwrap();
        let of_hook = Arc::clone(&releases);
        conn.rollback_hook(Some(move || of_hook.lock().unwrap().push(Instant::now())))
            .unwrap();

        let mut pacer = Pacer::default();
        for _ in 0..3 {
            pacer.pause_after(ms(40), ms(7300));
        }

        simulate(Some(Box::leak(Box::new(ListedTimes(Mutex::new(
            times_ms.into_iter(),
        ))))));
        pacer.begin(&conn).unwrap();
        simulate(None);

        // The transaction must be open. Dropping it open would call the hook after rusqlite has freed that.
        conn.execute_batch("COMMIT").unwrap();
        releases.lock().unwrap().clone()
    }

    #[test]
    fn db_53_the_lock_is_free_during_the_pause() {
        let releases = releases_during_begin(vec![7450, 7500]);
        assert_eq!(releases.len(), 1);
        assert!(releases[0].elapsed() >= ms(50));
    }

    #[test]
    fn db_53_no_transaction_waits_for_more_than_ten_pauses() {
        assert_eq!(releases_during_begin(vec![7499; 20]).len(), 10);
    }
}
