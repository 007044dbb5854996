//! The handle of a stream, its subscriptions and the batches of its consumers (CS-*).

pub(crate) mod batch;
pub(crate) mod feed;
pub(crate) mod managing;
pub(crate) mod receiver;
pub(crate) mod stream;
pub(crate) mod versions;
