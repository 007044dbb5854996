//! The settings that operators change while the relay runs: bans, permissions and the relay's description (RELAY-10).
//!
//! Each change is an event of a stream in the store. Every node reads this stream from its beginning and follows it, so all have the
//! same settings. The stream is also the list of who has changed what, from which a change can be undone.

mod change;
mod methods;
mod state;

use std::{
    mem::take,
    net::IpAddr,
    sync::{Arc, Weak},
    time::Duration,
};

use esker_coord_api::{Error, EventReceiver, Outcome, Payload, Store, Stream, StreamEvent};
use esker_events_api::{Change as EventChange, Clock, Error as StoreError, EventStore, Filters};
use esker_nostr::{Event, EventFields, EventId, Filter, Keys, PublicKey, hex};
use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use tokio::{
    sync::{Notify, watch},
    time::sleep,
};

use self::change::{Record, Removed};
pub(crate) use self::{
    change::{Change, Subject, Value, author, event},
    methods::{Call, METHODS},
    state::{Made, State},
};
use crate::{
    groups::Groups,
    policy::{List, Lists},
    text::excerpt,
};

/// The name of the stream that records all changes to the relay's settings.
pub const STREAM: &str = "relay.settings";

/// The consumer that has removed the events of denied authors.
const REMOVAL: &str = "removal";

/// The number of removed events that the list of changes shows, and the characters of each.
const EXAMPLES: u64 = 5;
const EXAMPLE_MAX: usize = 100;

/// The pause after the store has failed.
const PAUSE: Duration = Duration::from_secs(1);

/// The entry of [`Subject::Relay`] that tells who may write.
pub(crate) const WRITERS: &str = "writers";

/// Its value if only allowed authors may.
pub(crate) const ALLOWED: &str = "allowed";

/// The settings of a relay, the same on each of its nodes.
pub(crate) struct Administration {
    stream: Stream,
    clock: Clock,
    /// The rules of the configuration. Where an operator has decided since, that counts.
    configured: RwLock<Rules>,
    groups: Arc<Groups>,
    state: RwLock<State>,
    /// The offset up to which the changes are applied.
    applied: watch::Sender<i64>,
    /// True once every change from before the start is applied.
    is_ready: watch::Sender<bool>,
}

/// The rules that stand in the configuration, and can be loaded again.
#[derive(Debug, Clone, Default)]
pub(crate) struct Rules {
    pub(crate) lists: Lists,
    pub(crate) operators: Vec<PublicKey>,
}

/// The reason why a setting was not changed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ChangeError {
    /// The change makes no sense.
    #[error("{0}")]
    Invalid(String),
    #[error("the change could not be stored: {0}")]
    Store(#[from] Error),
}

impl Administration {
    /// The settings of the configuration, without the changes in the store.
    pub(crate) fn new(store: &Store, clock: Clock, rules: Rules, groups: Arc<Groups>) -> Self {
        Self {
            stream: store.stream(STREAM).expect("the name is valid"),
            clock,
            configured: RwLock::new(rules),
            groups,
            state: RwLock::default(),
            applied: watch::Sender::new(0),
            is_ready: watch::Sender::new(false),
        }
    }

    /// Begins to follow the changes in this store, on the runtime that this is called in.
    pub(crate) fn start(store: &Store, clock: Clock, rules: Rules, groups: Arc<Groups>) -> Arc<Self> {
        let administration = Arc::new(Self::new(store, clock, rules, groups));
        let following = follow(Arc::downgrade(&administration), administration.stream.clone());
        let mut applied = administration.applied.subscribe();
        tokio::spawn(async move {
            tokio::select! {
                () = following => {}
                // An error means that the relay is gone.
                () = async { while applied.changed().await.is_ok() {} } => {}
            }
        });
        administration
    }

    /// Returns when the settings are those of the store.
    pub(crate) async fn ready(&self) {
        // An error is a sender that is gone, but `self` owns it.
        let _ = self.is_ready.subscribe().wait_for(|is_ready| *is_ready).await;
    }

