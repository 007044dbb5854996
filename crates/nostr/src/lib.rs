//! Internal to Esker. Applications use `esker-events`.
//!
//! Nostr as pure values: events, filters, messages, kinds. No I/O, no clock, no runtime.
//!
//! # Code map
//!
//! - `event.rs`: a parsed event. `canonical.rs`: an event that is read in place.
//! - `filter.rs`: the one matcher for both.
//! - `message.rs`: the protocol's messages.
//! - `scan.rs`: the strict JSON scanner. `serialization.rs`: serde, on top of the same parsers.
//! - `keys.rs`: key pairs. `nip19.rs`: ids and keys as text.
//! - `negentropy/`: both sides of a reconciliation (NIP-77).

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
