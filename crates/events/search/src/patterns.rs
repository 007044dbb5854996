//! A tantivy query for the patterns of a search: prefixes, `^` and `NEAR` (STORE-S02, S04).
//!
//! The query counts a pattern's occurrences in each document of a segment, and scores the counts with BM25. A short
//! prefix matches very many words. To bound the memory, their posting lists are read one after the other, and
//! word positions are loaded for one slice of documents at a time.
//!
//! Tantivy turns a [`PatternQuery`] into a [`PatternWeight`] for a search, and that into a [`PatternScorer`] for each
//! segment, which iterates over the counts.
//!
//! `^` anchors a phrase at the start of the text, and `NEAR` matches phrases within a distance of each other.

use std::{io, iter::zip, ops::Range};

use esker_events_api::search::{Pattern, Word};
use tantivy::{
    DocId, DocSet, InvertedIndexReader, Score, Searcher, SegmentReader, TERMINATED, TantivyError, Term,
    fieldnorm::FieldNormReader,
    postings::{Postings as _, TermInfo},
    query::{Bm25Weight, EnableScoring, Explanation, Query, Scorer, Weight},
    schema::{Field, IndexRecordOption},
};

/// The greatest character, which no word contains. A term that ends with it stands for all words with that prefix.
const ANY_END: &str = "\u{10ffff}";

/// The number of documents whose word positions are in memory at once.
const SLICE: DocId = 1 << 14;

/// Finds the documents that have a pattern. Its occurrences count like those of a word.
#[derive(Debug, Clone)]
pub(crate) struct PatternQuery {
    pattern: Pattern,
    /// Each distinct word with its term. Prefixes come last: they are the most costly to read, and a word's positions
    /// are loaded only for the documents that have all earlier words.
    words: Vec<(Word, Term)>,
}

impl PatternQuery {
    /// The events of rooms (NIP-29 groups) are indexed with
    /// [`OF_ROOM`](crate::schema::OF_ROOM) before each word, and public events with nothing. `mark` is that prefix.
    pub(crate) fn new(pattern: &Pattern, field: Field, mark: &str) -> Self {
        let mut words: Vec<_> = pattern.words().collect();
        words.sort_by_key(|word| (word.is_prefix, &word.text));
        words.dedup();
        let with_term = |word: &Word| {
            let end = if word.is_prefix { ANY_END } else { "" };
            (
                word.clone(),
                Term::from_field_text(field, &format!("{mark}{}{end}", word.text)),
            )
        };
        Self {
            pattern: pattern.clone(),
            words: words.into_iter().map(with_term).collect(),
        }
    }

    /// Counts the pattern's occurrences in each document of a segment, up to 255. `counts` is indexed by document.
    fn count(&self, index: &InvertedIndexReader, counts: &mut [u8]) -> io::Result<()> {
        if let Some([_]) = self.pattern.as_phrase() {
            self.count_by_frequencies(index, counts)
        } else {
            self.count_by_positions(index, counts)
        }
    }

    /// A single word or prefix needs no positions.
    fn count_by_frequencies(&self, index: &InvertedIndexReader, counts: &mut [u8]) -> io::Result<()> {
        for_each_list(index, &self.words[0].1, |list| {
            let mut blocks = index.read_block_postings_from_terminfo(list, IndexRecordOption::WithFreqs)?;
            while !blocks.docs().is_empty() {
                for (&document, &more) in zip(blocks.docs(), blocks.freqs()) {
                    let count = &mut counts[document as usize];
                    *count = count.saturating_add(more.try_into().unwrap_or(u8::MAX));
                }
                blocks.advance();
            }
            Ok(())
        })
    }

    fn count_by_positions(&self, index: &InvertedIndexReader, counts: &mut [u8]) -> io::Result<()> {
        let lists = self.words.iter().map(|(_, term)| PostingLists::of(index, term));
        let mut lists = lists.collect::<io::Result<Vec<_>>>()?;
        for (slice_start, counts) in zip((0..).step_by(SLICE as usize), counts.chunks_mut(SLICE as usize)) {
            // The occurrences of each of `self.words` in this slice.
            let mut found: Vec<WordPositions> = Vec::new();
            for lists in &mut lists {
                found.push(lists.read_positions(index, slice_start..slice_start + SLICE, found.last())?);
            }

            // The last word was read only in the documents that have all other words.
            for of_document in found[found.len() - 1].chunk_by(|one, next| one.document == next.document) {
                let document = of_document[0].document;

                // Returns a word's positions in this document.
                let positions = |word: &Word| {
                    let of_word = zip(&self.words, &found).find(|(known, _)| known.0 == *word);
                    of_word.map_or_default(|(_, positions)| {
                        in_document(positions, document)
                            .iter()
                            .map(|occurrence| occurrence.position)
                            .collect()
                    })
                };
                counts[(document - slice_start) as usize] = self.pattern.count(positions, u8::MAX);
            }
        }
        Ok(())
    }
}

/// The occurrences of a word, in ascending order.
type WordPositions = Vec<Occurrence>;

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Occurrence {
    document: DocId,
    position: u32,
}

fn in_document(positions: &WordPositions, document: DocId) -> &[Occurrence] {
    let rest = &positions[positions.partition_point(|other| other.document < document)..];
    &rest[..rest.iter().take_while(|other| other.document == document).count()]
}

/// The posting lists of the words that a term stands for, each with its first unread document.
struct PostingLists(Vec<(TermInfo, DocId)>);