    /// The settings now. Do not keep them across an await.
    pub(crate) fn state(&self) -> RwLockReadGuard<'_, State> {
        self.state.read()
    }

    fn configured(&self) -> RwLockReadGuard<'_, Rules> {
        self.configured.read()
    }

    /// Uses other rules of the configuration from now on.
    pub(crate) fn configure(&self, rules: Rules) {
        *self.configured.write() = rules;
    }

    /// True if the relay takes events of this kind.
    pub(crate) fn takes_kind(&self, kind: u16) -> bool {
        let decided = self.state().kind(kind);
        decided.unwrap_or_else(|| self.configured().lists.kinds.has(&kind))
    }

    /// Checks the kind of an event of this author. The error is the reason for a refusal.
    pub(crate) fn check_kind(&self, kind: u16, author: &PublicKey) -> Result<(), String> {
        let is_decided = self.state().kind(kind).is_some();
        let of_group = self.groups.of(&[*author], |group| group.kinds.clone());
        match of_group.filter(|kinds| !is_decided && !kinds.is_empty()) {
            Some(kinds) if kinds.contains(&kind) => Ok(()),
            Some(kinds) => {
                let kinds: Vec<_> = kinds.iter().map(u16::to_string).collect();
                Err(format!(
                    "blocked: this relay does not accept kind {kind} from this author; allowed kinds: {}",
                    kinds.join(", ")
                ))
            }
            None if self.takes_kind(kind) => Ok(()),
            None => Err(format!(
                "blocked: this relay does not accept events of kind {kind}"
            )),
        }
    }

    /// The kinds that the relay takes or does not take, of those that somebody has decided about.
    pub(crate) fn kinds(&self, taken: bool) -> Vec<u16> {
        let state = self.state();
        let decided = state
            .entries(Subject::Kind)
            .filter_map(|(kind, _)| kind.parse().ok());
        let List { allowed, denied } = &self.configured().lists.kinds;
        let listed = allowed.iter().chain(denied.iter()).copied();
        let mut kinds: Vec<u16> = decided.chain(listed).collect();
        drop(state);
        kinds.sort_unstable();
        kinds.dedup();
        kinds.retain(|kind| self.takes_kind(*kind) == taken);
        kinds
    }

    /// True if the relay takes events of this author.
    pub(crate) fn takes_author(&self, author: &PublicKey) -> bool {
        let state = self.state();
        if let Some(is_allowed) = state.author(author) {
            return is_allowed;
        }
        if let Some(writes) = self.groups.of(&[*author], |group| group.writes).flatten() {
            return writes;
        }
        let is_closed = state.is_closed;
        drop(state);
        let is_listed = {
            let lists = &self.configured().lists;
            let is_closed = lists.authors.allowed.is_empty() && is_closed.unwrap_or(lists.only_allowed);
            !is_closed && lists.authors.has(author)
        };
        is_listed || self.is_operator(author)
    }

    /// The groups of authors.
    pub(crate) fn groups(&self) -> &Arc<Groups> {
        &self.groups
    }

    /// True if only allowed authors may write.
    pub(crate) fn restricts_authors(&self) -> bool {
        let decided = self.state().is_closed;
        let lists = &self.configured().lists;
        !lists.authors.allowed.is_empty() || decided.unwrap_or(lists.only_allowed)
    }

    /// True if an operator has denied this event.
    pub(crate) fn denies_event(&self, id: &EventId) -> bool {
        self.state().event(id) == Some(false)
    }

    /// Returns when clients at this address may not be connected.
    pub(crate) async fn blocks(&self, address: IpAddr) {
        let mut applied = self.applied.subscribe();
        while !self.state().blocks(address) {
            // An error is a sender that is gone, but `self` owns it.
            let _ = applied.changed().await;
        }
    }

    /// Stores a change, and returns its offset when it is in force on this node.
    pub(crate) async fn change(&self, by: PublicKey, change: Change) -> Result<i64, ChangeError> {
        let change = change.checked().map_err(ChangeError::Invalid)?;
        self.check_right(&by, &change).map_err(ChangeError::Invalid)?;
        self.state().check(&change).map_err(ChangeError::Invalid)?;
        if change.subject == Subject::Author
            && matches!(change.value, Some(Value::Denied(_)))
            && author(&change.entry).is_ok_and(|key| self.is_operator(&key))
        {
            return Err(ChangeError::Invalid(
                "this author is an operator of the relay".into(),
            ));
        }
        let offset = self.store(change, by.to_string()).await?;
        self.reached(offset).await;
        Ok(offset)
    }

    /// True if a token is no longer good.
    pub(crate) fn has_used(&self, token: &str) -> bool {
        self.state().has_used(token)
    }

    /// Uses up a token that is good for once. False if somebody has used it before.
    pub(crate) async fn use_token(&self, token: String) -> Result<bool, Error> {
        if self.has_used(&token) {
            return Ok(false);
        }
        let offset = self.publish(&Record::Used { token }).await?;
        self.reached(offset).await;
        Ok(true)
    }

    /// The change that undoes the one at an offset, if no later one has changed the same entry.
    pub(crate) fn undoing(&self, offset: i64) -> Option<Change> {
        let state = self.state();
        let made = state.made.iter().find(|made| made.offset == offset)?;
        state.is_latest(made).then(|| made.undoing())
    }

    /// Returns when the events that a change denies are removed.
    pub(crate) async fn removed(&self, offset: i64) {
        let is_done = |made: &Made| made.removed.is_some() || self.denied_by(&made.change).is_none();
        let mut applied = self.applied.subscribe();
        loop {
            let made = self
                .state()
                .made
                .iter()
                .find(|made| made.offset == offset)
                .cloned();
            if made.as_ref().is_none_or(is_done) || applied.changed().await.is_err() {
                return;
            }
        }
    }

    async fn store(&self, change: Change, by: String) -> Result<i64, Error> {
        let at = self.clock.now();
        self.publish(&Record::Change { change, by, at }).await
    }

    async fn publish(&self, record: &Record) -> Result<i64, Error> {
        self.stream.publish(Payload::json(record)?).await
    }

    /// Returns when the changes up to this offset are in force here.
    async fn reached(&self, offset: i64) {
        // An error is a sender that is gone, but `self` owns it.
        let _ = self
            .applied
            .subscribe()
            .wait_for(|applied| *applied >= offset)
            .await;
    }

    fn apply(&self, event: &StreamEvent) {
        match event.payload_as() {
            Ok(record) => {
                let mut state = self.state.write();
                state.apply(event.offset, record);
            }
            Err(error) => {
                tracing::warn!(
                    offset = event.offset,
                    %error,
                    "ignoring a settings change that cannot be parsed"
                );
            }
        }
        self.applied.send_replace(event.offset);
    }

    /// Applies the changes from before the start, and makes the relay's own key if there is none (RELAY-14).
    async fn catch_up(self: &Arc<Self>, changes: &mut EventReceiver) -> Result<(), Error> {
        while !*self.is_ready.borrow() {
            while let Some(event) = changes.try_recv().await? {
                self.apply(&event);
            }
            if self.state().keys().is_some() {
                self.is_ready.send_replace(true);
                break;
            }
            let secret = Change {
                subject: Subject::Secret,
                entry: String::new(),
                value: Some(Value::Text(new_secret())),
            };
            self.store(secret, String::new()).await?;
        }
        Ok(())
    }

    /// Removes the events of denied authors and the denied events, from both before and after the denial. Only the leading node
    /// does it. A node that takes over continues where the last one was.
    pub(crate) async fn remove_denied(self: &Arc<Self>, events: &dyn EventStore) -> Result<(), Error> {
        let late = self.watch_for_denied(events);
        let mut changes = self.stream.subscribe(REMOVAL).await?;
        loop {
            let next = tokio::select! {
                next = changes.recv() => next,
                () = late.news.notified() => {
                    let ids = take(&mut *late.ids.lock());
                    let filter = Filter {
                        ids: Some(ids.into_iter().collect()),
                        ..Filter::default()
                    };
                    events.delete(Filters::from([filter])).await.map_err(failed)?;
                    continue;
                }
            };
            let Some(next) = next else { return Ok(()) };
            let next = next?;
            self.reached(next.offset).await;
            if let Ok(Record::Change { change, .. }) = next.payload_as()
                && let Some(filter) = self.denied_by(&change)
            {
                let record = Record::Removed {
                    change: next.offset,
                    removed: remove(events, filter).await.map_err(failed)?,
                };
                self.publish(&record).await?;
            }
            changes.save_offset().await?;
        }
    }

    /// Notes the denied events that are stored from now on. A node may have checked them before it learnt of the denial.
    fn watch_for_denied(self: &Arc<Self>, events: &dyn EventStore) -> Arc<Late> {
        let late = Arc::new(Late::default());
        let (watched, administration) = (Arc::downgrade(&late), Arc::downgrade(self));
        events.observe(Arc::new(move |changes: &[EventChange]| {
            let (Some(late), Some(administration)) = (watched.upgrade(), administration.upgrade()) else {
                return;
            };
            let state = administration.state();
            let accepted = changes.iter().filter_map(|change| match change {
                EventChange::Accepted(accepted) if accepted.offset.is_some() => Some(&accepted.event),
                _ => None,
            });
            let is_denied = |event: &&Arc<Event>| {
                state.author(&event.pubkey()) == Some(false) || state.event(&event.id()) == Some(false)
            };
            let denied: Vec<EventId> = accepted.filter(is_denied).map(|event| event.id()).collect();
            if !denied.is_empty() {
                late.ids.lock().extend(denied);
                late.news.notify_one();
            }
        }));
        late
    }

    /// The events that must go because of a change, if it is still in force.
    fn denied_by(&self, change: &Change) -> Option<Filter> {
        let state = self.state();
        let mut filter = Filter::default();
        match change.subject {
            Subject::Author => {
                let key = author(&change.entry)
                    .ok()
                    .filter(|key| state.author(key) == Some(false))?;
                filter.authors = Some([key].into_iter().collect());
            }
            Subject::Event => {
                let id = event(&change.entry)
                    .ok()
                    .filter(|id| state.event(id) == Some(false))?;
                filter.ids = Some([id].into_iter().collect());
            }
            _ => return None,
        }
        Some(filter)
    }

    /// The relay's own public key (RELAY-14). It is there once the relay is [ready](Self::ready).
    pub(crate) fn own_key(&self) -> Option<PublicKey> {
        self.state().keys().map(Keys::public)
    }

    /// Signs an event with the relay's own key.
    pub(crate) fn sign(&self, kind: u16, tags: &[Vec<String>], content: &str) -> Option<Event> {
        let now = self.clock.now();
        self.state()
            .keys()
            .map(|keys| keys.sign(kind, now, tags, content))
    }

    /// True if the relay has signed this event.
    pub(crate) fn has_signed(&self, event: &Event) -> bool {
        self.own_key() == Some(event.pubkey()) && event.verify().is_ok()
    }
}

