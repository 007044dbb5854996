//! The signals that stop a worker.

use std::{future::poll_fn, io, task::Poll};

/// Ctrl-C, and on Unix also SIGTERM.
pub(super) struct StopSignals {
    #[cfg(unix)]
    signals: [tokio::signal::unix::Signal; 2],
    #[cfg(windows)]
    signals: [tokio::signal::windows::CtrlC; 1],
}

impl StopSignals {
    pub(super) fn listen() -> io::Result<Self> {
        #[cfg(unix)]
        let signals = {
            use tokio::signal::unix::{SignalKind, signal};
            [signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?]
        };
        #[cfg(windows)]
        let signals = [tokio::signal::windows::ctrl_c()?];

        Ok(Self { signals })
    }

    /// Waits for the next signal.
    pub(super) async fn next(&mut self) {
        poll_fn(|cx| {
            if self
                .signals
                .iter_mut()
                .any(|signal| signal.poll_recv(cx).is_ready())
            {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        })
        .await;
    }
}
