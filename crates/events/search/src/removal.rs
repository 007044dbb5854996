//! A small query that deletes one event from the index.
//!
//! tantivy keeps each deletion in memory until the next commit, and for as long as a merge lasts, which can be
//! minutes. Its own `delete_term` takes 2 KB for each, mostly for a table of scores that a deletion does not need.

use tantivy::{
    DocId, Result, Score, SegmentReader, Term,
    query::{ConstScorer, EmptyScorer, EnableScoring, Explanation, Query, Scorer, Weight},
    schema::IndexRecordOption,
};

/// Finds the document with an id.
#[derive(Debug, Clone)]
pub(crate) struct RemovalQuery(pub(crate) Term);

impl Query for RemovalQuery {
    fn weight(&self, _: EnableScoring<'_>) -> Result<Box<dyn Weight>> {
        Ok(Box::new(self.clone()))
    }
}

impl Weight for RemovalQuery {
    fn scorer(&self, segment: &SegmentReader, boost: Score) -> Result<Box<dyn Scorer>> {
        let ids = segment.inverted_index(self.0.field())?;
        Ok(match ids.read_postings(&self.0, IndexRecordOption::Basic)? {
            Some(documents) => Box::new(ConstScorer::new(documents, boost)),
            None => Box::new(EmptyScorer),
        })
    }

    fn explain(&self, _: &SegmentReader, _: DocId) -> Result<Explanation> {
        Ok(Explanation::new("a removal has no score", 0.0))
    }
}
