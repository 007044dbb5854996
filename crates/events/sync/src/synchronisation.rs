//! A synchronisation between the local store and one remote relay: its options, its state and its entry points. Other
//! modules add the methods that do the work. `take_steps`, in `step_loop`, calls them in a loop.
//!
//! A *single run* (`run`) ends once it has caught up, and a *mirror* (`follow`) runs forever. A *client's mirror* is
//! one that an app controls through a `ClientMirror`, and whose settings can change while it runs.
//!
//! The *catch-up* transfers the events that are already stored on one side. It works through *tasks*, each a filter
//! whose events are compared with the relay's. A *pass* is a catch-up over all matching events, which a mirror repeats
//! from time to time. A mirror finds new events to upload in the store's *change log*, the list of its commits. The
//! *sync position* is saved in the store, and has the unfinished tasks and the position in that log.

use std::{collections::HashMap, convert::Infallible, fmt, io, sync::Arc};

use esker_events_api::{BoxFuture, Clock, EventStore};
use esker_nostr::{EventId, Filter, Keys, SortedList};
use tokio::{sync::watch, time::sleep};
use tracing::Instrument as _;

use crate::{
    Connection, Direction, Error, Figures, Gate, Progress, Screen, Seen, Status,
    catch_up::CatchUp,
    client::Client,
    following::Following,
    holding::ReplyHoldState,
    outbox::{Outbox, RATE_LIMIT_BACKOFF},
    peer::{Peer, Session},
    receiver::Receiver,
    sender::Refused,
    source::document::DocumentFetcher,
    step_loop::LoopTiming,
    subscription::Subscription,
};

type ProgressCallback<'a> = Box<dyn FnMut(Progress<'_>) -> io::Result<()> + Send + Sync + 'a>;

/// A synchronisation with one relay, which you configure and drive yourself. Use it for options such as a proxy,
/// a dry run or a check of each event. An app usually needs only a [`ClientMirror`](crate::ClientMirror).
///
/// [`run`](Self::run) transfers the events that only one side has. [`follow`](Self::follow) also transfers each
/// new event.
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub struct Synchronisation<'a> {
    pub(crate) store: Arc<dyn EventStore>,
    /// Whether events are downloaded, uploaded, or both.
    pub(crate) direction: Direction,
    pub(crate) filters: Vec<Filter>,
    /// True in a dry run.
    pub(crate) only_compares: bool,
    /// True if the sync position is loaded and saved.
    pub(crate) resumes: bool,
    /// The kinds that are not transferred, unless a filter names kinds.
    pub(crate) without: SortedList<u16>,
    /// The checks for downloaded events and for uploaded events, in this order.
    pub(crate) screens: Option<(Screen, Screen)>,
    /// Set if this synchronisation *holds* replies: it hides or leaves out a downloaded reply that may belong to a
    /// private room (NIP-29 group), so that the reply does not become public.
    pub(crate) holding: Option<ReplyHoldState>,
    /// Fetches the relay's information document (NIP-11), which tells whether the relay hosts rooms.
    pub(crate) fetch_document: Option<DocumentFetcher>,
    /// Returns the `created_at` below which events are not transferred.
    pub(crate) horizon: Arc<dyn Fn() -> Option<i64> + Send + Sync>,
    /// The ids of recent ephemeral events. The store does not keep them, and so cannot recognise a repeat.
    pub(crate) ephemeral: Arc<Seen>,
    pub(crate) clock: Clock,
    pub(crate) on_progress: ProgressCallback<'a>,
    /// The channel that gets each new status.
    pub(crate) watchers: Option<watch::Sender<Status>>,

    /// The other relay, and the connection to it.
    pub(crate) peer: Peer,
    pub(crate) timing: LoopTiming,
    pub(crate) catch_up: CatchUp,
    /// A mirror's subscription to the relay's new events.
    pub(crate) subscription: Subscription,
    /// The events that wait to be uploaded.
    pub(crate) outbox: Outbox,
    /// The downloaded events that are being verified and stored.
    pub(crate) receiver: Receiver,
    /// A mirror's reader of the store's change log, and its schedule of passes. `None` in a single run.
    pub(crate) following: Option<Following>,
    /// Set in a client's mirror.
    pub(crate) client: Option<Box<Client>>,
    pub(crate) status: Status,
    /// The events that the relay has refused, so that they are not sent and counted again.
    pub(crate) refused: HashMap<EventId, Refused>,
    /// The last reason for which the catch-up had to wait.
    pub(crate) last_refusal: Option<String>,
    /// The serialised sync position, as it was last loaded or saved.
    pub(crate) saved: Option<Vec<u8>>,
    /// The time of the last contact with the relay, in unix seconds. Every event that reached the relay before then is
    /// either stored or covered by a task.
    pub(crate) contact: Option<i64>,
    /// The earliest time for a mirror's next whole pass, in unix seconds.
    pub(crate) next_pass: i64,
    /// Set once the sync position is loaded. An earlier save would overwrite the unfinished work.
    pub(crate) has_begun: bool,
    /// True once any connection has succeeded.
    pub(crate) has_connected: bool,
    /// True from the first task of a catch-up until its last event is stored.
    pub(crate) is_catching_up: bool,
    /// True if the current catch-up covers all time, and not only recent events.
    pub(crate) is_whole_pass: bool,
}

