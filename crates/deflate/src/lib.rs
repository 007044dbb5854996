//! Internal to Esker. Applications use `esker-relay`.
//!
//! A deflate encoder (RFC 1951) that knows the layout of an event. It is a crate of its own, so that its loops are compiled as one unit.

mod block;
mod context;
mod search;

pub use self::context::{CompressionOptions, Context, WINDOW_MAX};
