//! Keeps a failure that repeats from flooding the log.

use std::{
    sync::{Mutex, PoisonError},
    time::{Duration, Instant},
};

/// The time between two warnings about the same failure.
const PAUSE: Duration = Duration::from_mins(1);

/// The time at which a warning was last logged.
#[derive(Debug, Default)]
pub(crate) struct Warning(Mutex<Option<Instant>>);

impl Warning {
    /// Returns `true` if the warning should be logged, which starts its next pause.
    pub(crate) fn is_due(&self, now: Instant) -> bool {
        let mut logged = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let is_due = logged.is_none_or(|logged| now - logged >= PAUSE);
        if is_due {
            *logged = Some(now);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lasting_failure_is_logged_once_a_minute() {
        let (warning, start) = (Warning::default(), Instant::now());
        let logged = (0..150).filter(|second| warning.is_due(start + Duration::from_secs(*second)));
        assert_eq!(logged.collect::<Vec<_>>(), [0, 60, 120]);
    }
}
