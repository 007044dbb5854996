//! The public face of a synchronisation: how it is configured, started and inspected.

use std::{
    convert::Infallible,
    fmt, io,
    sync::{Arc, Mutex},
};

use esker_events_api::{BoxFuture, Clock, EventStore};
use esker_nostr::{Filter, Keys, SortedList};
use tokio::{sync::watch, time::sleep};
use tracing::Instrument as _;

use crate::{
    Connection, Direction, Error, Figures, Gate, Progress, Screen, Seen, Status,
    catch_up::RelayAccess,
    following::Following,
    holding::HoldRule,
    mirror::Mirror,
    mode::Mode,
    options::Options,
    outbox::RATE_LIMIT_BACKOFF,
    peer::{Peer, Session},
    receiver::Receiver,
    reporter::Reporter,
    source::document::DocumentFetcher,
    state::State,
    subscription::Subscription,
};

/// A synchronisation with one relay, which you configure and drive yourself. Use it for options such as a proxy,
/// a dry run or a check of each event. An app usually needs only a [`ClientMirror`](crate::ClientMirror).
///
/// [`run`](Self::run) transfers the events that only one side has. [`follow`](Self::follow) also transfers each
/// new event.
pub struct Synchronisation<'a> {
    pub(crate) store: Arc<dyn EventStore>,
    pub(crate) options: Options,
    pub(crate) mode: Mode,
    pub(crate) state: State,
    pub(crate) reporter: Reporter<'a>,
}

/// Leaves out the keys, and the parts of the URL that may hold a secret.
impl fmt::Debug for Synchronisation<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Synchronisation")
            .field("relay", &crate::redact::url(&self.state.peer.url))
            .field("direction", &self.options.direction)
            .field("status", &self.state.status)
            .finish_non_exhaustive()
    }
}

impl<'a> Synchronisation<'a> {
    /// Begins a synchronisation with the relay of a connection.
    pub fn new(connection: Connection, store: Arc<dyn EventStore>, direction: Direction) -> Self {
        let mut new = Self::with(connection.url(), store, direction);
        new.state.peer.session = Some(Session::new(connection));
        new.state.peer.has_connected = true;
        new
    }

    /// Prepares a synchronisation with the relay at a URL, without connecting yet.
    pub fn with(url: &str, store: Arc<dyn EventStore>, direction: Direction) -> Self {
        Self {
            store,
            options: Options::new(direction),
            mode: Mode::OneShot,
            state: State::new(Peer::new(url)),
            reporter: Reporter::default(),
        }
    }

    /// Makes this a dry run, which only reports each event that would be transferred. That takes up to 30
    /// bytes of memory for each.
    #[must_use]
    pub fn only_compare(mut self) -> Self {
        self.options.is_dry_run = true;
        self
    }

    /// Leaves out events of these kinds, unless a filter names kinds. Most relays do not list encrypted
    /// messages, so every pass would upload them again.
    #[must_use]
    pub fn without(mut self, kinds: SortedList<u16>) -> Self {
        self.options.without = kinds;
        self
    }

    /// Authenticates with these keys when the relay sends a challenge (NIP-42).
    #[must_use]
    pub fn authenticating(mut self, keys: Keys) -> Self {
        self.state.peer.keys = Some(keys);
        self
    }

    /// Like [`authenticating`](Self::authenticating), with a user's keys. A filter without kinds then also downloads that
    /// user's events of the kinds that are [left out](Self::without).
    #[must_use]
    pub fn authenticating_user(mut self, keys: Keys) -> Self {
        self.options.has_users_key = true;
        self.authenticating(keys)
    }

    /// Also downloads the deletion requests and requests to vanish that remove stored events, whatever the filters.
    #[must_use]
    pub fn fetching_withdrawals(mut self) -> Self {
        self.options.fetches_withdrawals = true;
        self
    }

    /// Fetches only the withdrawals of the stored events that match the filters, wherever those events came from.
    #[doc(hidden)]
    #[must_use]
    pub fn only_withdrawals(mut self) -> Self {
        self.options.skips_events = true;
        self.fetching_withdrawals()
    }

    /// Saves the progress through a relay without NIP-77 in the store, so that the next sync continues there.
    /// A mirror always saves its progress.
    #[must_use]
    pub fn resumable(mut self) -> Self {
        self.options.is_resumable = true;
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
        self.options.download_screen = Some(down);
        self.options.upload_screen = Some(up);
        self
    }

    /// Has the store hold the replies that a rule selects, until their parents arrive.
    #[doc(hidden)]
    #[must_use]
    pub fn holding_replies(mut self, rule: HoldRule) -> Self {
        self.options.hold_rule = Some(rule);
        self
    }

    /// Reads the other relay's information document (NIP-11) with this function, to learn whether that relay has rooms.
    /// Without a function, it is assumed to have them (RELAY-196).
    #[doc(hidden)]
    #[must_use]
    pub fn fetching_document_with(mut self, fetch: DocumentFetcher) -> Self {
        self.options.fetch_document = Some(fetch);
        self
    }

    /// Leaves out the events that are older than the time that a function returns, in unix seconds.
    #[must_use]
    pub fn not_before(mut self, horizon: impl Fn() -> Option<i64> + Send + Sync + 'static) -> Self {
        self.options.horizon = Arc::new(horizon);
        self
    }

