//! Queries for a reader from whom a rule outside the store, such as membership of a room, hides events
//! (STORE-F18). Pages are read from the store and then filtered by a [`Guard`].
//!
//! A guard must know the changes up to a page's offset ([`Page::as_of`]) before it judges that page.

mod split_reader;
mod view;

use std::{iter::zip, sync::Arc, time::Instant};

use esker_nostr::{Canonical, Event, Filter};

pub use self::view::Guarded;
use crate::{
    BoxFuture, Cursor, Error, EventStore, Page, Progress, Query,
    admission::position,
    audience::{self, Reach, Reaches},
};

/// Decides which events a reader sees, by a state that follows the store's changes.
pub trait Guard: Send + Sync {
    /// Returns when the guard knows every change up to this offset.
    fn catch_up(&self, offset: i64) -> BoxFuture<'_, Result<(), Error>>;

    /// Returns `true` if the reader may see the event.
    fn sees(&self, event: Canonical<'_>) -> bool;

    /// Returns where a filter must look to find every match that the reader may see: in which rooms, and whether among
    /// the public events (STORE-A04).
    #[doc(hidden)]
    fn reach(&self, _filter: &Filter) -> Reach {
        Reach::ALL
    }

    /// Returns `true` if the reader may see every event without an audience.
    #[doc(hidden)]
    fn sees_public(&self) -> bool {
        false
    }
}

impl Page {
    /// Implements [`EventStore::guarded_page`] by filtering a store's pages. Filters with a search match nothing.
    pub async fn guarded(
        store: &(impl EventStore + ?Sized),
        query: Query,
        guard: Arc<dyn Guard>,
    ) -> Result<Self, Error> {
        read(store, query, &*guard, true).await
    }
}

/// Reads an unfiltered page within the guard's reach, with the events in their stored form. Afterwards the
/// guard knows every change up to the page's offset.
///
/// If `with_public` is `false`, only the events of rooms are read.
async fn within_reach(
    store: &(impl EventStore + ?Sized),
    query: Query,
    guard: &dyn Guard,
    with_public: bool,
) -> Result<Page, Error> {
    let reach = |filter| {
        let Reach { public, rooms } = guard.reach(filter);
        Reach::new(public && with_public, rooms)
    };
    let reaches = || query.filters.iter().map(reach).collect::<Reaches>();

    let assumed = reaches();
    let page = audience::page(store, query.clone(), Reaches::clone(&assumed)).await?;
    guard.catch_up(page.as_of).await?;

    // Catching up may have shown that the reader has joined a room that the page has left out. The page is then read
    // again, as of the same offset.
    let known = reaches();
    let as_of = Some(page.as_of);
    if known == assumed {
        return Ok(page);
    }
    audience::page(store, Query { as_of, ..query }, known).await
}

/// Reads a page of a query without searches. Hidden events do not count against the limits of its filters.
///
/// The store does not know the guard, so it counts hidden events against a filter's limit. Each filter therefore has
/// two counters: `asked` is the number of events that the store may still return for this page, and `own.remaining` is
/// the number that the reader may still get.
///
/// Take a limit of 10, and a first page of 10 events of which 3 are hidden. `asked` drops to 0, so the store considers
/// the filter finished. But `own.remaining` is 3, so a next page continues after the tenth event.
///
/// If `with_public` is `false`, only the events of rooms are read.
pub(crate) async fn read(
    store: &(impl EventStore + ?Sized),
    query: Query,
    guard: &dyn Guard,
    with_public: bool,
) -> Result<Page, Error> {
    let began = Instant::now();
    // The reader's progress, which becomes the cursor of the next page. `own.after` is the last event that was judged.
    let mut own = Progress::of(&query)?;

    // The first page asks for no more than the limits, because most results have no hidden event. A later page asks for
    // a page's worth of extra events, to make up for hidden ones.
    let spare = query.cursor.as_ref().map_or(0, |_| query.limits.events as u64);
    let with_spare = |index| {
        if own.is_open(index) {
            own.remaining[index].saturating_add(spare)
        } else {
            0
        }
    };
    let mut asked: Vec<u64> = (0..own.filters.len()).map(with_spare).collect();

    // The store gets a cursor with the raised limits. The first page has no cursor, and uses the filters' own limits.
    let cursor = query.cursor.as_ref().map(|_| {
        Cursor::new(Progress {
            remaining: asked.clone(),
            ..own.clone()
        })
    });
    let wider = Query {
        cursor,
        ..query.clone()
    };
    let page = within_reach(store, wider, guard, with_public).await?;

    // The query's working time so far. The store reports it only in a next query, so otherwise it is measured here.
    let spent = page
        .next
        .as_ref()
        .map_or_else(|| query.spent + began.elapsed(), |next| next.spent);

    let mut events = Vec::new();
    let mut offsets = Vec::new();
    // True if the rest of the store's page must be discarded, and read again with the next page.
    let mut is_cut = false;
    for (offset, json) in zip(page.offsets, page.events) {
        let event = Canonical::new(&json);
        let is_seen = guard.sees(event);
        // True if the event is visible, and some filter that it matches is still below its limit.
        let mut is_given = false;
        for (filter, (asked, remaining)) in zip(&*own.filters, zip(&mut asked, &mut own.remaining)) {
            // With a single filter, every event of the page matches, so the comparison is skipped.
            if *asked > 0 && *remaining > 0 && (own.filters.len() == 1 || filter.matches(&event)) {
                *asked -= 1;
                *remaining -= u64::from(is_seen);
                is_given |= is_seen;
                // Hidden events have used up the store's limit for this filter, so the rest of the page may
                // lack its matches.
                is_cut |= *asked == 0 && *remaining > 0;
            }
        }

        own.after = Some(position(&event));
        if is_given {
            events.push(Event::without_audience(json));
            offsets.push(offset);
        }
        if is_cut {
            break;
        }
    }

    // If the whole page was used, continue at the store's cursor, which may be beyond the page's last event.
    if let Some(next) = page.next.as_ref().filter(|_| !is_cut) {
        own.after = Progress::of(next)?.after;
    }

    // A next page is needed if the store may have more events, and some filter still wants them.
    let has_more = (is_cut || page.next.is_some()) && (0..asked.len()).any(|index| own.is_open(index));
    let next = has_more.then(|| Query {
        cursor: Some(Cursor::new(own)),
        as_of: Some(page.as_of),
        spent,
        ..query
    });
    Ok(Page {
        events,
        offsets,
        as_of: page.as_of,
        next,
    })
}
