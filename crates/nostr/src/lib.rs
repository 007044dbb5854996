//! Internal to Esker. Applications use `esker-events`.
//!
//! Nostr as pure values: events, filters, messages, kinds. No I/O, no clock, no runtime.
//!
//! An event has one *canonical JSON*, which is stored and sent unchanged: fields in a fixed order, no white space, and
//! the one spelling of each string that `JSON.stringify` gives.
//!
//! # Code map
//!
//! - `event.rs`: a parsed event. `canonical.rs`: a stored event that is read in place, without parsing.
//! - `layout.rs`: writes and hashes an event's canonical JSON, whose fields have known offsets.
//! - `ids.rs`: event ids and public keys. `kind.rs`: event kinds, and the ranges that decide how events are kept.
//! - `filter.rs`: filters, and the one matcher for both forms of an event.
//! - `message.rs`: the protocol's messages.
//! - `scan.rs`: the strict JSON scanner. `escape.rs`: JSON string escapes. `hex.rs`: strict lower-case hexadecimal.
//! - `serialization.rs`: serde, on top of the same parsers.
//! - `keys.rs`: key pairs. `nip19.rs`: ids and keys as text, such as `npub1…`.
//! - `negentropy.rs`: lets two sides find the events that only one of them has (NIP-77).
//! - `distinct.rs`: estimates the number of distinct authors across relays (NIP-45).
//! - `text.rs`: makes untrusted text safe to show to a person.
//! - `testing.rs`: seeded generators of events and filters, for tests.

pub mod canonical;
pub mod distinct;
mod escape;
pub mod event;
pub mod filter;
pub mod hex;
mod ids;
pub mod keys;
pub mod kind;
mod layout;
pub mod message;
pub mod negentropy;
pub mod nip19;
mod scan;
#[cfg(feature = "serde")]
mod serialization;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
pub mod text;

pub use canonical::Canonical;
pub use distinct::DistinctAuthors;
pub use event::{Event, EventError, EventFields, EventId, PublicKey, Tag};
pub use filter::{Filter, FilterError, Reader, SortedList, TagCondition};
pub use keys::Keys;
pub use message::{ClientMessage, MessageError, RelayMessage};
