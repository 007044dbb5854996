//! A removal as the index remembers it. It does so until the next commit, and for as long as a merge lasts, which can be minutes.
//! tantivy's own `delete_term` keeps 2 KB for each, mostly a table of scores.

use tantivy::{
    DocId, Result, Score, SegmentReader, Term,
    query::{ConstScorer, EmptyScorer, EnableScoring, Explanation, Query, Scorer, Weight},
    schema::IndexRecordOption,
};

/// Finds the document with an id.
#[derive(Debug, Clone)]
pub(crate) struct Removal(pub(crate) Term);

impl Query for Removal {
    fn weight(&self, _: EnableScoring<'_>) -> Result<Box<dyn Weight>> {
        Ok(Box::new(self.clone()))
    }
}

impl Weight for Removal {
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
