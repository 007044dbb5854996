//! Prefixes, `^` and `NEAR` in the index, with their relevance (STORE-S02, S04).
//!
//! A short prefix stands for very many words, so their lists are read one after the other, never side by side.

use std::{io, iter::zip, ops::Range};

use esker_events_api::search::{Pattern, Word};
use tantivy::{
    DocId, DocSet, InvertedIndexReader, Score, Searcher, SegmentReader, TERMINATED, TantivyError, Term,
    fieldnorm::FieldNormReader,
    postings::{Postings as _, TermInfo},
    query::{Bm25Weight, EnableScoring, Explanation, Query, Scorer, Weight},
    schema::{Field, IndexRecordOption},
};

/// The last character, which no word has. A term that ends with it stands for all that begin as it does.
const ANY_END: &str = "\u{10ffff}";

/// The documents whose places are in memory at once.
const SLICE: DocId = 1 << 14;

/// Finds the documents that have a pattern. Its occurrences count like those of a word.
#[derive(Debug, Clone)]
pub(crate) struct PatternQuery {
    pattern: Pattern,
    /// Each different word with its term. The prefixes come last, when few documents are left.
    words: Vec<(Word, Term)>,
}

impl PatternQuery {
    /// Each word in the index begins with `mark`.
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

    /// Adds the occurrences in each document of a segment.
    fn count(&self, index: &InvertedIndexReader, counts: &mut [u8]) -> io::Result<()> {
        if let Some([_]) = self.pattern.as_phrase() {
            return for_each_list(index, &self.words[0].1, |list| {
                let mut blocks =
                    index.read_block_postings_from_terminfo(list, IndexRecordOption::WithFreqs)?;
                while !blocks.docs().is_empty() {
                    for (&document, &more) in zip(blocks.docs(), blocks.freqs()) {
                        let count = &mut counts[document as usize];
                        *count = count.saturating_add(more.try_into().unwrap_or(u8::MAX));
                    }
                    blocks.advance();
                }
                Ok(())
            });
        }
        let lists = self.words.iter().map(|(_, term)| Lists::of(index, term));
        let mut lists = lists.collect::<io::Result<Vec<_>>>()?;
        for (start, counts) in zip((0..).step_by(SLICE as usize), counts.chunks_mut(SLICE as usize)) {
            let mut found: Vec<Places> = Vec::new();
            for lists in &mut lists {
                found.push(lists.places(index, start..start + SLICE, found.last())?);
            }
            for of_document in found[found.len() - 1].chunk_by(|one, next| one.0 == next.0) {
                let document = of_document[0].0;
                let places = |word: &Word| {
                    let of_word = zip(&self.words, &found).find(|(known, _)| known.0 == *word);
                    of_word
                        .map(|(_, places)| within(places, document).iter().map(|(_, place)| *place).collect())
                        .unwrap_or_default()
                };
                counts[(document - start) as usize] = self.pattern.count(places, u8::MAX);
            }
        }
        Ok(())
    }
}

/// Documents, each with a place in it, in ascending order.
type Places = Vec<(DocId, u32)>;

fn within(places: &Places, document: DocId) -> &[(DocId, u32)] {
    let rest = &places[places.partition_point(|(other, _)| *other < document)..];
    &rest[..rest.iter().take_while(|(other, _)| *other == document).count()]
}

/// The lists of the words that a term stands for, each with its first document that was not read.
struct Lists(Vec<(TermInfo, DocId)>);

impl Lists {
    fn of(index: &InvertedIndexReader, term: &Term) -> io::Result<Self> {
        let mut lists = Vec::new();
        for_each_list(index, term, |list| {
            lists.push((list.clone(), 0));
            Ok(())
        })?;
        Ok(Self(lists))
    }

    /// The places in the next documents, and only in those that the word `before` is in.
    fn places(
        &mut self,
        index: &InvertedIndexReader,
        documents: Range<DocId>,
        before: Option<&Places>,
    ) -> io::Result<Places> {
        let (mut found, mut places) = (Vec::new(), Vec::new());
        if before.is_some_and(Vec::is_empty) {
            return Ok(found);
        }
        for (list, next) in self.0.iter_mut().filter(|(_, next)| *next < documents.end) {
            let mut list =
                index.read_postings_from_terminfo(list, IndexRecordOption::WithFreqsAndPositions)?;
            *next = list.seek(documents.start.max(list.doc()));
            while *next < documents.end {
                if before.is_none_or(|before| !within(before, *next).is_empty()) {
                    list.positions(&mut places);
                    found.extend(places.iter().map(|place| (*next, *place)));
                }
                *next = list.advance();
            }
        }
        found.sort_unstable();
        Ok(found)
    }
}

fn for_each_list(
    index: &InvertedIndexReader,
    term: &Term,
    mut visit: impl FnMut(&TermInfo) -> io::Result<()>,
) -> io::Result<()> {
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

/// The number of documents with a term. One with several words of a prefix counts for each.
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
            EnableScoring::Disabled { .. } => Bm25Weight::for_one_term(1, 1, 1.0),
        };
        Ok(Box::new(Weighted(self.clone(), relevance)))
    }
}

struct Weighted(PatternQuery, Bm25Weight);

impl Weight for Weighted {
    fn scorer(&self, segment: &SegmentReader, boost: Score) -> tantivy::Result<Box<dyn Scorer>> {
        let (field, mut counts) = (self.0.words[0].1.field(), vec![0; segment.max_doc() as usize]);
        self.0.count(&*segment.inverted_index(field)?, &mut counts)?;
        let mut found = Occurrences {
            counts,
            document: 0,
            lengths: segment.get_fieldnorms_reader(field)?,
            relevance: self.1.boost_by(boost),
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
struct Occurrences {
    counts: Vec<u8>,
    document: DocId,
    lengths: FieldNormReader,
    relevance: Bm25Weight,
}

impl DocSet for Occurrences {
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

impl Scorer for Occurrences {
    fn score(&mut self) -> Score {
        let count = self.counts[self.document as usize];
        self.relevance
            .score(self.lengths.fieldnorm_id(self.document), count.into())
    }
}
