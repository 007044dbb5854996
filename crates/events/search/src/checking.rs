//! Checks the search index on disk (STORE-K06).
//!
//! The index must have exactly the searchable events that the store had at the position of its last commit. The
//! store may change during the check, so later changes are ignored.

use std::{collections::HashSet, path::Path, sync::Arc};

use esker_events_api::{
    Change, CheckReport, Error, EventStore, LogPage, LogPosition, PageLimits, Part, Reporter, check::found,
    search,
};
use esker_nostr::{Event, EventFields as _, EventId};
use tantivy::{DocSet as _, Searcher, TERMINATED, TantivyError, schema::IndexRecordOption};

use crate::{
    blocking, failed,
    index::{CommitState, EventIndex},
    rebuild,
    schema::{Fields, Positions},
};

/// The number of changes, or of documents, that are read at once.
const AT_ONCE: usize = 2_000;

/// The usual remedy, which is appended to a finding.
const REINDEX: &str = "; stop the relay and run `esker reindex`";
/// The remedy for indexed events that are not stored. They may have been set aside: moved out of the store as
/// damaged, without a removal in the change log. The index is right again once they are back.
const MERGE_OR_REINDEX: &str = "; searches skip them. If they were set aside as damaged, bring them back with \
    `esker restore --merge`; otherwise stop the relay and run `esker reindex`";

/// Checks the index in a folder. With `repair`, a wrong index is rebuilt. An index that is missing or incomplete
/// is not wrong, because the next search completes it.
pub async fn check(
    store: &dyn EventStore,
    folder: &Path,
    repair: bool,
    report: Reporter<'_>,
) -> Result<(), Error> {
    if !folder.join("meta.json").exists() {
        return Ok(());
    }

    let path = folder.to_owned();
    let problems = match blocking(move || open_if_intact(&path)).await? {
        Some(index) => compare(store, &index, report).await?,
        None => vec![("the search index is damaged".to_owned(), REINDEX)],
    };
    if problems.is_empty() {
        return Ok(());
    }

    let progress = |done: i64, total: i64| {
        report(CheckReport::Progress {
            part: Part::Search,
            done: done.unsigned_abs(),
            total: total.unsigned_abs(),
        });
    };
    let is_repaired = repair && rebuild(store, folder, progress).await?;
    for (problem, remedy) in problems {
        let remedy = if is_repaired { "" } else { remedy };
        found(report, Part::Search, problem + remedy, is_repaired);
    }
    Ok(())
}

/// Opens an index, or returns `None` if it is unreadable or fails its checksums.
fn open_if_intact(folder: &Path) -> Result<Option<EventIndex>, Error> {
    let index = match EventIndex::open_files(folder) {
        Ok(index) => index,
        Err(error @ (TantivyError::IoError(_) | TantivyError::SystemError(_))) => return Err(failed(error)),
        Err(_) => return Ok(None),
    };

    loop {
        let before = index.segments()?;
        if index.is_intact() {
            return Ok(Some(index));
        }
        // Another process may have replaced files meanwhile.
        if index.segments()? == before {
            return Ok(None);
        }
    }
}

