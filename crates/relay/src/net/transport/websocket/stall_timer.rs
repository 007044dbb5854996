//! Detects a peer that reads too slowly while data waits for it.

use std::time::Duration;

use tokio::time::Instant;

/// The most unsent bytes that the kernel buffers for a connection. The socket becomes writable again when
/// half of them are sent.
pub(crate) const UNSENT_MAX: u32 = 64 << 10;

/// The bytes that a peer must read within the stall timeout. Otherwise one byte now and then would keep the
/// data of a connection in memory for ever.
const READ_MIN: usize = UNSENT_MAX as usize / 2;

/// Measures how fast one peer reads, from the moment at which data began to wait for it.
pub(super) struct StallTimer {
    /// The time in which the peer must read `READ_MIN` bytes.
    stall_timeout: Duration,
    /// The start of the current period.
    since: Instant,
    /// The bytes that the peer has read in the current period.
    read: usize,
}

impl StallTimer {
    pub(super) fn new(stall_timeout: Duration) -> Self {
        Self {
            stall_timeout,
            since: Instant::now(),
            read: 0,
        }
    }

    /// Notes that the peer has read some bytes.
    pub(super) fn note_read(&mut self, bytes: usize, now: Instant) {
        self.read += bytes;
        if self.read >= READ_MIN {
            self.since = now;
            self.read = 0;
        }
    }

    /// The time at which the peer is too slow, unless it reads more until then.
    pub(super) fn deadline(&self) -> Instant {
        self.since + self.stall_timeout
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{READ_MIN, StallTimer};

    #[test]
    fn relay_18_a_byte_now_and_then_does_not_extend_the_time_for_reading() {
        let stall_timeout = Duration::from_secs(30);
        let mut timer = StallTimer::new(stall_timeout);
        let (began, deadline) = (timer.since, timer.deadline());
        for second in 1..30 {
            timer.note_read(1, began + Duration::from_secs(second));
        }
        assert_eq!(timer.deadline(), deadline);
        let later = began + Duration::from_secs(29);
        timer.note_read(READ_MIN - 29, later);
        assert_eq!(timer.deadline(), later + stall_timeout);
    }
}
