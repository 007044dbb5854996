//! The lines that Esker has yet to write to one output of a program. Adding a line never waits.

use std::{
    io::{self, Write as _},
    mem::take,
};

use esker_coord_runtime::BacklogEntry;
use parking_lot::Mutex;
use tokio::{
    io::{AsyncWrite, AsyncWriteExt as _},
    sync::Notify,
};
use tokio_util::sync::CancellationToken;

use super::{backlog::RequestBacklog, messages::Outgoing};

/// Large messages wait while so much is not written yet.
pub(super) const MAX_UNSENT_BYTES: usize = 4 << 20;

#[derive(Default)]
pub(super) struct WriteBuffer {
    unsent: Mutex<UnsentLines>,
    /// Wakes `write` when a line was added.
    has_unsent: Notify,
    /// Wakes the callers of `wait_for_room` when `unsent` was emptied.
    has_room: Notify,
}

#[derive(Default)]
struct UnsentLines {
    lines: Vec<u8>,
    charges: Vec<BacklogEntry>,
}

impl WriteBuffer {
    /// Adds a line with this tag and message. With a backlog, the line is charged to it until it is written.
    pub(super) fn push(
        &self,
        letter: char,
        number: u64,
        message: &Outgoing<'_>,
        backlog: Option<&RequestBacklog>,
    ) {
        let UnsentLines { lines, charges } = &mut *self.unsent.lock();
        let start = lines.len();
        write!(lines, "{letter}{number} ").expect("a vector takes all bytes");
        serde_json::to_writer(&mut *lines, message).expect("messages are JSON");

        // A payload is raw JSON, and may have line breaks between its tokens. They become spaces, to keep the message
        // on one line.
        for byte in &mut lines[start..] {
            *byte = if matches!(byte, b'\n' | b'\r') {
                b' '
            } else {
                *byte
            };
        }

        lines.push(b'\n');
        charges.extend(backlog.map(|backlog| backlog.add(lines.len() - start)));
        self.has_unsent.notify_one();
    }

    /// The bytes that `write` has not begun with.
    pub(super) fn unsent_bytes(&self) -> usize {
        self.unsent.lock().lines.len()
    }

    /// Waits until the program has read enough for another large message.
    pub(super) async fn wait_for_room(&self) {
        loop {
            let emptied = self.has_room.notified();
            if self.unsent_bytes() < MAX_UNSENT_BYTES {
                return;
            }
            emptied.await;
        }
    }

    /// Writes the lines in order, and the last ones after `is_closed` is cancelled. If the program has gone, the lines
    /// are discarded, so that nothing waits for room.
    pub(super) async fn write(&self, mut output: impl AsyncWrite + Unpin, is_closed: &CancellationToken) {
        let mut written: io::Result<()> = Ok(());
        loop {
            let added = is_closed.run_until_cancelled(self.has_unsent.notified()).await;
            let unsent = take(&mut *self.unsent.lock());
            self.has_room.notify_waiters();

            if written.is_ok() {
                written = output.write_all(&unsent.lines).await;
            }
            if written.is_ok() {
                written = output.flush().await;
            }
            if added.is_none() {
                let _gone = output.shutdown().await;
                return;
            }
        }
    }
}