/// Denied events that were stored after their author's others had been removed.
#[derive(Default)]
struct Late {
    ids: Mutex<Vec<EventId>>,
    news: Notify,
}

fn failed(error: StoreError) -> Error {
    Error::database(error, Outcome::Unknown)
}

/// Removes the events that a filter finds.
async fn remove(events: &dyn EventStore, filter: Filter) -> Result<Removed, StoreError> {
    let latest = Filter {
        limit: Some(EXAMPLES),
        ..filter.clone()
    };
    let latest = events.query(Filters::from([latest])).await?;
    let latest = latest
        .into_iter()
        .filter_map(|json| Event::from_canonical(json).ok());
    let examples = latest.map(|event| excerpt(&event.content(), EXAMPLE_MAX));
    Ok(Removed {
        examples: examples.filter(|text| !text.is_empty()).collect(),
        events: events.delete(Filters::from([filter])).await?,
    })
}

fn new_secret() -> String {
    let mut secret = [0; 32];
    // Almost every number is a secret key.
    while Keys::from_secret(secret).is_none() {
        getrandom::fill(&mut secret).expect("the system has random numbers");
    }
    hex::encode(&secret)
}

/// Applies each change, until the relay or its store ends.
async fn follow(administration: Weak<Administration>, stream: Stream) {
    let mut changes = loop {
        // The name of the consumer does not matter, since it saves nothing.
        match stream.subscribe("node").await {
            Ok(changes) => break changes,
            Err(Error::Closed) => return,
            Err(error) => pause(&error).await,
        }
    };
    loop {
        let Some(relay) = administration.upgrade() else {
            return;
        };
        match relay.catch_up(&mut changes).await {
            Ok(()) => break,
            Err(Error::Closed) => return,
            Err(error) => pause(&error).await,
        }
    }
    while let Some(next) = changes.recv().await {
        let Some(relay) = administration.upgrade() else {
            return;
        };
        match next {
            Ok(event) => relay.apply(&event),
            Err(error) => pause(&error).await,
        }
    }
}

async fn pause(error: &Error) {
    tracing::warn!(
        error = error.report(),
        "cannot read the relay's settings; keeping the previous ones"
    );
    sleep(PAUSE).await;
}
