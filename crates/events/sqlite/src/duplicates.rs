//! Recognises an exact copy of a stored event on the caller's thread, without the writer (STORE-W15).
//!
//! This shortcut may miss a duplicate, which the writer then detects. It must never report one that a power cut or an
//! earlier insert could remove.

use std::sync::{
    Arc,
    atomic::{AtomicI64, AtomicUsize, Ordering::SeqCst},
};

use esker_db_sqlite::{Error, Savepoint, Snapshot, try_read};
use esker_events_api::admission::is_expired;
use esker_nostr::Event;

use crate::{SqliteStore, keys::Key, view::newest_offset};

/// Finds an event by its time and id prefix, up to the offset `?3`. `CROSS JOIN` makes SQLite read the tables in this
/// order. It finds nothing while a request to vanish is unfinished, because the vanished events keep their rows until
/// then.
const FIND_COPY: &str = "
    SELECT json FROM esker_events_by_time CROSS JOIN esker_events USING (seq)
    WHERE time = ?1 AND id_order = ?2 AND seq <= ?3 AND NOT EXISTS (SELECT 1 FROM esker_vanishing)";

/// The progress of the inserts of one open store (`SqliteStore::inserts`).
#[derive(Default)]
pub(crate) struct InsertProgress {
    /// The number of inserts that were submitted and have not finished.
    pending: AtomicUsize,
    /// The newest offset that a finished insert has seen. All commits up to it are durable (DB-31).
    durable: AtomicI64,
}

/// Counts an insert as pending until it is dropped.
struct PendingInsert(Arc<InsertProgress>);

impl PendingInsert {
    fn new(inserts: &Arc<InsertProgress>) -> Self {
        inserts.pending.fetch_add(1, SeqCst);
        Self(Arc::clone(inserts))
    }
}

impl Drop for PendingInsert {
    fn drop(&mut self) {
        self.0.pending.fetch_sub(1, SeqCst);
    }
}

impl SqliteStore {
    /// Runs a write that inserts events, and records its progress.
    pub(crate) async fn write_inserts<T: Send + 'static, E: From<Error> + Send + 'static>(
        &self,
        work: impl FnOnce(&mut Savepoint<'_>) -> Result<T, E> + Send + 'static,
    ) -> Result<T, E> {
        // The guard travels with the result, so it outlasts the commit even if this future is dropped.
        let pending = PendingInsert::new(&self.inserts);
        let write = move |savepoint: &mut Savepoint<'_>| {
            let value = work(savepoint)?;
            Ok::<_, E>((value, newest_offset(savepoint.connection())?, pending))
        };

        let (value, newest, _pending) = self.database.write(write).await?;
        self.inserts.durable.fetch_max(newest, SeqCst);
        Ok(value)
    }

    /// Returns `true` if a durable event has the same bytes, and the writer would answer `Duplicate`.
    pub(crate) fn has_durable_copy(&self, event: &Event) -> bool {
        // A `short_read` of zero forbids reads on the caller's thread. A pending insert may remove the event, and must
        // take effect first (STORE-W08). The writer refuses an expired event instead of calling it a duplicate.
        if self.short_read.is_zero()
            || self.inserts.pending.load(SeqCst) > 0
            || is_expired(event.expiration(), self.shared.options.clock.now())
        {
            return false;
        }

        // The key's `seq` is the upper bound for the copy's offset.
        let key = Key::of(event, self.inserts.durable.load(SeqCst));
        let json = event.json().clone();
        let compare = move |snapshot: &mut Snapshot<'_>| {
            let mut statement = snapshot.connection().prepare_cached(FIND_COPY)?;
            let mut rows = statement.query([key.time, key.id_order, key.seq])?;
            let Some(row) = rows.next()? else { return Ok(false) };
            Ok(row.get_ref(0)?.as_bytes().is_ok_and(|stored| stored == json))
        };

        // `try_read` returns `None` if no read connection is free. Then, or after an error, the writer decides.
        matches!(try_read(&self.database, compare), Some(Ok(true)))
    }
}
