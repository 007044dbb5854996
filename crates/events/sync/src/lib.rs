//! Internal to Esker. Applications use `esker-events`.
//!
//! Compares an event store with a relay, and transfers the events that only one of them has (NIP-77).
//!
//! Both sides compare fingerprints of their events, so little is sent if they are almost equal. The signature of each event is
//! checked before it is stored. A lost connection is made again, and the work continues where it was.

mod answer;
mod connection;
mod figures;
mod mirror;
mod reconciliation;
mod transfer;

use std::{io, sync::Arc, time::Duration};

use esker_events_api::{Clock, Error as StoreError, EventStore};
use esker_nostr::{EventId, Filter, SortedList};

use self::transfer::{Oversized, Storing};
pub use self::{
    connection::Connection,
    figures::Figures,
    mirror::{Gate, Mirror, MirrorState, Seen},
};

/// The ways that events take.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    /// From the relay to the store.
    Down,
    /// From the store to the relay.
    Up,
    /// Both ways.
    Both,
}

/// The reason for which a synchronisation ended early.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// There is no connection to the relay.
    #[error("cannot connect to {url}: {reason}")]
    Unreachable {
        /// The relay's URL.
        url: String,
        /// The reason.
        reason: String,
    },
    /// The connection was lost, and no new one led further.
    #[error("{reason}; gave up after {ATTEMPTS} attempts to resume")]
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
    /// The function that is told of the progress failed.
    #[error(transparent)]
    Output(#[from] io::Error),
}

/// A part of the work that is done.
#[derive(Debug)]
pub enum Progress<'a> {
    /// Events were transferred.
    Transferred(&'a Figures),
    /// Only one side has this event, and it would be transferred in this direction ([`Synchronisation::only_compare`]).
    Missing(Direction, EventId),
    /// The connection was lost for this reason, and is made again after a pause.
    Reconnecting(&'a str, Duration),
}

type Tell<'a> = Box<dyn FnMut(Progress<'_>) -> io::Result<()> + Send + 'a>;

/// The reason why a part of the work ended early.
enum Failure {
    /// The connection was lost, or the relay did not answer.
    Lost(String),
    /// One side does not compare so many events at once.
    TooMany(String),
    /// Another attempt would fail too.
    Final(Error),
}

impl Failure {
    fn refused(reason: impl Into<String>) -> Self {
        Self::Final(Error::Refused(reason.into()))
    }
}

impl<E: Into<Error>> From<E> for Failure {
    fn from(error: E) -> Self {
        Self::Final(error.into())
    }
}

/// The attempts to make a connection again, after which nothing has been transferred.
const ATTEMPTS: u32 = 6;

/// The refusals in a row after which dividing the time range is given up. So many halves lead from all time to one second.
const REFUSALS: u32 = 40;

/// A synchronisation with one relay.
pub struct Synchronisation<'a> {
    connection: Connection,
    store: Arc<dyn EventStore>,
    direction: Direction,
    only_compares: bool,
    /// Kinds that take no part, unless a filter names kinds.
    without: SortedList<u16>,
    /// Decide about each event from the relay, and for it.
    gates: Option<(Gate, Gate)>,
    oversized: Oversized,
    tell: Tell<'a>,
    figures: Figures,
    storing: Storing,
}

impl<'a> Synchronisation<'a> {
    /// Begins a synchronisation with the relay of a connection.
    pub fn new(connection: Connection, store: Arc<dyn EventStore>, direction: Direction) -> Self {
        Self {
            connection,
            store,
            direction,
            only_compares: false,
            without: SortedList::default(),
            gates: None,
            oversized: Oversized::default(),
            tell: Box::new(|_| Ok(())),
            figures: Figures::default(),
            storing: None,
        }
    }

    /// Transfers nothing, and tells of each event that would be transferred.
    #[must_use]
    pub fn only_compare(mut self) -> Self {
        self.only_compares = true;
        self
    }

    /// Leaves out events of these kinds, unless a filter names kinds. Most relays keep encrypted messages to themselves, and would
    /// get them again each time.
    #[must_use]
    pub fn without(mut self, kinds: SortedList<u16>) -> Self {
        self.without = kinds;
        self
    }

