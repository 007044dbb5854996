//! The lingering close after an upload (RELAY-178).
//!
//! Many clients send their whole body before they read the answer. Closing a socket with unread bytes resets it, so such a
//! client would see a broken pipe instead of the reason for a refusal.

use std::time::Duration;

use tokio::{
    io::{AsyncRead, AsyncReadExt as _, copy, sink},
    time::{sleep, timeout},
};

use crate::{
    net::socket::Socket,
    protocol::{Phase, Relay},
};

/// The time that the body of an upload may take.
pub(crate) const UPLOAD_TIMEOUT: Duration = Duration::from_hours(1);

/// The bytes that an upload must send within twice the request timeout.
pub(crate) const UPLOAD_PROGRESS: u64 = 32 << 10;

/// Closes a connection once its client has stopped sending, or the relay shuts down.
pub(super) async fn close(relay: &Relay, socket: Socket) {
    let shutdown = async {
        relay.reached(Phase::Draining).await;
        sleep(relay.limits.close_timeout()).await;
    };
    tokio::select! {
        () = discard(socket, 2 * relay.limits.request_timeout()) => {}
        () = shutdown => {}
    }
}

/// Reads and drops the input, within the time limits of an accepted upload. Stops when the input ends, or when
/// `UPLOAD_PROGRESS` bytes do not arrive within `stall_timeout`.
async fn discard(mut input: impl AsyncRead + Unpin, stall_timeout: Duration) {
    let reading = async {
        loop {
            let mut step = (&mut input).take(UPLOAD_PROGRESS);
            let copied = timeout(stall_timeout, copy(&mut step, &mut sink())).await;
            if !matches!(copied, Ok(Ok(UPLOAD_PROGRESS))) {
                break;
            }
        }
    };
    let _elapsed = timeout(UPLOAD_TIMEOUT, reading).await;
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncWriteExt as _, duplex};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn relay_178_the_rest_of_a_body_is_read_until_it_stalls_or_an_hour_is_over() {
        for (length, pause, expected) in [(32_768, 19, 3600 / 19), (32_767, 19, 1), (32_768, 21, 0)] {
            let (mut client, server) = duplex(1 << 20);
            let sending = async {
                let part = vec![0; length];
                let mut parts = 0;
                loop {
                    sleep(Duration::from_secs(pause)).await;
                    if client.write_all(&part).await.is_err() {
                        break parts;
                    }
                    parts += 1;
                }
            };
            let ((), parts) = tokio::join!(discard(server, Duration::from_secs(20)), sending);
            assert_eq!(parts, expected, "{length} bytes every {pause} s");
        }
    }
}
