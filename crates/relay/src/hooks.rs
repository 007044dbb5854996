//! Hooks: each stored event that matches a filter becomes a job for a program, a web hook or a queue of the app (RELAY-52).
//!
//! 1. `follower.rs` reads the change log, and enqueues the jobs. `matching.rs` finds the hooks of an event.
//! 2. Each node has a worker for each program and web hook. It delivers the jobs through `program.rs` or `web.rs`.
//!
//! The events that a program prints are its *answers*. `chains.rs` keeps hooks from answering each other forever.
//!
//! The *change log* has the stored events in commit order. A *room* is what NIP-29 calls a group. A *guard*
//! (`Visibility`) is the test that hides a room's events from a reader. An event's *audience* is the room under
//! which the store files it: the room in its `h` tag, or else the room of the event that it replies to. A *node* is
//! one process of the relay, and a *service* is one of its background tasks.

mod chains;
mod filters;
mod follower;
mod matching;
mod panel;
mod program;
mod restored;
mod state;
mod web;

use std::{collections::HashSet, sync::Arc, time::Duration};

use esker_coord_runtime::{Attempt, CancellationToken, JobError, Name, Queue, QueueOptions, WorkOptions};
use esker_events_api::{Guard as _, audience};
use esker_external::Connector;
use esker_nostr::{Canonical, Event, Filter, Keys, nip19};
use tokio::sync::OnceCell;

use self::web::Endpoint;
pub(crate) use self::{panel::HookPanel, state::HookState};
use crate::{
    error::Error,
    handlers::Handlers,
    identity::Signer,
    node::{Node, Visibility},
    services::{Service, ServiceError},
};

/// The seconds after which a delivery that a stopped node had begun is tried again.
const CLAIM_SECS: i64 = 15;

/// The longest wait between two checks for a hook's first job. The queue signals a new job, but that signal may be
/// lost.
const FIRST_JOB_PAUSE: Duration = Duration::from_mins(1);

/// Turns each stored event that matches a filter into a job. Add it with [`Builder::hook`](crate::Builder::hook). The
/// event store and the job store must share one open database, so that one transaction can write to both.
///
/// A new hook begins with the events that arrive after its first start, and continues under its name after a restart. It gets
/// private kinds, and the events of private rooms, only if its filter names them, or if its key is a member of the room.
#[derive(Clone)]
#[must_use]
pub struct Hook {
    name: String,
    filter: Filter,
    target: HookTarget,
    /// The keys that sign a program's answers. They are set by `signing`, or loaded from the store at the start.
    keys: OnceCell<Keys>,
    concurrency: usize,
    timeout: Duration,
    attempts: u32,
    max_chain: u32,
    /// Opens the connections of a web hook.
    connector: Connector,
}

type Hooks = Arc<[Arc<Hook>]>;

/// Where a hook's events go.
#[derive(Clone)]
enum HookTarget {
    /// A shell command.
    Program(String),
    /// The error says what is wrong with the URL or the secret. [`Hook::check`] reports it.
    Web(Result<Endpoint, String>),
    /// The name of a queue that the application's own workers serve.
    Queue(String),
}

impl Hook {
    fn new(name: impl Into<String>, filter: Filter, target: HookTarget) -> Self {
        let timeout = Duration::from_secs(30);
        Self {
            name: name.into(),
            filter,
            target,
            keys: OnceCell::new(),
            concurrency: 1,
            timeout,
            attempts: 10,
            max_chain: 10,
            connector: Connector::default(),
        }
    }

    /// Runs a command with `sh -c` for each event, which is a line on its standard input. It may print events, one on each line:
    /// signed, or as templates for the hook's key. They commit with the end of the job, so each event is answered exactly once.
    pub fn program(name: impl Into<String>, filter: Filter, command: impl Into<String>) -> Self {
        Self::new(name, filter, HookTarget::Program(command.into()))
    }

    /// Posts each event to a URL, at least once. Requests are signed with a secret `whsec_…`, as Standard Webhooks describes.
    pub fn web(name: impl Into<String>, filter: Filter, url: &str, secret: &str) -> Self {
        Self::new(name, filter, HookTarget::Web(Endpoint::new(url, secret)))
    }

    /// Enqueues each event exactly once, for the app's own workers. The payload is the event's JSON.
    pub fn queue(name: impl Into<String>, filter: Filter, queue: impl Into<String>) -> Self {
        Self::new(name, filter, HookTarget::Queue(queue.into()))
    }

