//! What a worker stores besides its jobs: its registration, its activity, and retention (CI-12, CQ-17).

mod engine;
pub(crate) mod maintenance;
pub(crate) mod presence;