impl PostingLists {
    fn of(index: &InvertedIndexReader, term: &Term) -> io::Result<Self> {
        let mut lists = Vec::new();
        for_each_list(index, term, |list| {
            lists.push((list.clone(), 0));
            Ok(())
        })?;
        Ok(Self(lists))
    }

    /// Reads the occurrences in a range of documents. It skips the documents in which `previous_word` does not occur.
    fn read_positions(
        &mut self,
        index: &InvertedIndexReader,
        documents: Range<DocId>,
        previous_word: Option<&WordPositions>,
    ) -> io::Result<WordPositions> {
        let mut found = Vec::new();
        if previous_word.is_some_and(Vec::is_empty) {
            return Ok(found);
        }

        let mut positions = Vec::new();
        // A list whose next document is beyond this range is not opened. Any other is opened again for each range.
        for (list, next) in self.0.iter_mut().filter(|(_, next)| *next < documents.end) {
            let mut list =
                index.read_postings_from_terminfo(list, IndexRecordOption::WithFreqsAndPositions)?;
            *next = list.seek(documents.start.max(list.doc()));
            while *next < documents.end {
                if previous_word.is_none_or(|previous| !in_document(previous, *next).is_empty()) {
                    list.positions(&mut positions);
                    found.extend(positions.iter().map(|&position| Occurrence {
                        document: *next,
                        position,
                    }));
                }
                *next = list.advance();
            }
        }

        found.sort_unstable();
        Ok(found)
    }
}

/// Visits the posting list of a word, or those of all words with a prefix.
fn for_each_list(
    index: &InvertedIndexReader,
    term: &Term,
    mut visit: impl FnMut(&TermInfo) -> io::Result<()>,
) -> io::Result<()> {
    // A prefix's term ends with `ANY_END`, so its words sort between the bare prefix and the term itself.
    let last = term.serialized_value_bytes();
    let Some(first) = last.strip_suffix(ANY_END.as_bytes()) else {
        return index.get_term_info(term)?.as_ref().map_or(Ok(()), visit);
    };
    let mut words = index.terms().range().ge(first).lt(last).into_stream()?;
    while words.advance() {
        visit(words.value())?;
    }
    Ok(())
}

/// The number of documents with a term. For a prefix, a document counts once for each matching word.
pub(crate) fn documents_with(searcher: &Searcher, term: &Term) -> tantivy::Result<u64> {
    let mut documents = 0;
    for segment in searcher.segment_readers() {
        for_each_list(&*segment.inverted_index(term.field())?, term, |list| {
            documents += u64::from(list.doc_freq);
            Ok(())
        })?;
    }
    Ok(documents)
}

impl Query for PatternQuery {
    fn weight(&self, scoring: EnableScoring<'_>) -> tantivy::Result<Box<dyn Weight>> {
        let terms: Vec<_> = self.words.iter().map(|(_, term)| term.clone()).collect();
        let relevance = match scoring {
            EnableScoring::Enabled {
                statistics_provider, ..
            } => Bm25Weight::for_terms(statistics_provider, &terms)?,
            // The scores are not used, so any statistics will do.
            EnableScoring::Disabled { .. } => Bm25Weight::for_one_term(1, 1, 1.0),
        };
        Ok(Box::new(PatternWeight {
            query: self.clone(),
            relevance,
        }))
    }
}

/// A pattern with the statistics that score it.
struct PatternWeight {
    query: PatternQuery,
    relevance: Bm25Weight,
}

impl Weight for PatternWeight {
    fn scorer(&self, segment: &SegmentReader, boost: Score) -> tantivy::Result<Box<dyn Scorer>> {
        let field = self.query.words[0].1.field();
        let mut counts = vec![0; segment.max_doc() as usize];
        self.query.count(&*segment.inverted_index(field)?, &mut counts)?;

        let mut found = PatternScorer {
            counts,
            document: 0,
            lengths: segment.get_fieldnorms_reader(field)?,
            relevance: self.relevance.boost_by(boost),
        };
        found.seek(0);
        Ok(Box::new(found))
    }

    fn explain(&self, _: &SegmentReader, _: DocId) -> tantivy::Result<Explanation> {
        Err(TantivyError::InvalidArgument(
            "the relevance of a pattern has no explanation".into(),
        ))
    }
}

/// The documents of a segment that have a pattern.
struct PatternScorer {
    /// The pattern's occurrences in each document, by document id. 0 means no match.
    counts: Vec<u8>,
    /// The current document, or `TERMINATED`.
    document: DocId,
    /// The length of each document, which BM25 needs.
    lengths: FieldNormReader,
    relevance: Bm25Weight,
}

impl DocSet for PatternScorer {
    fn advance(&mut self) -> DocId {
        self.seek(self.document + 1)
    }

    fn seek(&mut self, target: DocId) -> DocId {
        let from = target.max(self.document);
        let mut rest = zip(self.counts.get(from as usize..).unwrap_or_default(), from..);
        self.document = rest
            .find(|(count, _)| **count > 0)
            .map_or(TERMINATED, |(_, document)| document);
        self.document
    }

    fn doc(&self) -> DocId {
        self.document
    }

    fn size_hint(&self) -> u32 {
        self.lengths.num_docs()
    }
}

impl Scorer for PatternScorer {
    fn score(&mut self) -> Score {
        let count = self.counts[self.document as usize];
        self.relevance
            .score(self.lengths.fieldnorm_id(self.document), count.into())
    }
}