    /// Signs a program's templates with these keys. By default, the store keeps a key for each name.
    pub fn signing(self, keys: Keys) -> Self {
        Self {
            keys: keys.into(),
            ..self
        }
    }

    /// Sets the deliveries that each node makes at the same time. Default 1.
    pub fn concurrency(self, concurrency: usize) -> Self {
        Self { concurrency, ..self }
    }

    /// Sets the time after which a delivery counts as failed. Default 30 s.
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Sets the attempts after which a job is dead. The pause begins at 5 s and doubles. Default 10.
    pub fn attempts(self, attempts: u32) -> Self {
        Self { attempts, ..self }
    }

    /// Sets the number of answers in a row after which a program is no longer run, in case hooks answer each other. Default 10.
    pub fn max_chain(self, max_chain: u32) -> Self {
        Self { max_chain, ..self }
    }

    /// Checks everything that can be known before a relay starts.
    pub fn check(&self) -> Result<(), Error> {
        let is_word = |letter: char| letter.is_ascii_alphanumeric() || "-_.".contains(letter);
        let reason = match &self.target {
            _ if !(1..=64).contains(&self.name.len()) || !self.name.chars().all(is_word) => {
                "its name must have 1 to 64 letters, digits or `-_.`".into()
            }
            _ if !(1..=1024).contains(&self.concurrency) || self.attempts == 0 => {
                "it needs at least one attempt, and a concurrency of 1 to 1024".into()
            }
            _ if self.max_chain == 0 => "its `max_chain` must be at least 1".into(),
            _ if self.filter.matches_nothing() => "its filter matches no event".into(),
            _ if self
                .filter
                .kinds
                .as_ref()
                .is_some_and(|kinds| kinds.iter().copied().all(esker_nostr::kind::is_ephemeral)) =>
            {
                "its filter names only ephemeral kinds, which are never stored".into()
            }
            HookTarget::Web(Err(reason)) => reason.clone(),
            _ => match Name::new(&self.queue_name()) {
                Ok(_) => return Ok(()),
                Err(error) => error.to_string(),
            },
        };
        Err(Error::Hook {
            name: self.name.clone(),
            reason,
        })
    }

    fn is_program(&self) -> bool {
        matches!(self.target, HookTarget::Program(_))
    }

    /// Returns the guard that decides which events of rooms the hook gets. The hook reads as its own key, if it has
    /// one, and may also read the rooms that `filter` names. `for_new_events` leaves bans out of the guard.
    fn visibility(&self, node: &Arc<Node>, filter: &Filter) -> Visibility {
        node.visibility(self.keys.get().map(Keys::public).into_iter().collect())
            .for_new_events()
            .with_rooms_of(filter)
    }

    fn service_name(&self) -> String {
        format!("hook {}", self.name)
    }

    /// The name of the queue that gets its jobs.
    pub fn queue_name(&self) -> String {
        match &self.target {
            HookTarget::Queue(queue) => queue.clone(),
            HookTarget::Program(_) | HookTarget::Web(_) => format!("hook.{}", self.name),
        }
    }

    /// Opens the queue of its jobs.
    fn jobs(&self, node: &Node) -> esker_coord_runtime::Result<Queue> {
        let mut options = QueueOptions {
            max_attempts: self.attempts.into(),
            ..QueueOptions::default()
        };
        if !matches!(self.target, HookTarget::Queue(_)) {
            options.visibility_timeout_s = CLAIM_SECS;
        }
        node.coordination.queue(&self.queue_name(), options)
    }

    /// Loads the key of a program, or creates it.
    async fn load_keys(&self, node: &Node) -> esker_coord_runtime::Result<()> {
        if self.is_program() {
            let name = format!("hook.{}.key", self.name);
            let load = async || {
                Signer::load(&node.coordination, &name, node.clock.clone())
                    .await
                    .map(|signer| signer.keys().clone())
            };
            self.keys.get_or_try_init(load).await?;
        }
        Ok(())
    }

    fn describe(&self) -> String {
        match self.keys.get() {
            Some(keys) => format!(
                "delivers the jobs of the queue {}, and answers as {}",
                self.queue_name(),
                nip19::npub(keys.public())
            ),
            None => format!("delivers the jobs of the queue {}", self.queue_name()),
        }
    }
}

/// Leaves out the secrets.
impl std::fmt::Debug for Hook {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Hook")
            .field("name", &self.name)
            .finish_non_exhaustive()
    }
}

