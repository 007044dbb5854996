//! The order of results (STORE-S02): those whose name matches, then the most relevant, then the newest, then
//! the lowest id.
//!
//! The name is that of a profile, and relevance is tantivy's BM25 score. Each part of the index has its own
//! [`Searcher`].

use std::{cmp::Reverse, collections::BinaryHeap};

use esker_events_api::Position;
use tantivy::{
    Score, Searcher, Term,
    query::{Bm25StatisticsProvider, EnableScoring},
    schema::Field,
};

use crate::{patterns, query::IndexQuery, schema::Positions};

/// The sort key of an event in a result. Smaller ranks come first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Rank {
    relevance: Reverse<Relevance>,
    /// The event's time and id, which break ties.
    pub(crate) position: Position,
}

impl Rank {
    /// The rank in a result that is ordered by time alone.
    pub(crate) fn by_time(position: Position) -> Self {
        Self {
            relevance: Reverse(Relevance(0)),
            position,
        }
    }
}

/// The bits of an `f32` score without its last digits. Those depend on the order in which the index adds up
/// the words, and would hide that two events are equally relevant.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Relevance(u32);

impl Relevance {
    /// The number of low bits that are dropped from the 23 bits of a score's mantissa.
    const DROPPED_BITS: u32 = 12;

    /// A flag above the bits of any score, which ranks events with a matching name first.
    const NAMED: u32 = 1 << 31;

    /// Scores are never negative, so their bits have the same order.
    fn of(score: Score) -> Self {
        Self(score.max(0.0).to_bits() >> Self::DROPPED_BITS)
    }

    /// Returns the greatest score that is less relevant than `self`, for an event without a matching name. If `self`
    /// has the flag `NAMED`, that is true of any score.
    fn below(self) -> Score {
        if self.0 >= Self::NAMED {
            Score::MAX
        } else {
            Score::from_bits(self.0 << Self::DROPPED_BITS).next_down()
        }
    }
}

/// Returns a page of results: the best `count` matches that rank after `after`, which is the last rank of the previous
/// page. A shorter page is the last one.
pub(crate) fn best_matches(
    searchers: &[Searcher],
    query: &IndexQuery,
    after: Option<Rank>,
    count: usize,
) -> tantivy::Result<Vec<Rank>> {
    let statistics = CombinedStatistics(searchers);
    // The worst of the kept matches is on top, where a better one replaces it.
    let mut found: BinaryHeap<Rank> = BinaryHeap::new();
    for searcher in searchers.iter().filter(|searcher| searcher.num_docs() > 0) {
        let scoring = EnableScoring::enabled_from_statistics_provider(&statistics, searcher);
        let by_name = query
            .named
            .as_ref()
            .map(|named| named.weight(scoring))
            .transpose()?;
        let all = query.all.weight(scoring)?;

        for segment in searcher.segment_readers() {
            let positions = Positions::of(segment)?;

            // Keeps a match if it is not deleted, ranks after `after`, and is among the best so far. `named` is
            // `Relevance::NAMED` or 0. Returns the score that further matches must exceed.
            let mut consider = |document, score, named: u32| {
                let relevance = Reverse(Relevance(Relevance::of(score).0 | named));
                let is_stored = segment
                    .alive_bitset()
                    .is_none_or(|alive| alive.is_alive(document));
                // Compare the relevance first, to avoid reading the position of a match from an earlier page.
                if is_stored && after.is_none_or(|after| relevance >= after.relevance) {
                    let rank = Rank {
                        relevance,
                        position: positions.get(document),
                    };
                    if after.is_none_or(|after| rank > after) {
                        keep(&mut found, rank, count);
                    }
                }
                least_score(&found, count)
            };

            // First pass: the matches by name. It is separate, because tantivy could not skip weak matches in a query
            // that combines both. The documents arrive in ascending order, so `named` is sorted.
            let mut named = Vec::new();
            if let Some(by_name) = &by_name {
                by_name.for_each(segment, &mut |document, score| {
                    named.push(document);
                    consider(document, score, Relevance::NAMED);
                })?;
            }

            // Second pass: the other matches. The callback returns a threshold, and tantivy skips the documents whose
            // score does not exceed it.
            let mut least = Score::MIN;
            all.for_each_pruning(least, segment, &mut |document, score| {
                if named.binary_search(&document).is_err() {
                    least = consider(document, score, 0);
                }
                least
            })?;
        }
    }

    Ok(found.into_sorted_vec())
}

/// Adds a rank to the best `count` ranks, and drops the worst if there are too many.
fn keep(found: &mut BinaryHeap<Rank>, rank: Rank, count: usize) {
    if found.len() < count {
        found.push(rank);
    } else if let Some(mut last) = found.peek_mut()
        && rank < *last
    {
        *last = rank;
    }
}

/// Returns the score that an event without a matching name must exceed to be among the best `count`.
fn least_score(found: &BinaryHeap<Rank>, count: usize) -> Score {
    match found.peek() {
        Some(last) if found.len() >= count => last.relevance.0.below(),
        _ => Score::MIN,
    }
}

/// The statistics of all parts of the index, so that the relevance of an event does not depend on its part.
struct CombinedStatistics<'s>(&'s [Searcher]);

impl CombinedStatistics<'_> {
    fn sum(&self, of: impl Fn(&Searcher) -> tantivy::Result<u64>) -> tantivy::Result<u64> {
        self.0.iter().map(of).sum()
    }
}

impl Bm25StatisticsProvider for CombinedStatistics<'_> {
    fn total_num_tokens(&self, field: Field) -> tantivy::Result<u64> {
        self.sum(|searcher| searcher.total_num_tokens(field))
    }

    fn total_num_docs(&self) -> tantivy::Result<u64> {
        self.sum(Bm25StatisticsProvider::total_num_docs)
    }

    fn doc_freq(&self, term: &Term) -> tantivy::Result<u64> {
        let documents = self.sum(|searcher| patterns::documents_with(searcher, term))?;

        // A prefix counts a document once for each matching word, but BM25 needs a count within the total.
        Ok(documents.min(self.total_num_docs()?))
    }
}
