//! The times that a clock has left in the future when it is set back (CX-14).

use crate::{Gate, Spec};

/// The seconds by which two readings of a correct clock may disagree.
pub const CLOCK_TOLERANCE: i64 = 2;

/// The seconds by which a schedule may be too far ahead. After a smaller step back, no boundary fires twice.
const SCHEDULE_TOLERANCE: i64 = 86_400;

/// Returns the end of a lease that begins now, if the stored end is impossibly far ahead.
pub fn cut_lease(end: i64, length: i64, now: i64) -> Option<i64> {
    let latest = now.saturating_add(length);
    (end > latest.saturating_add(CLOCK_TOLERANCE)).then_some(latest)
}

/// True if the last claim of a queue with a rate or with turns was made in the future. The next claim then starts the rate anew, and moves
/// the jobs that got their turns in the future back to now.
pub fn is_ahead(gate: &Gate, now: i64) -> bool {
    let period = gate.settings.rate.map_or(0, |rate| rate.seconds);
    gate.counts_claims() && !gate.settings.paused && cut_lease(gate.slot_second, period, now).is_some()
}

/// Returns the next boundary of a schedule, if the stored one is impossibly far ahead.
pub fn rewind_schedule(spec: &Spec, next: i64, now: i64) -> Option<i64> {
    let first = spec.first(now);
    (next > first.saturating_add(SCHEDULE_TOLERANCE)).then_some(first)
}
