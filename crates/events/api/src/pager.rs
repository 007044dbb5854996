//! The loop over the pages of a query.

use std::time::Duration;

use crate::{Error, EventStore, Filters, Outline, Page, Query};

/// A part of a query's result.
pub trait Paged {
    /// Takes out the query that continues after this part.
    fn take_next(&mut self) -> Option<Query>;
}

impl Paged for Page {
    fn take_next(&mut self) -> Option<Query> {
        self.next.take()
    }
}

impl Paged for Outline {
    fn take_next(&mut self) -> Option<Query> {
        self.next.take()
    }
}

impl<T> Paged for (T, Option<Query>) {
    fn take_next(&mut self) -> Option<Query> {
        self.1.take()
    }
}

/// Reads a query's result one page at a time. A read that fails or is cancelled ends it.
#[derive(Debug)]
pub struct Pager {
    /// The query for the next page, or `None` at the end.
    next: Option<Query>,
    /// True if the working time of all pages adds up against the store's time limit for one query.
    has_budget: bool,
}

impl Pager {
    /// All pages share the store's time budget (STORE-K05). Without a query, there are no pages.
    pub fn new(query: impl Into<Option<Query>>) -> Self {
        Self {
            next: query.into(),
            has_budget: true,
        }
    }

    /// Each page gets the whole time budget. This is for work that may cover any number of events.
    pub fn unbudgeted(query: Query) -> Self {
        Self {
            next: Some(query),
            has_budget: false,
        }
    }

    /// Returns `true` until the last page has been read.
    pub fn has_more(&self) -> bool {
        self.next.is_some()
    }

    /// Reads the next page from a store. Returns `None` at the end.
    pub async fn page(&mut self, store: &(impl EventStore + ?Sized)) -> Result<Option<Page>, Error> {
        self.read(|query| store.page(query)).await
    }

    /// Reads the next part with a function. Returns `None` at the end.
    pub async fn read<P: Paged, F>(&mut self, read: impl FnOnce(Query) -> F) -> Result<Option<P>, Error>
    where
        F: Future<Output = Result<P, Error>>,
    {
        let Some(mut query) = self.next.take() else {
            return Ok(None);
        };
        if !self.has_budget {
            query.spent = Duration::ZERO;
        }

        let mut part = read(query).await?;
        self.next = part.take_next();
        Ok(Some(part))
    }
}

/// Adds up the parts that [`EventStore::count_page`] counts.
pub async fn count_by_pages(store: &impl EventStore, filters: Filters) -> Result<u64, Error> {
    let mut pager = Pager::new(Query::new(filters));
    let mut count = 0;
    while let Some((part, _)) = pager.read(|query| store.count_page(query)).await? {
        count += part;
    }
    Ok(count)
}
