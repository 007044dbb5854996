//! The outcome of a write whose call failed (CX-07).

/// The state of the work after a failed call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The work was undone, so the call can be repeated safely.
    Aborted,
    /// The work may have been done: the answer to the commit was lost.
    Unknown,
}
