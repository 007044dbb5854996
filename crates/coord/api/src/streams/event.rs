//! The events of a stream (CS-01, CS-02).

use serde::de::DeserializeOwned;

use crate::{Error, LocalName, Name, Payload, Result};

const MAX_KEY_BYTES: usize = 2048;

/// The most events in one read. The limit in bytes alone would admit millions of tiny ones.
const MAX_EVENTS_PER_READ: usize = 50_000;

/// Converts a caller's limit to the number of events to read (CX-05).
pub fn events_to_read(limit: i64) -> usize {
    crate::clamp_limit(limit).min(MAX_EVENTS_PER_READ)
}

/// An event in a stream (CS-02).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StreamEvent {
    /// The event's offset. Offsets start at 1 and are never reused.
    pub offset: i64,
    /// The name of the event's stream.
    pub stream: Name,
    /// The key that was published with the event. It has no effect on the order.
    pub key: Option<String>,
    /// The bytes, exactly as they were published.
    pub payload: Payload,
    /// When the event was published, in unix seconds. It does not determine the order.
    pub created_at: i64,
}

impl StreamEvent {
    /// Decodes the payload as JSON.
    pub fn payload_as<T: DeserializeOwned>(&self) -> Result<T> {
        self.payload.decode()
    }
}

/// An event to publish: a payload and an optional key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewEvent {
    key: Option<String>,
    payload: Payload,
}

impl NewEvent {
    /// Creates an event without a key.
    pub fn new(payload: impl Into<Payload>) -> Self {
        Self {
            key: None,
            payload: payload.into(),
        }
    }

    /// Creates an event with a key. Consumers receive the key, but the store does not interpret it (CS-01). Returns
    /// [`Error::InvalidName`] if the key is empty, or longer than 2,048 bytes.
    pub fn with_key(key: &str, payload: impl Into<Payload>) -> Result<Self> {
        if key.is_empty() {
            return Err(Error::InvalidName {
                name: String::new(),
                reason: "a key must not be empty",
            });
        }
        if key.len() > MAX_KEY_BYTES {
            return Err(Error::InvalidName {
                name: key[..key.floor_char_boundary(40)].to_owned(),
                reason: "a key must not be longer than 2048 bytes",
            });
        }
        Ok(Self {
            key: Some(key.to_owned()),
            payload: payload.into(),
        })
    }

    /// An event with or without a key, as [`with_key`](Self::with_key) and [`new`](Self::new) make them.
    pub fn with_optional_key(key: Option<&str>, payload: impl Into<Payload>) -> Result<Self> {
        match key {
            Some(key) => Self::with_key(key, payload),
            None => Ok(Self::new(payload)),
        }
    }

    /// The key, if any. It is never empty.
    pub fn key(&self) -> Option<&str> {
        self.key.as_deref()
    }

    /// The bytes to publish.
    pub fn payload(&self) -> &Payload {
        &self.payload
    }

    /// Splits the event into its key and payload.
    pub fn into_parts(self) -> (Option<String>, Payload) {
        (self.key, self.payload)
    }
}

impl<P: Into<Payload>> From<P> for NewEvent {
    fn from(payload: P) -> Self {
        Self::new(payload)
    }
}

/// Lets `publish_batch` take a slice.
impl From<&Self> for NewEvent {
    fn from(event: &Self) -> Self {
        event.clone()
    }
}

/// Where a read starts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReadFrom {
    /// After this offset.
    After(i64),
    /// After the saved offset of this consumer.
    Saved(LocalName),
}
