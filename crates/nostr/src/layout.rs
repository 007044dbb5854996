//! The layout of canonical event JSON: it is written and hashed here, and its fields have known offsets.
//!
//! `{"id":"…","pubkey":"…","created_at":N,"kind":N,"tags":[…],"content":"…","sig":"…"}` has no white space, so that the
//! fields of fixed length have fixed offsets from the start or the end.

use std::ops::Range;

use bytes::Bytes;
use sha2::{Digest, Sha256};

use crate::{escape, hex, ids::EventId};

/// The id's 64 digits, which follow the 7 bytes of `{"id":"`.
pub(crate) const ID: Range<usize> = 7..71;
/// The pubkey's digits.
pub(crate) const PUBKEY: Range<usize> = 83..147;
/// The start of `created_at`.
pub(crate) const CREATED_AT: usize = 162;
/// The text between the values of `created_at` and `kind`.
pub(crate) const BEFORE_KIND: &str = ",\"kind\":";
pub(crate) const BEFORE_TAGS: &str = ",\"tags\":";
pub(crate) const BEFORE_CONTENT: &str = ",\"content\":";
/// The distance from the signature's first digit to the end of the JSON: 128 digits and `"}`.
pub(crate) const SIG_FROM_END: usize = 130;
/// The number of bytes after the content's closing quote: the 8 of `,"sig":"`, and `SIG_FROM_END`.
pub(crate) const CONTENT_FROM_END: usize = 138;

/// Canonical JSON that is being written. The caller writes the tags and the content.
pub(crate) struct Draft {
    pub(crate) json: Vec<u8>,
    /// This field and the next two are the offsets in `json` right after each value.
    created_at_end: usize,
    kind_end: usize,
    tags_end: usize,
}

impl Draft {
    /// Writes everything before the tags. `created_at` and `kind` are integers in canonical spelling.
    pub(crate) fn new(
        capacity: usize,
        id: &[u8; 32],
        pubkey: &[u8; 32],
        created_at: &str,
        kind: &str,
    ) -> Self {
        let mut json = Vec::with_capacity(capacity);
        json.extend_from_slice(b"{\"id\":\"");
        push_hex(id, &mut json);
        json.extend_from_slice(b"\",\"pubkey\":\"");
        push_hex(pubkey, &mut json);
        json.extend_from_slice(b"\",\"created_at\":");
        json.extend_from_slice(created_at.as_bytes());
        let created_at_end = json.len();

        json.extend_from_slice(BEFORE_KIND.as_bytes());
        json.extend_from_slice(kind.as_bytes());
        let kind_end = json.len();

        json.extend_from_slice(BEFORE_TAGS.as_bytes());
        Self {
            json,
            created_at_end,
            kind_end,
            tags_end: 0,
        }
    }

    /// Writes a complete draft, with zeros for the id and the signature until [`Self::seal`] fills them in.
    pub(crate) fn unsealed<S: AsRef<str>>(
        pubkey: &[u8; 32],
        kind: u16,
        created_at: i64,
        tags: &[Vec<S>],
        content: &str,
    ) -> Self {
        let mut draft = Self::new(
            512 + content.len(),
            &[0; 32],
            pubkey,
            &created_at.to_string(),
            &kind.to_string(),
        );
        write_tags(
            tags.iter().map(|tag| tag.iter().map(AsRef::as_ref)),
            &mut draft.json,
        );
        draft.end_tags();
        escape::write_string(content, &mut draft.json);
        draft.end_content(&[0; 64]);
        draft
    }

    /// Ends the tags and writes the key of the content.
    pub(crate) fn end_tags(&mut self) {
        self.tags_end = self.json.len();
        self.json.extend_from_slice(BEFORE_CONTENT.as_bytes());
    }

    /// Ends the content and writes everything after it.
    pub(crate) fn end_content(&mut self, sig: &[u8; 64]) {
        self.json.extend_from_slice(b",\"sig\":\"");
        push_hex(sig, &mut self.json);
        self.json.extend_from_slice(b"\"}");
    }