/// Leaves out the keys, and the parts of the URL that may hold a secret.
impl fmt::Debug for Synchronisation<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Synchronisation")
            .field("relay", &crate::redact::url(&self.peer.url))
            .field("direction", &self.direction)
            .field("status", &self.status)
            .finish_non_exhaustive()
    }
}

impl<'a> Synchronisation<'a> {
    /// Begins a synchronisation with the relay of a connection.
    pub fn new(connection: Connection, store: Arc<dyn EventStore>, direction: Direction) -> Self {
        let mut new = Self::with(connection.url(), store, direction);
        new.peer.session = Some(Session::new(connection));
        new.has_connected = true;
        new
    }

    /// Prepares a synchronisation with the relay at a URL, without connecting yet.
    pub fn with(url: &str, store: Arc<dyn EventStore>, direction: Direction) -> Self {
        Self {
            store,
            direction,
            filters: Vec::new(),
            only_compares: false,
            resumes: false,
            without: SortedList::default(),
            screens: None,
            holding: None,
            fetch_document: None,
            horizon: Arc::new(|| None),
            ephemeral: Arc::default(),
            clock: Clock::system(),
            on_progress: Box::new(|_| Ok(())),
            watchers: None,

            peer: Peer::new(url),
            timing: LoopTiming::new(),
            catch_up: CatchUp::new(),
            subscription: Subscription::new(Vec::new()),
            outbox: Outbox::new(),
            receiver: Receiver::default(),
            following: None,
            client: None,
            status: Status::default(),
            refused: HashMap::new(),
            last_refusal: None,
            saved: None,
            contact: None,
            next_pass: 0,
            has_begun: false,
            has_connected: false,
            is_catching_up: false,
            is_whole_pass: false,
        }
    }

    /// Makes this a dry run, which only reports each event that would be transferred. That takes up to 30
    /// bytes of memory for each.
    #[must_use]
    pub fn only_compare(mut self) -> Self {
        self.only_compares = true;
        self
    }

    /// Leaves out events of these kinds, unless a filter names kinds. Most relays do not list encrypted
    /// messages, so every run would upload them again.
    #[must_use]
    pub fn without(mut self, kinds: SortedList<u16>) -> Self {
        self.without = kinds;
        self
    }

    /// Authenticates with these keys when the relay sends a challenge (NIP-42).
    #[must_use]
    pub fn authenticating(mut self, keys: Keys) -> Self {
        self.peer.keys = Some(keys);
        self
    }

    /// Saves the progress through a relay without NIP-77 in the store, so that the next run continues there.
    /// A mirror always saves its progress.
    #[must_use]
    pub fn resumable(mut self) -> Self {
        self.resumes = true;
        self
    }

    /// Filters the transferred events. An event from the relay is stored only if `down` returns `true`, and an event is
    /// sent to the relay only if `up` does.
    #[must_use]
    pub fn through(self, down: Gate, up: Gate) -> Self {
        let screen = |gate: Gate| -> Screen {
            Arc::new(move |event| {
                let is_open = gate(event);
                Box::pin(async {
                    is_open
                        .await
                        .then_some(())
                        .ok_or_else(|| "blocked: by a gate".to_owned())
                })
            })
        };
        self.screening(screen(down), screen(up))
    }

    /// Like [`through`](Self::through), with a reason for each event that is not stored or not sent.
    #[must_use]
    pub fn screening(mut self, down: Screen, up: Screen) -> Self {
        self.screens = Some((down, up));
        self
    }

    /// Leaves out the events that are older than the time that a function returns, in unix seconds.
    #[must_use]
    pub fn not_before(mut self, horizon: impl Fn() -> Option<i64> + Send + Sync + 'static) -> Self {
        self.horizon = Arc::new(horizon);
        self
    }

    /// Shares the set of recently seen ephemeral events with the store's other mirrors, so that each is accepted once.
    #[must_use]
    pub fn sharing(mut self, ephemeral: Arc<Seen>) -> Self {
        self.ephemeral = ephemeral;
        self
    }

    /// Takes dates from this clock. Pauses follow the runtime's timers.
    #[must_use]
    pub fn with_clock(mut self, clock: Clock) -> Self {
        self.clock = clock;
        self
    }

    /// Makes connections with a function, for example through a proxy ([`Connection::open_on`]).
    #[must_use]
    pub fn connecting_with(
        mut self,
        connect: impl Fn() -> BoxFuture<'static, Result<Connection, Error>> + Send + Sync + 'static,
    ) -> Self {
        self.peer.connect = Arc::new(connect);
        self.peer.dials_url = false;
        self
    }

