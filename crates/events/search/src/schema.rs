//! The schema of the tantivy search index. Each searchable event is one document, with its words and with fields for
//! the other conditions of a filter: id, author, kind, tags and time. Authors and tags are indexed as 64-bit numbers.

use esker_events_api::{
    Position, audience,
    keys::{self, Secret},
    search,
};
use esker_nostr::{Event, EventFields as _, EventId, PublicKey};
use tantivy::{
    TantivyDocument, Term,
    columnar::ColumnValues,
    index::SegmentReader,
    schema::{BytesOptions, FAST, Field, INDEXED, IndexRecordOption, Schema, TextFieldIndexing, TextOptions},
    tokenizer::{Token, TokenStream, Tokenizer},
};

/// The name by which the index finds [`WordTokenizer`].
pub(crate) const TOKENIZER_NAME: &str = "esker";

/// The prefix of each indexed word of an event that belongs to a room. No real word begins with it, so these events
/// neither slow down public searches nor change their ranking (STORE-A05).
pub(crate) const OF_ROOM: &str = "#";

/// The names of the four columns that hold an event's id, eight bytes each.
const ID: [&str; 4] = ["id0", "id1", "id2", "id3"];
const TIME: &str = "time";

/// The fields of a document.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Fields {
    /// The words of the event's searchable text.
    pub(crate) words: Field,
    /// The words of the name of a profile, channel or group. They are indexed again so that their matches rank first.
    pub(crate) names: Field,
    /// The first half of the id, by which a document is found.
    id: Field,
    author: Field,
    kind: Field,
    /// The hash of each one-letter tag, and of each value of the pseudo tag `audience::TAG`.
    tag: Field,
    time: Field,
    /// The whole id in four fast fields, from which `Positions` reads it.
    columns: [Field; 4],
}

impl Fields {
    pub(crate) fn new() -> (Self, Schema) {
        let mut schema = Schema::builder();
        let words = TextFieldIndexing::default()
            .set_tokenizer(TOKENIZER_NAME)
            .set_index_option(IndexRecordOption::WithFreqsAndPositions);
        let fields = Self {
            words: schema.add_text_field(
                "words",
                TextOptions::default().set_indexing_options(words.clone()),
            ),
            names: schema.add_text_field("names", TextOptions::default().set_indexing_options(words)),
            id: schema.add_bytes_field("id", BytesOptions::default().set_indexed()),
            author: schema.add_i64_field("author", INDEXED),
            kind: schema.add_i64_field("kind", INDEXED),
            tag: schema.add_i64_field("tag", INDEXED),
            time: schema.add_i64_field(TIME, FAST),
            columns: ID.map(|name| schema.add_u64_field(name, FAST)),
        };
        (fields, schema.build())
    }

    /// The document of an event, if it can be searched.
    pub(crate) fn document(&self, event: &Event) -> Option<TantivyDocument> {
        let mut document = TantivyDocument::new();

        // The first character tells the tokenizer whether the event belongs to a room. A public text gets a space,
        // because it might itself begin with `OF_ROOM`.
        let marked = |text: &str| format!("{}{text}", if event.room().is_some() { OF_ROOM } else { " " });
        document.add_text(self.words, marked(&search::text(event)?));
        if let Some(name) = search::name(event) {
            document.add_text(self.names, marked(&name));
        }

        // The audience is indexed under a pseudo tag, so that a search can be limited to what its reader may see. The
        // values (`audience::names`) stand for the event's room and, for some kinds, for all rooms' metadata or for a
        // person whom the event concerns. The empty value gives all events of rooms one common term.
        for name in audience::names(event)
            .iter()
            .map(|name| &**name)
            .chain(event.room().map(|_| ""))
        {
            document.add_i64(self.tag, tag_key(audience::TAG, name));
        }

        document.add_bytes(self.id, id_key(&event.id()));
        document.add_i64(self.author, keys::author(event.pubkey()));
        document.add_i64(self.kind, event.kind().into());
        document.add_i64(self.time, event.created_at());
        for (field, part) in self.columns.iter().zip(event.id().0.as_chunks().0) {
            document.add_u64(*field, u64::from_be_bytes(*part));
        }

        // Returning `false` makes `any_tag` visit every tag.
        event.any_tag(&mut |name, value| {
            document.add_i64(self.tag, tag_key(name, value));
            false
        });
        Some(document)
    }