    /// Asks before an event from the relay is stored, and before one is sent to it.
    #[must_use]
    pub fn through(mut self, down: Gate, up: Gate) -> Self {
        self.gates = Some((down, up));
        self
    }

    /// Leaves out these events, and adds those that the relay does not take because of their size.
    pub(crate) fn skipping(mut self, oversized: Oversized) -> Self {
        self.oversized = oversized;
        self
    }

    /// Tells a function of the progress. Its error ends the synchronisation.
    #[must_use]
    pub fn telling(mut self, tell: impl FnMut(Progress<'_>) -> io::Result<()> + Send + 'a) -> Self {
        self.tell = Box::new(tell);
        self
    }

    /// Compares the events of each filter by itself, and transfers them. The last ones may be stored later ([`finish`](Self::finish)).
    pub async fn run(&mut self, mut filters: Vec<Filter>) -> Result<(), Error> {
        filters.reverse();
        let (mut attempt, mut transferred, mut refusals) = (0, 0, 0);
        while let Some(filter) = filters.last() {
            let reason = match self.reconcile(filter).await {
                Ok(()) => {
                    refusals = 0;
                    filters.pop();
                    continue;
                }
                Err(Failure::Final(error)) => return Err(error),
                Err(Failure::TooMany(reason)) => {
                    refusals += 1;
                    let halves = halves(filter, Clock::system().now()).filter(|_| refusals < REFUSALS);
                    let Some([older, newer]) = halves else {
                        let reason = format!("{reason}; `{filter}` cannot be divided further");
                        return Err(Error::Refused(reason));
                    };
                    filters.pop();
                    filters.extend([older, newer]);
                    continue;
                }
                Err(Failure::Lost(reason)) => reason,
            };
            if self.figures.transferred() > transferred {
                transferred = self.figures.transferred();
                attempt = 0;
            }
            self.connect_again(reason, &mut attempt).await?;
        }
        self.connection.close().await;
        Ok(())
    }

    /// The figures so far.
    pub fn figures(&self) -> &Figures {
        &self.figures
    }

    async fn connect_again(&mut self, mut reason: String, attempt: &mut u32) -> Result<(), Error> {
        loop {
            *attempt += 1;
            if *attempt > ATTEMPTS {
                return Err(Error::Lost { reason });
            }
            let pause = Duration::from_millis(250 << *attempt);
            (self.tell)(Progress::Reconnecting(&reason, pause))?;
            tokio::time::sleep(pause).await;
            match Connection::open(self.connection.url()).await {
                Ok(connection) => {
                    self.connection = connection;
                    return Ok(());
                }
                Err(error) => reason = error.to_string(),
            }
        }
    }
}

/// The filter for the older and for the newer half of its time range. A `limit` would have another meaning in each.
fn halves(filter: &Filter, now: i64) -> Option<[Filter; 2]> {
    let since = filter.since.unwrap_or(0).max(0);
    let until = filter.until.unwrap_or(now.max(since + 1));
    if since >= until || filter.limit.is_some() {
        return None;
    }
    let middle = since + (until - since) / 2;
    Some([
        Filter {
            until: Some(middle),
            ..filter.clone()
        },
        Filter {
            since: Some(middle + 1),
            ..filter.clone()
        },
    ])
}

#[cfg(test)]
mod tests {
    use esker_nostr::Filter;

    use super::halves;

    #[test]
    fn a_time_range_is_divided_until_it_is_a_second() {
        let range = |since, until| Filter {
            since,
            until,
            ..Filter::default()
        };
        let [older, newer] = halves(&range(None, None), 1_000).unwrap();
        assert_eq!((older, newer), (range(None, Some(500)), range(Some(501), None)));
        let [older, newer] = halves(&range(Some(7), Some(8)), 1_000).unwrap();
        assert_eq!((older, newer), (range(Some(7), Some(7)), range(Some(8), Some(8))));
        assert_eq!(halves(&range(Some(7), Some(7)), 1_000), None);
        let limited = Filter {
            limit: Some(5),
            ..Filter::default()
        };
        assert_eq!(halves(&limited, 1_000), None);
    }
}
