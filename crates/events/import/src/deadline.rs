//! Limits the time for which a batch waits for more input.
//!
//! A pipe runs empty all the time. Committing at each pause would write the same pages again and again.

use std::time::Duration;

use tokio::{
    sync::mpsc::{Receiver, error::TryRecvError},
    time::{Instant, timeout_at},
};

/// The time from the start of a batch until it is committed without further input.
const LINGER: Duration = Duration::from_millis(250);

/// The end of one batch's wait.
pub(super) struct BatchDeadline(Instant);

impl BatchDeadline {
    pub(super) fn new() -> Self {
        Self(Instant::now() + LINGER)
    }

    /// Returns the next item, if one is waiting or arrives before the deadline.
    pub(super) async fn receive<T>(&self, items: &mut Receiver<T>) -> Result<T, TryRecvError> {
        match timeout_at(self.0, items.recv()).await {
            Ok(item) => item.ok_or(TryRecvError::Disconnected),
            Err(_) => items.try_recv(),
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::{sync::mpsc::channel, time::sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn store_k08_a_batch_waits_for_a_slow_pipe_but_not_for_ever() {
        let (sender, mut items) = channel(1);
        tokio::spawn(async move {
            for number in 0..4 {
                sleep(Duration::from_millis(100)).await;
                sender.send(number).await.unwrap();
            }
        });
        for batch in [
            [Ok(0), Ok(1), Err(TryRecvError::Empty)],
            [Ok(2), Ok(3), Err(TryRecvError::Disconnected)],
        ] {
            let deadline = BatchDeadline::new();
            for expected in batch {
                assert_eq!(deadline.receive(&mut items).await, expected);
            }
        }
    }
}
