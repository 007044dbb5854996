//! The errors of the decoder.

/// A client's mistake that ends the connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Violation {
    /// A broken rule of RFC 6455 or 7692.
    Protocol(&'static str),
    /// A payload that contradicts its type.
    Payload(&'static str),
    /// A message that exceeds the limit, on the wire or inflated.
    TooBig,
}
