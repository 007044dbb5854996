//! Negentropy, version 1 (NIP-77): two sides find out which events only one of them has.
//!
//! They compare fingerprints of time ranges, and split the ranges that differ until each has few enough ids to
//! list. Both sides answer each message with [`Set::answer`], which is stateless. The items of a large set are
//! loaded on demand: see [`Step`].
//!
//! A set of [`Item`]s is divided into *runs* of neighbours, and a run is the unit of loading. A
//! *bound* is a position between items, and has the type [`Item`] too. A range includes its lower
//! bound, and excludes its upper one.

mod answer;
mod items;
mod oldest;
mod set;
mod wire;

pub use answer::{Answer, Role, Step};
pub use items::{Item, Sum};
pub use oldest::Oldest;
pub use set::{ITEMS_PER_RUN, Set, cut};

/// The lowest allowed limit on the size of a message, in bytes.
pub const MESSAGE_MIN: usize = 4096;

/// The reason why a message of the other side was not understood.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the negentropy message {0}")]
pub struct NegentropyError(pub(crate) &'static str);

#[cfg(test)]
mod tests;
