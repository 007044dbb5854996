//! One group commit: runs the waiting writes in one transaction, and answers them.

use std::sync::atomic::Ordering::Relaxed;

use super::{Writer, answer};
use crate::{Error, after_commit::AfterCommit, requests::Request, write::Write};

/// A group takes no further write once it has changed this many rows. Its flush then overlaps with the next
/// write.
const MAX_GROUP_ROWS: u64 = 10_000;

/// The writes that share a transaction, and so succeed or fail with its commit.
struct Group {
    writes: Vec<Box<dyn Write>>,
    max_writes: usize,
    after: AfterCommit,
}

impl Group {
    fn spare_capacity(&self) -> usize {
        self.max_writes.saturating_sub(self.writes.len())
    }

    /// The restore detector measures the store's progress partly by the rows of wakes (DB-23). Losing one in a power
    /// cut would look like a restore, so a commit with wakes is always flushed.
    fn needs_flush(&self) -> bool {
        self.after.wakes.len() > 0 || self.writes.iter().any(|write| write.needs_flush())
    }

    fn found_disk_full(&self) -> bool {
        self.writes.iter().any(|write| write.found_disk_full())
    }
}

impl Writer {
    /// Runs up to `max_writes` writes in the transaction that has begun, and answers them after its commit.
    pub(super) fn group_commit(
        &mut self,
        begun: Result<(), Error>,
        first: Box<dyn Write>,
        max_writes: usize,
    ) {
        let mut group = Group {
            writes: Vec::with_capacity(self.pending.len() + 1),
            max_writes,
            after: AfterCommit::default(),
        };
        let result = match begun {
            Ok(()) => self.run_and_commit(&mut group, first),
            Err(error) => {
                // The writes behind the first have waited for the lock as long as it has, and fail with it.
                group.writes.push(first);
                while group.spare_capacity() > 0
                    && let Some(write) = self.next_write()
                {
                    group.writes.push(write);
                }
                Err(error)
            }
        };

        if group.after.found_damage || result.as_ref().is_err_and(Error::is_damage) {
            self.shared.note_damage();
        }
        match result {
            Ok(()) => self.answer_committed(group),
            Err(error) => self.answer_failed(group, &error),
        }
    }

    fn run_and_commit(&mut self, group: &mut Group, first: Box<dyn Write>) -> Result<(), Error> {
        let is_alone = first.is_alone();
        let full_at = self.db.conn.total_changes() + MAX_GROUP_ROWS;
        group.after.page_limit = self.growth.limit;

        let mut next = Some(first);
        while let Some(mut write) = next.take() {
            let result = self.run_write(&mut *write, &mut group.after);
            group.writes.push(write);
            result?;
            if is_alone || self.db.conn.total_changes() >= full_at {
                break;
            }

            // Writes that arrived in the meantime join this commit.
            let spare_capacity = group.spare_capacity();
            if self.pending.is_empty() {
                self.take_waiting(spare_capacity);
            }
            if spare_capacity > 0 {
                if self.pending.is_empty() {
                    self.wait_while_flushing();
                }
                next = self.next_write();
            }
        }
        self.commit(&group.after, group.needs_flush())
    }

    /// Runs the wakes and hooks at once, and answers the callers when the commit is durable.
    fn answer_committed(&mut self, group: Group) {
        self.note_disk_full(group.after.found_no_space || group.found_disk_full());
        let Group { writes, after, .. } = group;
        after.run(&self.shared.hub);
        if writes.len() > 1 {
            self.lone_commits = 0;
        }
        self.when_durable(move |flushed| {
            for mut write in writes {
                if let Err(error) = &flushed {
                    write.fail(error);
                }
                answer(write);
            }
        });
        self.restore_detector.after_commit(&self.db.conn, &self.shared);
    }

    fn answer_failed(&mut self, mut group: Group, error: &Error) {
        for write in &mut group.writes {
            write.fail(error);
        }
        if group.found_disk_full() || error.is_full() {
            self.note_disk_full(true);
        }
        self.shared.is_failing.store(true, Relaxed);
        for write in group.writes {
            answer(write);
        }
    }

    /// The next pending write, unless the next request needs a transaction of its own.
    fn next_write(&mut self) -> Option<Box<dyn Write>> {
        match self.pending.pop_front()? {
            Request::Write(write) if !write.is_alone() => Some(write),
            request => {
                self.pending.push_front(request);
                None
            }
        }
    }

    /// Waits for one more request while earlier commits are being flushed. To commit now would gain nothing:
    /// the commit would only wait for the disk.
    fn wait_while_flushing(&mut self) {
        if let Some(flusher) = &self.flusher
            && let Some(request) = self.shared.writes.pop_while(|| flusher.is_busy())
        {
            self.pending.push_back(request);
        }
    }
}