    /// Sets a progress callback. An error from it ends the synchronisation.
    #[must_use]
    pub fn telling(mut self, tell: impl FnMut(Progress<'_>) -> io::Result<()> + Send + 'a) -> Self {
        // The mutex is never locked. It only makes the callback `Sync`, so that `&self` can be held across an
        // await.
        let mut tell = std::sync::Mutex::new(tell);
        self.on_progress = Box::new(move |progress| {
            tell.get_mut().unwrap_or_else(std::sync::PoisonError::into_inner)(progress)
        });
        self
    }

    /// Sends each new status to a channel.
    #[must_use]
    pub fn reporting_to(mut self, watchers: watch::Sender<Status>) -> Self {
        self.watchers = Some(watchers);
        self
    }

    /// Transfers the events of each filter that only one side has. Call [`finish`](Self::finish) afterwards,
    /// and then check the [`status`](Self::status): a relay may have refused some events, or may hide some.
    pub async fn run(&mut self, filters: Vec<Filter>) -> Result<(), Error> {
        self.filters = filters;
        self.load_sync_position().await?;
        self.status.has_resumed = !self.catch_up.is_done();
        // Without saved tasks, a new pass covers everything. A resumed run keeps its tasks, and `plan_missed_events`
        // adds the events since the last contact.
        if self.catch_up.is_done() {
            self.contact = None;
            self.begin_pass(self.direction);
        }
        self.plan_missed_events();

        self.has_begun = true;
        self.take_steps().await?;
        if let Some(session) = self.peer.session.take() {
            session.close().await;
        }

        // Tasks are left only if the loop gave up. `doubts` lists the reasons why events may be missing.
        if !self.catch_up.is_done() {
            let reason = self
                .last_refusal
                .as_ref()
                .or(self.status.waiting_reason.as_ref())
                .map_or("", String::as_str);
            self.status.doubts.push(format!(
                "the relay allowed no progress for minutes, so the rest is left for the next run ({reason})"
            ));
        }

        // The run fails if the relay has refused a request and served none. `served_any` is `Ok` once a request was
        // served, and until then has the last refusal, if any.
        match self.catch_up.served_any.clone() {
            Err(Some(reason)) => Err(Error::Refused(reason)),
            _ => Ok(()),
        }
    }

    /// Waits until all received events are stored. Call it after [`run`](Self::run), even if that failed or
    /// was dropped.
    pub async fn finish(&mut self) -> Result<(), Error> {
        self.store_arrived().await?;
        self.save_sync_position().await
    }

    /// Mirrors the events of some filters forever. After any failure, it reconnects and resumes.
    pub async fn follow(&mut self, filters: Vec<Filter>) -> Infallible {
        self.subscription = Subscription::new(if self.direction.downloads() {
            filters.clone()
        } else {
            Vec::new()
        });
        self.filters = filters;
        self.resumes = true;
        // The last argument makes the mirror begin with a pass. A client plans its own passes.
        self.following = Some(Following::new(
            &self.store,
            Arc::clone(&self.ephemeral),
            self.client.is_none(),
        ));
        self.watchers.get_or_insert_default();

        let span = tracing::warn_span!("mirror", relay = crate::redact::url(&self.peer.url));
        let mut backoff = RATE_LIMIT_BACKOFF;
        loop {
            // The step loop handles lost connections itself. An error here is from the store or the callback.
            let Err(error) = Box::pin(self.follow_until_failure())
                .instrument(span.clone())
                .await
            else {
                continue;
            };

            // Forget the batches in flight. The next round resumes from the saved sync position.
            self.receiver = Receiver::default();
            // Discard an app's request to reconnect. The connection is replaced anyway, and a pending request would
            // keep the error out of the status.
            self.peer.reconnect_requests.take();
            // `lose_connection` fails only if the progress callback does, and a mirror goes on regardless.
            let _ = span.in_scope(|| self.lose_connection(error.to_string()));
            self.publish_status();
            sleep(backoff.pause()).await;
        }
    }

    /// Resumes from the saved sync position, and takes steps until the store or the progress callback fails. A
    /// mirror without a saved position reads the change log from its end, and leaves older events to the pass.
    async fn follow_until_failure(&mut self) -> Result<(), Error> {
        // `saved` is the position in the change log at which the search for uploads continues.
        let saved = self.load_sync_position().await?;
        let end = self.store.log().end().await?;
        if self.client.is_some() {
            self.apply_settings(saved).await?;
        } else if let Some(following) = self.following.as_mut().filter(|_| self.direction.uploads()) {
            following.follow_log(&self.store, saved.unwrap_or(end), &self.filters);
        }

        self.has_begun = true;
        self.take_steps().await
    }

    /// The numbers of events that were transferred or refused so far.
    pub fn figures(&self) -> &Figures {
        &self.status.figures
    }

    /// What was delivered, what waits, and what was left out.
    pub fn status(&self) -> &Status {
        &self.status
    }
}
