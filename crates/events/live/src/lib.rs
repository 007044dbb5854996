//! Internal to Esker. Applications use `esker-coord` and `esker-events`.
//!
//! Delivery of accepted events to subscribers.
//!
//! - [`FilterIndex`] finds the subscriptions that an event could match without asking each one.
//! - [`Dispatcher`] is a thread with such an index. It gets each commit in order and delivers its events to
//!   the matching [`Sink`]s and [`Observation`]s. Changes reach it in *batches*: one commit of this process, or one
//!   page of the change log for the commits of other processes.
//! - [`Subscription`] is the sink of one `REQ`. It joins the query's *stored* events and the dispatcher's *live* events
//!   so that each arrives once.
//! - [`LiveQuery`] is a sorted result that follows the store, and [`LiveResults`] is its stream.
//! - [`Subscriber`] is an app's stream of matching changes.
//! - [`Outbound`] is a connection's bounded outgoing buffer. A client that stops reading harms only itself.
//! - [`Budget`] bounds the memory that all connections hold together.
//!
//! A `REQ` is served without lost or repeated events in these steps (LIVE-10):
//!
//! 1. create a [`Subscription`] on the connection's [`Outbound`], and [`Dispatcher::register`] it;
//! 2. read a [`Selection`](esker_events_api::Selection) page by page; before each page wait for free space
//!    with [`Outbound::room`], and after it call [`Subscription::stored`] with its events;
//! 3. when the selection has ended, [`Subscription::stored_done`];
//! 4. at `CLOSE`, [`Subscription::cancel`] and drop the [`Registration`].
//!
//! Rule ids (`LIVE-…`) name the contract in `docs/contracts/live.md`.

mod batch;
mod change_feed;
mod future_slot;
mod live_results;
mod live_store;
mod observer;
mod queue;
mod registration;
mod sink;
mod subscriber;
mod unanswered;

pub mod counters;
pub mod dispatcher;
pub mod frame;
pub mod index;
pub mod live_query;
pub mod memory;
pub mod observation;
pub mod outbound;
pub mod subscription;

pub use counters::Counters;
pub use dispatcher::{Dispatcher, Options};
pub use frame::Frame;
pub use index::FilterIndex;
pub use live_query::{LiveQuery, Update};
pub use live_results::LiveResults;
pub use live_store::LiveStore;
pub use memory::{Account, Budget, Charge};
pub use observation::{Ended, Observation};
pub use observer::Observed;
pub use outbound::{Closing, Outbound, OutboundLimits, Room};
pub use registration::Registration;
pub use sink::Sink;
pub use subscriber::{Lagged, Subscriber};
pub use subscription::Subscription;