    /// The id of the finished event: the hash of `[0,pubkey,created_at,kind,tags,content]`, taken from slices of the
    /// JSON.
    pub(crate) fn id(&self) -> EventId {
        let json = &self.json;
        hash([
            // The key, with its quotes.
            &json[PUBKEY.start - 1..=PUBKEY.end],
            &json[CREATED_AT..self.created_at_end],
            &json[self.created_at_end + BEFORE_KIND.len()..self.kind_end],
            &json[self.kind_end + BEFORE_TAGS.len()..self.tags_end],
            &json[self.content_start()..json.len() - CONTENT_FROM_END],
        ])
    }

    /// The start of the content, at its opening quote.
    pub(crate) fn content_start(&self) -> usize {
        self.tags_end + BEFORE_CONTENT.len()
    }

    /// The canonical JSON with its id and signature.
    pub(crate) fn seal(mut self, id: EventId, sig: &[u8; 64]) -> Bytes {
        self.json[ID].copy_from_slice(hex::encode(&id.0).as_bytes());
        let sig_start = self.json.len() - SIG_FROM_END;
        self.json[sig_start..sig_start + 128].copy_from_slice(hex::encode(sig).as_bytes());
        self.json.into()
    }
}

/// Computes an id (NIP-01) from the JSON texts of the key, `created_at`, the kind, the tags and the content.
fn hash(fields: [&[u8]; 5]) -> EventId {
    let mut hash = Sha256::new();
    hash.update(b"[0");
    for field in fields {
        hash.update(b",");
        hash.update(field);
    }
    hash.update(b"]");
    EventId(hash.finalize().into())
}

/// Returns `true` if the bytes have the canonical layout, and the id is the hash of the other fields.
pub(crate) fn has_own_id(json: &[u8]) -> bool {
    /// Returns the bytes before the first `key`, and advances `rest` past that key.
    fn take_until<'j>(rest: &mut &'j [u8], key: &str) -> Option<&'j [u8]> {
        let (field, after) = rest.split_at(memchr::memmem::find(rest, key.as_bytes())?);
        *rest = &after[key.len()..];
        Some(field)
    }

    let check = || {
        let (fields, end) = json.split_at_checked(json.len().checked_sub(CONTENT_FROM_END)?)?;
        hex::decode::<64>(end.strip_prefix(b",\"sig\":\"")?.strip_suffix(b"\"}")?)?;

        let mut rest = fields.strip_prefix(b"{\"id\":\"")?;
        let id = EventId(hex::decode(take_until(&mut rest, "\",\"pubkey\":")?)?);
        let mut next = |key| take_until(&mut rest, key);
        let pubkey = next(",\"created_at\":")?;
        let created_at = next(BEFORE_KIND)?;
        let kind = next(BEFORE_TAGS)?;
        let tags = next(BEFORE_CONTENT)?;
        Some(hash([pubkey, created_at, kind, tags, rest]) == id)
    };
    check() == Some(true)
}

fn push_hex<const N: usize>(bytes: &[u8; N], out: &mut Vec<u8>) {
    out.extend_from_slice(const_hex::Buffer::<N>::new().format(bytes).as_bytes());
}

/// Appends each tag as a list of strings.
pub(crate) fn write_tags<'s>(
    tags: impl IntoIterator<Item = impl IntoIterator<Item = &'s str>>,
    out: &mut Vec<u8>,
) {
    out.push(b'[');
    for (index, tag) in tags.into_iter().enumerate() {
        out.extend_from_slice(if index == 0 { b"[" } else { b",[" });
        for (index, element) in tag.into_iter().enumerate() {
            if index > 0 {
                out.push(b',');
            }
            escape::write_string(element, out);
        }
        out.push(b']');
    }
    out.push(b']');
}