/// Returns the differences between the index and the store, each with its remedy.
async fn compare(
    store: &dyn EventStore,
    index: &EventIndex,
    report: Reporter<'_>,
) -> Result<Vec<(String, &'static str)>, Error> {
    let end = store.log().end().await?;
    let newest = index.clone();
    let (searcher, state) = blocking(move || newest.last_commit()).await?;

    // An index without a commit, or in the middle of a rebuild, has nothing to compare.
    let Some(CommitState {
        at,
        is_rebuilding: false,
    }) = state
    else {
        return Ok(Vec::new());
    };
    // `fork` returns `Some` if the store has lost commits that the index has seen, as after a restore.
    if at.epoch() != end.epoch() || at.offset() > end.offset() || store.log().fork(at).await?.is_some() {
        // The index belongs to another store, or has commits that were lost. The next search rebuilds it.
        return Ok(Vec::new());
    }

    // Look up each event of the change log, as far as the index has followed it.
    let mut present = 0;
    let mut missing = 0;
    let mut position = None;
    while let LogPage::Changes {
        changes,
        next,
        is_end,
    } = store.log().changes(position, limits()).await?
    {
        let fields = *index.fields();
        let reader = searcher.clone();
        let events = changes.into_iter().filter_map(move |change| match change {
            Change::Accepted(accepted) => accepted
                .offset
                .filter(|offset| *offset <= at.offset())
                .map(|_| accepted.event),
            Change::Removed(_) => None,
        });
        let events: Vec<Arc<Event>> = events.collect();

        // The closure counts on in its own copies of `present` and `missing`, and returns them.
        let counted = blocking(move || {
            for event in events.iter().filter(|event| search::text(event).is_some()) {
                if is_indexed(&reader, &fields, event.id()).map_err(failed)? {
                    present += 1;
                } else {
                    missing += 1;
                }
            }
            Ok((present, missing))
        });
        (present, missing) = counted.await?;

        report(CheckReport::Progress {
            part: Part::Search,
            done: next.offset().min(at.offset()).unsigned_abs(),
            total: at.offset().unsigned_abs(),
        });
        if is_end || next.offset() >= at.offset() {
            break;
        }
        position = Some(next);
    }

    let mut problems = Vec::new();
    if missing > 0 {
        problems.push((format!("the search index is missing {missing} events"), REINDEX));
    }
    if searcher.num_docs() > present {
        let extra = count_extra(store, searcher, at).await?;
        if extra > 0 {
            problems.push((
                format!("the search index has {extra} events that are not stored"),
                MERGE_OR_REINDEX,
            ));
        }
    }
    Ok(problems)
}

fn limits() -> PageLimits {
    PageLimits {
        events: AT_ONCE,
        ..PageLimits::default()
    }
}

/// True if the index has this event.
fn is_indexed(searcher: &Searcher, fields: &Fields, id: EventId) -> tantivy::Result<bool> {
    let term = fields.with_id(&id);
    for segment in searcher.segment_readers() {
        let index = segment.inverted_index(term.field())?;
        let Some(mut postings) = index.read_postings(&term, IndexRecordOption::Basic)? else {
            continue;
        };
        while postings.doc() != TERMINATED {
            if !segment.is_deleted(postings.doc()) {
                return Ok(true);
            }
            postings.advance();
        }
    }
    Ok(false)
}

/// The number of events in the index that were not stored at this position of the log.
async fn count_extra(store: &dyn EventStore, searcher: Searcher, at: LogPosition) -> Result<usize, Error> {
    let mut extra = HashSet::new();
    for segment in 0..searcher.segment_readers().len() {
        let reader = searcher.clone();
        let ids = blocking(move || {
            let segment = reader.segment_reader(u32::try_from(segment).unwrap_or_default());
            // `Positions` has each document's time and event id. It is unrelated to positions in the log.
            let positions = Positions::of(segment).map_err(failed)?;
            let ids = segment.doc_ids_alive().map(|document| positions.get(document).id);
            Ok(ids.collect::<Vec<_>>())
        });
        for ids in ids.await?.chunks(AT_ONCE) {
            let stored = store.contains(ids.to_vec()).await?;
            extra.extend(
                ids.iter()
                    .zip(stored)
                    .filter(|(_, stored)| !stored)
                    .map(|(id, _)| *id),
            );
        }
    }

    // An event that was removed after `at` is rightly in the index, so the later removals are subtracted. A request to
    // vanish hides events before it logs their removals, so those must be finished first. If that fails, or the log
    // cannot be read from `at`, nothing can be proven, and the result is 0.
    if extra.is_empty() || store.finish_removals().await.is_err() {
        return Ok(0);
    }

    let mut position = at;
    loop {
        let LogPage::Changes {
            changes,
            next,
            is_end,
        } = store.log().changes(Some(position), limits()).await?
        else {
            return Ok(0);
        };
        for change in changes {
            if let Change::Removed(removal) = change {
                extra.remove(&removal.id);
            }
        }
        if is_end {
            return Ok(extra.len());
        }
        position = next;
    }
}
