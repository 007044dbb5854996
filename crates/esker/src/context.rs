//! The context of a running command: configuration, output format and interrupt.

use esker_events_api::search::searches;
use esker_nostr::Filter;

use crate::{
    config::{Config, Sources},
    exit::Usage,
    filters,
    interrupt::Interrupt,
};

pub(crate) struct Context {
    pub(crate) config: Config,
    /// The file and flags from which the configuration was loaded, so that it can be loaded again.
    pub(crate) sources: Sources,
    /// Print JSON instead of text.
    pub(crate) json: bool,
    /// Ctrl-C and SIGTERM.
    pub(crate) interrupt: Interrupt,
}

impl Context {
    /// Parses the filters of a command, and warns of a search that the configuration has turned off.
    pub(crate) fn filters(&self, texts: &[String]) -> Result<Vec<Filter>, Usage> {
        let indexes = self.config.indexes();
        let filters: Vec<_> = filters::parse(texts)?
            .into_iter()
            .map(|filter| indexes.apply(filter))
            .collect();

        if filters.iter().any(|filter| filter.unindexed_tag) {
            eprintln!(
                "warning: a filter matches nothing if it names a tag that is neither one letter nor in `events.indexed_tags`"
            );
        }
        if !self.config.search.enabled && filters.iter().any(searches) {
            eprintln!("warning: a filter with `search` matches nothing because `search.enabled` is false");
        }
        Ok(filters)
    }

    /// Like [`Self::filters`], but selects all events if there is no filter.
    pub(crate) fn filters_or_all(&self, texts: &[String]) -> Result<Vec<Filter>, Usage> {
        if texts.is_empty() {
            return Ok(vec![Filter::default()]);
        }
        self.filters(texts)
    }

    /// Runs a future to its end, or returns `None` as soon as the user interrupts it.
    pub(crate) async fn unless_interrupted<T, E>(
        &self,
        work: impl Future<Output = Result<T, E>>,
    ) -> Result<Option<T>, E> {
        self.interrupt.race(Box::pin(work)).await.transpose()
    }
}
