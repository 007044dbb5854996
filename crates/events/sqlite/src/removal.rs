//! Removes many events in slices, so that other writes run in between.
//!
//! A request to vanish works in two phases. Its commit hides the owner's events at once. This file deletes their rows
//! later, and then finishes the [`UnfinishedVanish`].

use std::{mem, time::Duration};

use bytes::Bytes;
use esker_db_sqlite::{Error as DatabaseError, Savepoint, Snapshot};
use esker_events_api::{Error, PageLimits, Query, Reason};
use esker_nostr::Canonical;

use crate::{
    SqliteStore, log, maintenance, observers,
    queries::{PageResult, Take},
    store::error,
    vanishing::UnfinishedVanish,
    view::Scope,
    writing::{SLICE, quarantine_rows},
};

impl SqliteStore {
    /// Removes the events that match `query` and `should_remove`. Returns their number, without those that
    /// had already vanished.
    ///
    /// `scope` says whether the search also sees expired and vanished events.
    pub(crate) async fn remove_found(
        &self,
        query: Query,
        scope: Scope,
        reason: Reason,
        should_remove: impl Fn(Canonical<'_>) -> bool + Copy + Send + 'static,
    ) -> Result<u64, Error> {
        let mut removed = 0;
        let mut next = Some(query);
        while let Some(query) = next {
            let collect = move |found: &mut Vec<i64>, seq, json: Bytes| {
                if should_remove(Canonical::new(&json)) {
                    found.push(seq);
                }
                if found.len() < SLICE {
                    Take::More
                } else {
                    Take::Enough
                }
            };
            let time_limit = PageLimits::default().time;
            let PageResult {
                sink: (found, _),
                next: rest,
                ..
            } = self
                .read_page(query, scope, Some(time_limit), (Vec::new(), collect))
                .await?;

            removed += self.remove_slice(found, reason).await?;
            next = rest;
        }
        Ok(removed)
    }

    /// Removes the events that have expired by now, and returns their number.
    pub(crate) async fn remove_expired(&self) -> Result<u64, Error> {
        let now = self.shared.options.clock.now();
        let mut removed = 0;
        let mut previous = Vec::new();
        loop {
            let expired = self
                .database
                .read(Duration::MAX, move |snapshot: &mut Snapshot<'_>| {
                    maintenance::expired(snapshot.connection(), now, SLICE)
                })
                .await
                .map_err(error)?;

            let is_last = expired.len() < SLICE;
            // A damaged event cannot be removed here, so a slice full of such events would repeat forever.
            let is_stuck = mem::replace(&mut previous, expired.clone()) == expired;
            removed += self.remove_slice(expired, Reason::Expired).await?;
            if is_last || is_stuck {
                return Ok(removed);
            }
        }
    }

    /// Deletes the change log's records of removals that are past its retention, and old ephemeral events.
    pub(crate) async fn trim_log(&self) -> Result<(), Error> {
        let now = self.shared.options.clock.now();
        let before = self.shared.options.forgets_before(now);
        let has_old = move |snapshot: &mut Snapshot<'_>| {
            let sql = snapshot.connection();
            Ok::<_, DatabaseError>(
                log::has_old_removals(sql, before)? || observers::has_old_ephemeral(sql, now)?,
            )
        };
        let trim = move |savepoint: &mut Savepoint<'_>| {
            observers::forget_ephemeral(savepoint.connection(), now)?;
            log::forget_removals(savepoint.connection(), before, SLICE)
        };

        while self.database.read(Duration::MAX, has_old).await.map_err(error)? {
            self.database.write(trim).await.map_err(error)?;
        }
        Ok(())
    }

    /// Deletes the rows of the events that unfinished requests to vanish hide, and then finishes those requests.
    pub(crate) async fn remove_vanished(&self) -> Result<(), Error> {
        let unfinished = self.database.read(Duration::MAX, |snapshot: &mut Snapshot<'_>| {
            UnfinishedVanish::all(snapshot.connection())
        });
        for request in unfinished.await.map_err(error)? {
            // Only `Scope::Present` sees the events that the request hides.
            self.remove_found(request.query(), Scope::Present, Reason::Vanished, move |event| {
                request.removes(event)
            })
            .await?;

            // The owner's events up to the request's date are deleted from the quarantine too. The write that deletes
            // the last slice finishes the request.
            let finish = move |savepoint: &mut Savepoint<'_>| {
                let sql = savepoint.connection();
                let is_last =
                    quarantine_rows::delete_vanished(sql, request.owner, request.before, SLICE)? < SLICE;
                if is_last {
                    request.finish(sql)?;
                }
                Ok::<_, DatabaseError>(is_last)
            };
            while !self.database.write(finish).await.map_err(error)? {}
        }
        Ok(())
    }

    /// Runs [`remove_vanished`](Self::remove_vanished) on its own thread. If it fails, the next sweep removes
    /// the rest.
    pub(crate) fn remove_vanished_in_background(&self) {
        let store = self.clone();
        self.removing.start("esker-removal", async move || {
            match store.remove_vanished().await {
                Ok(()) | Err(Error::Closed) => {}
                Err(error) => {
                    tracing::warn!(%error, "vanished events still occupy space; the next sweep removes them");
                }
            }
        });
    }

    /// Removes the events at these offsets in one write. Returns their number, without those that had vanished.
    async fn remove_slice(&self, seqs: Vec<i64>, reason: Reason) -> Result<u64, Error> {
        if seqs.is_empty() {
            return Ok(0);
        }
        self.write(move |shared, savepoint| shared.remove_slice(savepoint, &seqs, reason))
            .await
            .map_err(error)
    }
}
