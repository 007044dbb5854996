//! Detects stored times that lie too far in the future because the clock was set back (CX-14).
//!
//! Such a time would block a lock, a job, a queue or a schedule until the clock catches up. The storage engines use
//! these functions to find it and to compute its replacement. All times are Unix seconds.

use crate::{Gate, Spec};

/// The seconds by which two readings of a correct clock may disagree.
pub const CLOCK_TOLERANCE: i64 = 2;

/// A schedule's next boundary is moved back only if it is more than this many seconds (a day) too far ahead. If the clock
/// was set back by less, the schedule waits for the clock, so that no boundary fires twice.
const SCHEDULE_TOLERANCE: i64 = 86_400;

/// Checks the stored `end` of a lease (a lock, or a worker's claim of a job) that lasts `length` seconds. If even a
/// lease that begins now would end earlier, returns the end of that lease. `None` means that `end` is plausible.
pub fn cut_lease(end: i64, length: i64, now: i64) -> Option<i64> {
    let latest = now.saturating_add(length);
    (end > latest.saturating_add(CLOCK_TOLERANCE)).then_some(latest)
}

/// Returns `true` if a queue's last claim of a job seems to lie in the future. The next claim then starts the rate
/// limit anew. In a fair queue, it also moves the jobs that were admitted in the future back to now.
///
/// A correct [`Gate::slot_second`] is at most one period of the rate ahead.
pub fn is_ahead(gate: &Gate, now: i64) -> bool {
    let period = gate.settings.rate.map_or(0, |rate| rate.seconds);
    gate.counts_claims() && !gate.settings.paused && cut_lease(gate.slot_second, period, now).is_some()
}

/// Checks a schedule's stored due time `next`. If it is impossibly far ahead, returns the first time after `now` at
/// which the schedule's rule `spec` is due. `None` means that `next` can stay.
pub fn rewind_schedule(spec: &Spec, next: i64, now: i64) -> Option<i64> {
    let first = spec.first(now);
    (next > first.saturating_add(SCHEDULE_TOLERANCE)).then_some(first)
}