/// Returns one service that enqueues the jobs of all hooks, and one for each program and web hook that delivers them.
pub(crate) fn services(
    handlers: &Arc<Handlers>,
    hooks: Vec<Hook>,
    connector: &Connector,
) -> Result<Vec<Service>, Error> {
    let mut names = HashSet::new();
    for hook in &hooks {
        hook.check()?;
        if !names.insert(&hook.name) {
            return Err(Error::Hook {
                name: hook.name.clone(),
                reason: "another hook has the same name".into(),
            });
        }
    }

    let connected = |hook| Hook {
        connector: connector.clone(),
        ..hook
    };
    let hooks: Hooks = hooks.into_iter().map(connected).map(Arc::new).collect();

    let worker = |hook: &Arc<Hook>| {
        let own = Arc::clone(hook);
        let described = Arc::clone(hook);
        let handlers = Arc::clone(handlers);
        let all = Arc::clone(&hooks);
        let service = Service::on_every_node(hook.service_name(), move |_| {
            work(Arc::clone(&own), Arc::clone(&all), Arc::clone(&handlers))
        });
        service.status(move || described.describe())
    };

    let workers = hooks
        .iter()
        .filter(|hook| !matches!(hook.target, HookTarget::Queue(_)))
        .map(worker);
    let follower = (!hooks.is_empty()).then(|| follower::service(Arc::clone(&hooks)));
    Ok(follower.into_iter().chain(workers).collect())
}

/// Delivers a hook's jobs, without end. `all` has all hooks of the relay.
async fn work(hook: Arc<Hook>, all: Hooks, handlers: Arc<Handlers>) -> Result<(), ServiceError> {
    tracing::info!("the hook `{}` {}", hook.name, hook.describe());
    let queue = hook.jobs(&handlers.node)?;

    // A worker polls every few seconds, which adds up over many hooks that never have a job. So it starts with the first job.
    let mut wakes = queue.listen().await?;
    while queue.next_ready_at().await?.is_none() {
        wakes.recv_timeout(FIRST_JOB_PAUSE).await?;
    }
    drop(wakes);

    let options = WorkOptions {
        concurrency: hook.concurrency,
        ..WorkOptions::default()
    };
    let deliver = async move |job: &Attempt| deliver(&hook, &all, &handlers, job).await;
    queue.work(options, deliver, CancellationToken::new()).await?;
    Ok(())
}

/// Returns `false` if a moderator has deleted the event, or the hook may no longer read its room.
async fn may_see(hook: &Hook, node: &Arc<Node>, event: &Event) -> Result<bool, ServiceError> {
    let visibility = hook.visibility(node, &hook.filter);

    // A job's payload lacks the audience that a reply in a room was stored with, and the guard needs it. So find the
    // room of the reply's parent (`Answered`), and rebuild the stored form. `None` and `false` are for a reply that
    // was stored before it got its audience or its parent. `guards_events` is true if any event may be hidden.
    let mut stored = event.json().clone();
    if let Some(audiences) = node.store.audiences()
        && node.guards_events()
        && audience::is_reply(event)
        && let [room, ..] = &audience::Answered::by(audiences, event).await?.rooms[..]
    {
        stored = event.with_audience(room, None, false).stored().clone();
    }

    if visibility.sees(Canonical::new(&stored)) {
        return Ok(true);
    }

    // The guard also hides events while this node's view of the rooms lags behind the store. Catch up and check again.
    // `_turn` is a transaction that blocks all other writers, so the view cannot fall behind meanwhile.
    let _turn = node.begin_short().await?;
    visibility
        .catch_up(node.store.log().end().await?.offset())
        .await?;
    Ok(visibility.sees(Canonical::new(&stored)))
}

/// Delivers one job, unless its event was hidden after the job was enqueued.
async fn deliver(hook: &Hook, all: &[Arc<Hook>], handlers: &Handlers, job: &Attempt) -> Result<(), JobError> {
    let node = &handlers.node;
    if let Ok(event) = Event::parse(job.payload.as_bytes()) {
        if node.settings().hides(&event).is_some() {
            return Err(JobError::fail(
                "the event or its author was banned before the delivery",
            ));
        }
        if !may_see(hook, node, &event).await? {
            return Err(JobError::fail(
                "before the delivery, a moderator deleted the event, or its room was closed to the hook",
            ));
        }
    }

    match &hook.target {
        HookTarget::Program(command) => program::deliver(hook, all, command, handlers, job).await,
        HookTarget::Web(Ok(endpoint)) => endpoint.deliver(hook, node, job).await,
        HookTarget::Web(Err(_)) | HookTarget::Queue(_) => unreachable!("such a hook has no worker"),
    }
}
