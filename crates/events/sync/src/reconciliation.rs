//! One reconciliation: the messages that both sides exchange, and the transfers that follow from them.

use esker_events_api::{Error as StoreError, EventStore, Query, Reconcile};
use esker_nostr::{
    Canonical, EventFields as _, Filter, SortedList, hex,
    negentropy::{self, Item, Role, Set, Step},
};

use crate::{Direction, Failure, Synchronisation, answer::Answer, connection::Connection};

/// The size of this side's messages. In hexadecimal they must fit into the 128 KiB that many relays accept.
const MESSAGE: usize = 60_000;
/// The most events of this store that are compared at once, 40 bytes each. Only filters with other conditions than `since` and
/// `until` need them in memory.
const EVENTS: usize = 1_000_000;
/// The answers in a row that may lead to no transfer. The first few only tell where the differences are.
const FRUITLESS: u32 = 100;
/// The id of the reconciliation at the relay.
const ID: &str = "sync";

/// The events of this store that a filter matches.
enum Local {
    /// Those of a range of time, of which the store has the sums.
    Time(Option<i64>, Option<i64>),
    /// Any others.
    Set(Set),
}

impl Local {
    /// Those of `without` kinds are left out, if the filter names no kinds.
    async fn read(
        store: &dyn EventStore,
        filter: &Filter,
        without: &SortedList<u16>,
    ) -> Result<Self, Failure> {
        if let Some((since, until)) = Reconcile::time_range(filter) {
            return Ok(Self::Time(since, until));
        }
        let mut items = Vec::new();
        let mut next = Some(Query::new([filter.clone()]));
        while let Some(query) = next {
            let page = store.page(query).await?;
            let events = page.events.iter().map(|json| Canonical::new(json));
            let events = events.filter(|event| filter.kinds.is_some() || !without.contains(&event.kind()));
            items.extend(events.map(|event| Item::of(&event)));
            if items.len() > EVENTS {
                return Err(Failure::TooMany(format!(
                    "this store has more than {EVENTS} such events"
                )));
            }
            next = page.next;
        }
        Ok(Self::Set(Set::of_items(items)))
    }

    /// The answer to a message of the relay, or the first message.
    async fn answer(
        &self,
        store: &dyn EventStore,
        message: Option<Vec<u8>>,
        without: &SortedList<u16>,
    ) -> Result<negentropy::Answer, Failure> {
        let mut step = Reconcile {
            since: None,
            until: None,
            role: Role::Initiator,
            message,
            without: without.clone(),
            max: MESSAGE,
        };
        match self {
            Self::Time(since, until) => {
                (step.since, step.until) = (*since, *until);
                Ok(store.reconcile(step).await?)
            }
            Self::Set(set) => match step.step(set).map_err(StoreError::from)? {
                Step::Done(answer) => Ok(answer),
                Step::Load(_) => unreachable!("every item of the set is loaded"),
            },
        }
    }
}

impl Synchronisation<'_> {
    /// Compares the events of a filter, and transfers those that only one side has.
    pub(crate) async fn reconcile(&mut self, filter: &Filter) -> Result<(), Failure> {
        let store = self.store.clone();
        let local = Local::read(&*store, filter, &self.without).await?;
        let mut answer = local.answer(&*store, None, &self.without).await?;
        let (mut is_open, mut fruitless) = (false, 0);
        while let Some(message) = answer.message {
            let message = hex::encode(&message);
            self.connection
                .send(if is_open {
                    format!("[\"NEG-MSG\",\"{ID}\",\"{message}\"]")
                } else {
                    format!("[\"NEG-OPEN\",\"{ID}\",{filter},\"{message}\"]")
                })
                .await?;
            is_open = true;
            let message = next_message(&mut self.connection).await?;
            answer = local.answer(&*store, Some(message), &self.without).await?;
            let transferred = self.figures.transferred();
            if self.direction != Direction::Up {
                self.get(&answer.need).await?;
            }
            if self.direction != Direction::Down {
                self.put(&answer.have).await?;
            }
            let has_listed = self.only_compares && !(answer.need.is_empty() && answer.have.is_empty());
            let is_fruitful = has_listed || self.figures.transferred() > transferred;
            fruitless = if is_fruitful { 0 } else { fruitless + 1 };
            if fruitless == FRUITLESS {
                return Err(Failure::refused(format!(
                    "the relay's last {FRUITLESS} answers yielded no events; its reconciliation appears to \
                     be faulty"
                )));
            }
        }
        let closing = self.connection.send(format!("[\"NEG-CLOSE\",\"{ID}\"]"));
        closing.await
    }
}

/// The relay's next message of the reconciliation.
async fn next_message(relay: &mut Connection) -> Result<Vec<u8>, Failure> {
    loop {
        match relay.next().await? {
            Answer::NegMsg(message) => {
                return hex::decode_all(&message.to_ascii_lowercase())
                    .ok_or_else(|| Failure::refused("the relay sent a message that is not hexadecimal"));
            }
            Answer::NegErr(reason, true) => {
                return Err(Failure::TooMany(format!(
                    "the relay refused the reconciliation: {reason}"
                )));
            }
            // The relay has forgotten the reconciliation, and another can begin.
            Answer::NegErr(reason, false) if reason.starts_with("closed:") => {
                return Err(Failure::Lost(format!(
                    "the relay ended the reconciliation: {reason}"
                )));
            }
            Answer::NegErr(reason, false) | Answer::Closed(reason) => {
                return Err(Failure::refused(format!(
                    "the relay refused the reconciliation: {reason}"
                )));
            }
            // Late answers to earlier messages.
            Answer::Event(_) | Answer::Eose | Answer::Ok(..) => {}
        }
    }
}