    /// Shares the set of recently seen ephemeral events with the store's other mirrors, so that each is accepted once.
    #[must_use]
    pub fn sharing(mut self, ephemeral: Arc<Seen>) -> Self {
        self.options.ephemeral = ephemeral;
        self
    }

    /// Takes dates from this clock. Pauses follow the runtime's timers.
    #[must_use]
    pub fn with_clock(mut self, clock: Clock) -> Self {
        self.options.clock = clock;
        self
    }

    /// Makes connections with a function, for example through a proxy ([`Connection::open_on`]).
    #[must_use]
    pub fn connecting_with(
        mut self,
        connect: impl Fn() -> BoxFuture<'static, Result<Connection, Error>> + Send + Sync + 'static,
    ) -> Self {
        self.state.peer.connect = Arc::new(connect);
        self.state.peer.dials_url = false;
        self
    }

    /// Sets a progress callback. An error from it ends the synchronisation.
    #[must_use]
    pub fn telling(mut self, tell: impl FnMut(Progress<'_>) -> io::Result<()> + Send + 'a) -> Self {
        self.reporter.on_progress = Some(Mutex::new(Box::new(tell)));
        self
    }

    /// Sends each new status to a channel.
    #[must_use]
    pub fn reporting_to(mut self, watchers: watch::Sender<Status>) -> Self {
        self.reporter.watchers = Some(watchers);
        self
    }

    /// Transfers the events of each filter that only one side has. Call [`finish`](Self::finish) afterwards,
    /// and then check the [`status`](Self::status): a relay may have refused some events, or may hide some.
    pub async fn run(&mut self, filters: Vec<Filter>) -> Result<(), Error> {
        self.mode = Mode::OneShot;
        self.state.filters = filters;
        self.load_sync_position().await?;
        self.state.status.has_resumed = !self.state.catch_up.is_done();
        // Without saved tasks, a new pass covers everything. A resumed sync keeps its tasks, and `plan_missed_events`
        // adds the events since the last contact.
        if self.state.catch_up.is_done() {
            self.state.contact = None;
            self.state.begin_pass(&self.options, self.options.direction);
        }
        self.mode.plan_missed_events(&mut self.state, &self.options);

        self.state.saved.is_loaded = true;
        self.take_steps().await?;
        if let Some(session) = self.state.peer.session.take() {
            session.close().await;
        }

        // Tasks are left only if the loop gave up.
        if !self.state.catch_up.is_done() {
            let reason = self
                .state
                .last_refusal
                .as_ref()
                .or(self.state.status.waiting_reason.as_ref())
                .map_or("", String::as_str);
            self.state.status.doubts.push(format!(
                "the relay allowed no progress for minutes, so the rest is left for the next run ({reason})"
            ));
        }

        match &self.state.catch_up.pass.access {
            RelayAccess::Refused(reason) => Err(Error::Refused(reason.clone())),
            RelayAccess::Unknown | RelayAccess::Served => Ok(()),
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
        let withdrawals = filters
            .iter()
            .filter_map(|filter| self.options.withdrawals_for(filter));
        let withdrawals: Vec<_> = withdrawals.collect();
        // The last filter is opened first, so a relay that allows few subscriptions refuses that for withdrawals.
        self.state.subscription = Subscription::new(if self.options.direction.downloads() {
            [&withdrawals[..], &filters].concat()
        } else {
            Vec::new()
        });
        self.state.filters = filters;
        let mirror = Mirror::new(self.observe_store(), withdrawals);
        self.follow_forever(Mode::Mirror(Box::new(mirror))).await
    }

    pub(crate) fn observe_store(&self) -> Following {
        Following::new(&self.store, Arc::clone(&self.options.ephemeral))
    }

    pub(crate) async fn follow_forever(&mut self, mode: Mode) -> Infallible {
        self.mode = mode;
        self.reporter.watchers.get_or_insert_default();

        let span = tracing::warn_span!("mirror", relay = crate::redact::url(&self.state.peer.url));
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
            self.state.receiver = Receiver::default();
            // Discard an app's request to reconnect. The connection is replaced anyway, and a pending request would
            // keep the error out of the status.
            self.state.peer.reconnect_requests.take();
            // `lose_connection` fails only if the progress callback does, and a mirror goes on regardless.
            let _ = span.in_scope(|| self.lose_connection(error.to_string()));
            self.publish_status();
            sleep(backoff.pause()).await;
        }
    }

    /// Resumes from the saved sync position, and takes steps until the store or the progress callback fails. A
    /// mirror without a saved position reads the change log from its end, and leaves older events to the pass.
    async fn follow_until_failure(&mut self) -> Result<(), Error> {
        let log_position = self.load_sync_position().await?;
        let end = self.store.log().end().await?;
        match &mut self.mode {
            Mode::Client(client) => {
                client
                    .apply_settings(&*self.store, &mut self.state, log_position)
                    .await?;
            }
            Mode::Mirror(mirror) if self.options.direction.uploads() => {
                mirror
                    .following
                    .follow_log(log_position.unwrap_or(end), &self.state.filters);
            }
            Mode::Mirror(_) | Mode::OneShot => {}
        }

        self.state.saved.is_loaded = true;
        self.take_steps().await
    }

    /// The numbers of events that were transferred or refused so far.
    pub fn figures(&self) -> &Figures {
        &self.state.status.figures
    }

    /// What was delivered, what waits, and what was left out.
    pub fn status(&self) -> &Status {
        &self.state.status
    }
}
