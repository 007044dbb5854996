//! Hooks: each stored event that matches a filter becomes a job for a program, a web hook or a queue of the app (RELAY-52).
//!
//! This file has the definition of a [`Hook`], and the services that it needs:
//!
//! 1. `follower.rs` reads the change log, and enqueues the jobs. `matching.rs` finds the hooks of an event.
//! 2. Each node has a worker for each program and web hook (`worker.rs`). It delivers the jobs through `program.rs` or
//!    `web.rs`.
//!
//! Both ask `privacy.rs` which events of rooms a hook may get. The events that a program prints are its *replies*, and
//! `chains.rs` keeps hooks from replying to each other forever.

mod chains;
mod filters;
mod follower;
mod matching;
mod panel;
mod privacy;
mod program;
mod restored;
mod state;
mod web;
mod worker;

use std::{collections::HashSet, sync::Arc, time::Duration};

use esker_coord_runtime::{Name, Queue, QueueOptions};

use esker_external::Connector;
use esker_nostr::{Filter, Keys, nip19};
use tokio::sync::OnceCell;

use self::web::Endpoint;
pub(crate) use self::{panel::HookPanel, state::HookState};
use crate::{error::Error, handlers::Handlers, identity::Signer, node::Node, services::Service};

/// The seconds after which a delivery that a stopped node had begun is tried again.
const CLAIM_SECS: i64 = 15;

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
    /// The keys that sign a program's replies. They are set by `signing`, or loaded from the store at the start.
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
    /// signed, or as templates for the hook's key. They commit with the end of the job, so each event gets its replies
    /// exactly once.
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

    /// Sets the number of replies in a row after which a program is no longer run, in case hooks reply to each other.
    /// Default 10.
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

    fn open_queue(&self, node: &Node) -> esker_coord_runtime::Result<Queue> {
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

    let worker_service = |hook: &Arc<Hook>| {
        let own = Arc::clone(hook);
        let described = Arc::clone(hook);
        let handlers = Arc::clone(handlers);
        let all_hooks = Arc::clone(&hooks);
        let service = Service::on_every_node(hook.service_name(), move |_| {
            worker::work(Arc::clone(&own), Arc::clone(&all_hooks), Arc::clone(&handlers))
        });
        service.status(move || described.describe())
    };

    let workers = hooks
        .iter()
        .filter(|hook| !matches!(hook.target, HookTarget::Queue(_)))
        .map(worker_service);
    let follower = (!hooks.is_empty()).then(|| follower::service(Arc::clone(&hooks)));
    Ok(follower.into_iter().chain(workers).collect())
}