    pub(crate) fn with_id(&self, id: &EventId) -> Term {
        Term::from_field_bytes(self.id, id_key(id))
    }

    pub(crate) fn with_author(&self, author: &PublicKey) -> Term {
        Term::from_field_i64(self.author, keys::author(*author))
    }

    pub(crate) fn with_kind(&self, kind: u16) -> Term {
        Term::from_field_i64(self.kind, kind.into())
    }

    pub(crate) fn with_tag(&self, name: char, value: &str) -> Term {
        Term::from_field_i64(self.tag, tag_key(name, value))
    }

    /// The term of all events with an audience.
    pub(crate) fn of_rooms(&self) -> Term {
        self.with_tag(audience::TAG, "")
    }

    /// The term for a time, as a bound of a range query.
    pub(crate) fn at(&self, time: i64) -> Term {
        Term::from_field_i64(self.time, time)
    }
}

/// The first half of an id. It identifies the event, because 128 bits are too many to forge.
fn id_key(id: &EventId) -> &[u8] {
    &id.0[..16]
}

/// The hash under which a tag is indexed. Collisions are harmless, since each event that is found is compared with its
/// filter. So the hash is keyed with zeros instead of a real secret.
fn tag_key(name: char, value: &str) -> i64 {
    Secret::from([0; 16]).tag(name, value)
}

/// Reads the `Position` of each document in one segment of the index.
pub(crate) struct Positions {
    time: std::sync::Arc<dyn ColumnValues<i64>>,
    id: [std::sync::Arc<dyn ColumnValues<u64>>; 4],
}

impl Positions {
    pub(crate) fn of(segment: &SegmentReader) -> tantivy::Result<Self> {
        let columns = segment.fast_fields();
        let part = |name| columns.column_first_or_default(name);
        Ok(Self {
            time: columns.column_first_or_default(TIME)?,
            id: [part(ID[0])?, part(ID[1])?, part(ID[2])?, part(ID[3])?],
        })
    }

    pub(crate) fn get(&self, document: u32) -> Position {
        let mut id = [0; 32];
        for (part, column) in id.as_chunks_mut::<8>().0.iter_mut().zip(&self.id) {
            *part = column.get_val(document).to_be_bytes();
        }
        Position {
            created_at: self.time.get_val(document),
            id: EventId(id),
        }
    }
}

/// Splits a text into words as searches do. If the text begins with [`OF_ROOM`], so does each word.
#[derive(Debug, Clone, Copy)]
pub(crate) struct WordTokenizer;

pub(crate) struct WordStream {
    words: std::vec::IntoIter<String>,
    token: Token,
}

impl Tokenizer for WordTokenizer {
    type TokenStream<'a> = WordStream;

    fn token_stream<'a>(&'a mut self, text: &'a str) -> WordStream {
        let mut words = search::words(text);
        if text.starts_with(OF_ROOM) {
            for word in &mut words {
                word.insert_str(0, OF_ROOM);
            }
        }
        WordStream {
            words: words.into_iter(),
            token: Token::default(),
        }
    }
}

impl TokenStream for WordStream {
    fn advance(&mut self) -> bool {
        let Some(word) = self.words.next() else {
            return false;
        };
        self.token.text = word;

        // A default token's position is `usize::MAX`, so the first token wraps to 0.
        self.token.position = self.token.position.wrapping_add(1);
        true
    }

    fn token(&self) -> &Token {
        &self.token
    }

    fn token_mut(&mut self) -> &mut Token {
        &mut self.token
    }
}
