//! Decides whether and when a failed request is repeated.

use std::time::Duration;

use esker_db_api::{Backoff, Clock};
use hyper::{HeaderMap, StatusCode};
use tokio::time::{Instant, sleep};

use crate::http::retry_after;

/// The limits on the attempts of one operation.
#[derive(Debug, Clone, Copy)]
pub struct RetryPolicy {
    /// The maximum number of attempts, including the first.
    pub attempts: u32,
    /// The longest pause after the first failure. It doubles with each further one.
    pub first_pause: Duration,
    /// No attempt begins later than this after the first failure.
    pub budget: Duration,
    /// An attempt fails after this time without progress.
    pub stall_timeout: Duration,
}

impl Default for RetryPolicy {
    fn default() -> Self {
        Self {
            attempts: 4,
            first_pause: Duration::from_millis(250),
            budget: Duration::from_secs(10),
            stall_timeout: Duration::from_secs(15),
        }
    }
}

impl RetryPolicy {
    /// The time for the response after a request of `length` bytes was written. A large request gets up to eight stall
    /// timeouts, because its end is still in the socket's buffer, and the server has to store it.
    pub(super) fn response_timeout(&self, length: u64) -> Duration {
        // One more stall timeout for each 256 KiB.
        let extra = u32::try_from(length / (256 << 10)).unwrap_or(u32::MAX);
        self.stall_timeout * (1 + extra.min(7))
    }
}

/// The remaining attempts of one operation.
#[derive(Debug)]
pub struct Retries {
    policy: RetryPolicy,
    backoff: Backoff,
    first_failure: Option<Instant>,
}

impl Retries {
    pub(super) fn new(policy: RetryPolicy) -> Self {
        Self {
            policy,
            backoff: Backoff::new(policy.first_pause, policy.budget),
            first_failure: None,
        }
    }

    /// Pauses after a failure, for at least `retry_after`. Returns `false` at once if the policy allows no further attempt.
    pub async fn wait(&mut self, retry_after: Option<Duration>) -> bool {
        let spent = self.first_failure.get_or_insert_with(Instant::now).elapsed();
        let pause = self.backoff.pause().max(retry_after.unwrap_or_default());
        if self.backoff.taken() >= self.policy.attempts || spent.saturating_add(pause) > self.policy.budget {
            return false;
        }
        sleep(pause).await;
        true
    }
}

/// Returns `true` for the statuses of a server that is overloaded or briefly unavailable.
///
/// Gateways have statuses of their own, such as Cloudflare's 520 to 530, so an unknown server error counts too.
pub fn is_transient(status: StatusCode) -> bool {
    match status {
        StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_MANY_REQUESTS => true,
        StatusCode::NOT_IMPLEMENTED
        | StatusCode::HTTP_VERSION_NOT_SUPPORTED
        | StatusCode::INSUFFICIENT_STORAGE => false,
        _ => status.is_server_error(),
    }
}

/// The pause that a response asks for with `Retry-After`.
pub fn requested_pause(headers: &HeaderMap) -> Option<Duration> {
    // `Retries::wait` gives up if the pause exceeds its budget.
    let uncapped = i64::MAX;
    let seconds = retry_after(headers, Clock::system().now(), uncapped)?;
    Some(Duration::from_secs(seconds.unsigned_abs()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn relay_186_retries_end_after_four_attempts_or_ten_seconds_after_the_first_failure() {
        for (retry_after, expected) in [(0, 4), (4, 3), (10, 2), (11, 1), (u64::MAX, 1)] {
            let mut retries = Retries::new(RetryPolicy::default());
            // A long first attempt does not count.
            sleep(Duration::from_mins(5)).await;
            let mut attempts = 1;
            while retries.wait(Some(Duration::from_secs(retry_after))).await {
                attempts += 1;
            }
            assert_eq!(attempts, expected, "Retry-After: {retry_after}");
        }
    }

    #[test]
    fn relay_186_a_large_request_gets_up_to_two_minutes_for_its_response() {
        let seconds = |length| RetryPolicy::default().response_timeout(length).as_secs();
        assert_eq!(
            [0, (256 << 10) - 1, 256 << 10, u64::MAX].map(seconds),
            [15, 15, 30, 120]
        );
    }
}
