//! Internal to Esker. Applications use `esker-events`.
//!
//! Replicates events between a store and a relay (RELAY-29, 46, 47). A [`Synchronisation`] has four parts:
//!
//! - `options`: what the caller has chosen.
//! - `mode`: a *one-shot* sync, such as `esker sync`, ends once it has caught up. A `mirror` then keeps transferring
//!   new events. So does a `client`, an app's mirror whose filters can change. Each mode plans its own tasks.
//! - `state`: the work in progress, which is the same in every mode.
//! - `reporter`: tells the caller and the log about the progress.
//!
//! It has one connection, and takes one step at a time (`step_loop`):
//!
//! - `catch_up` goes back through time and finds the events that only one side has, by reconciliation
//!   (NIP-77) or page by page. One traversal of all matching events is a *pass*.
//! - `sender` uploads the events in the `outbox`, which the catch-up and the store's change log fill.
//! - `receiver` verifies and stores the events that the catch-up and the `subscription` download.
//!   The caller's [`Screen`] may *decline* an event in either direction.
//!
//! The relay's limits are learnt from its refusals. Each event ends as delivered, refused or waiting. If
//! unknown events may be missing, the [`Status`] reports a *possible gap*. `sync_position` saves the
//! unfinished work across restarts.
//!
//! The other modules:
//!
//! - `following` finds the store's new events, and `subscription` the relay's.
//! - `refusal` classifies a relay's refusal, and `narrowing` finds filters to ask for instead.
//! - `holding` hides or declines the downloaded events that would gain readers. `availability` asks who can read them,
//!   `ancestry` finds the replies that may belong to a room, and `source` exempts those that cannot.
//!   They query the relay through a `side_reader`, which is a separate connection.
//! - `withdrawals` fetches the deletion requests and requests to vanish that the filters miss.
//! - `peer`, `connection` and `relay_message`: the other relay. Its *live* events are those that its subscriptions
//!   bring.

mod ancestry;
mod availability;
mod catch_up;
mod client;
mod connection;
mod deletions;
mod figures;
mod following;
mod holding;
mod mirror;
mod mode;
mod narrowing;
mod options;
mod outbox;
mod peer;
mod receiver;
mod refusal;
mod relay_message;
mod reporter;
mod seen;
mod sender;
mod side_reader;
mod source;
mod state;
mod status;
mod step_loop;
mod subscription;
mod sync_position;
mod synchronisation;
mod withdrawals;

use std::{io, sync::Arc, time::Duration};

use esker_events_api::{BoxFuture, Error as StoreError};
use esker_nostr::{Event, EventId};
use esker_support::redact;

use self::refusal::RelayRefusal;
pub use self::{
    ancestry::ExposureTest,
    client::{
        delivery::Delivery,
        handle::{ClientMirror, ClientMirrorBuilder, client_mirror},
    },
    connection::{Connection, dialer},
    deletions::store_sealed,
    figures::Figures,
    holding::{DECLINED_AS_PRIVATE, Exposure, HoldCriteria, HoldRule, PRIVATE_REMEDY},
    seen::Seen,
    source::document::{DocumentFetcher, document_fetcher},
    status::{Phase, Status, Tally},
    synchronisation::Synchronisation,
};

/// The direction in which events are transferred.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    /// From the relay to the store.
    Down,
    /// From the store to the relay.
    Up,
    /// Both ways.
    Both,
}

impl Direction {
    fn downloads(self) -> bool {
        self != Self::Up
    }

    fn uploads(self) -> bool {
        self != Self::Down
    }
}

/// Decides whether an event is transferred.
pub type Gate = Arc<dyn Fn(Arc<Event>) -> BoxFuture<'static, bool> + Send + Sync>;

/// Decides whether an event is transferred, and gives a reason if it is not. A reason that begins with
/// `error:` means that the check itself failed, so the event is tried again later.
pub type Screen = Arc<dyn Fn(Arc<Event>) -> BoxFuture<'static, Result<(), String>> + Send + Sync>;

/// The reason for which a synchronisation ended early.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// There is no connection to the relay.
    #[error("cannot connect to {}: {reason}", redact::url(.url))]
    Unreachable {
        /// The relay's URL. The message leaves out its login, path and query.
        url: String,
        /// The reason.
        reason: String,
    },
    /// No relay can have this URL, for this reason.
    #[error("the relay's address is invalid: {0}")]
    InvalidUrl(String),
    /// The connection was lost, and every attempt to reconnect failed.
    #[error("{reason}; gave up after {CONNECT_ATTEMPTS} attempts to resume")]
    Lost {
        /// The reason of the last attempt.
        reason: String,
    },
    /// The relay refuses to take part, or does not support it.
    #[error("{0}")]
    Refused(String),
    /// The store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The progress callback failed.
    #[error(transparent)]
    Output(#[from] io::Error),
}

/// A part of the work that is done.
#[derive(Debug)]
pub enum Progress<'a> {
    /// Events were transferred.
    Transferred(&'a Figures),
    /// Only one side has this event, and it would be transferred in this direction
    /// ([`Synchronisation::only_compare`]).
    Missing(Direction, EventId),
    /// The connection was lost for this reason, and is made again after a pause.
    Reconnecting(&'a str, Duration),
}

/// The number of consecutive failed connection attempts after which a one-shot sync ends.
const CONNECT_ATTEMPTS: u32 = 6;

/// The reason why a step ended early. Every step can be repeated.
enum Failure {
    /// The connection was lost, or the relay did not answer.
    Lost(String),
    /// The relay has sent a challenge (NIP-42), so its answers may differ after authentication.
    Challenged,
    /// The application that controls the mirror has asked for a new connection. This does not count as a failed
    /// attempt.
    Interrupted,
    /// The relay is late with its first answer to a reconciliation, so a client reads pages meanwhile (SYNC-15).
    Overdue,
    /// The relay has refused the request.
    Refused(RelayRefusal),
    /// The store or the output failed.
    Final(Error),
}

impl<E: Into<Error>> From<E> for Failure {
    fn from(error: E) -> Self {
        Self::Final(error.into())
    }
}
