//! What the user docs of the latest release show: `names` has its names, and `examples` the code of its pages.
//! `docs/internals/testing.md` describes the checks.
//!
//! This file makes doc tests of the examples that were doc tests in the release (REL-06).

#![cfg(doctest)]

#[doc = include_str!("../examples/crates/coord/dashboard/README.md")]
struct Dashboard;

#[doc = include_str!("../examples/crates/coord/front/README.md")]
struct Coordination;

#[doc = include_str!("../examples/crates/events/front/README.md")]
struct Events;

#[doc = include_str!("../examples/docs/event-store/library.md")]
struct EventsGuide;

#[doc = include_str!("../examples/docs/event-store/sync.md")]
struct SyncGuide;

#[doc = include_str!("../examples/crates/relay/README.md")]
struct Relay;
