//! The leader's service, which keeps a task running for each source, and its card in the console (RELAY-248, 250).

use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    mem::take,
    sync::{
        Arc,
        atomic::Ordering::{Relaxed, SeqCst},
    },
    time::Duration,
};

use esker_coord_runtime::{Controls, Inspection};
use esker_events_api::{Backoff, Change, Observing};
use esker_external::Connector;
use esker_nostr::{EventFields as _, PublicKey};
use maud::{Markup, html};
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, watch},
    task::{AbortHandle, JoinSet},
    time::sleep,
};
use tracing::Instrument as _;

use super::{
    plan::{MENTIONS, Plan, Source},
    report::{HistoryReport, RelayReport, causes},
    source::{Fetcher, SourceMirror},
};
use crate::{
    finding::{Finding, Level},
    http::{Panel, html::foreign},
    mirrors::MirrorTasks,
    node::Node,
    policy::Policies,
    services::{
        Service, ServiceError,
        network::observe_lists,
        status::{Health, Status},
    },
    settings::{DAY, Network, Settings},
};

const NAME: &str = "history";

/// The seconds after which a source is asked for newer follow lists, and after which a failed request is repeated.
const REFRESH_INTERVAL: i64 = 3600;
const RETRY_INTERVAL: i64 = 300;

/// The pauses between two requests for withdrawals. They grow, because each request covers all stored mentions.
const WITHDRAWAL_PAUSES: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_hours(1));

fn is_enabled(settings: &Settings) -> bool {
    settings.rules.personal.fetch_history || settings.rules.personal.trust_network
}

/// The running sources by their normalised URLs, and the rest of the plan's report.
#[derive(Default)]
struct Board {
    workers: BTreeMap<String, (Arc<Worker>, AbortHandle)>,
    report: HistoryReport,
}

impl Board {
    fn health(&self) -> (Health, String) {
        let mut report = self.report.clone();
        report
            .relays
            .splice(..0, self.workers.values().map(|(worker, _)| worker.report()));
        let health = if report.is_complete() {
            Health::Working
        } else if report.needs_operator() {
            Health::Failing
        } else {
            Health::Lagging
        };
        (health, report.to_string())
    }
}

/// Creates the service, and the panel that shows its report.
pub(crate) fn history_service(
    node: &Arc<Node>,
    policies: &Arc<Policies>,
    connector: &Connector,
) -> (Service, Box<dyn Panel>) {
    let board = Arc::new(Mutex::new(Board::default()));
    let shared = Arc::new((Arc::clone(policies), connector.clone(), Arc::clone(&board)));
    let service = Service::on_leader(NAME, move |node| {
        let shared = Arc::clone(&shared);
        async move {
            let (policies, connector, board) = &*shared;
            loop {
                *board.lock() = Board::default();
                node.wait_for(is_enabled).await;
                let fetcher = Arc::new(Fetcher::new(MirrorTasks::new(&node, policies, connector)));
                supervise(&fetcher, board).await?;
            }
        }
    });
    (
        service.health(move || board.lock().health()),
        Box::new(HistoryPanel(Arc::clone(node))),
    )
}

/// Starts and stops the workers as the plan changes, until the settings turn the service off.
async fn supervise(fetcher: &Arc<Fetcher>, board: &Mutex<Board>) -> Result<(), ServiceError> {
    let node = &fetcher.tasks.node;
    let changed = Arc::new(Notify::new());
    let new_mentions = watch::Sender::new(());
    let _observing = [
        observe_lists(node, &changed),
        observe_mentions(node, new_mentions.clone()),
    ];
    let mut swaps = node.swaps();
    let mut tasks = JoinSet::new();
    // The follows for which every source has been asked.
    let mut covered = BTreeSet::new();
    // Fetched lists go into force when a request has ended, because each change of a network begins a new pass.
    let request_ended = Arc::new(Notify::new());
    let mut has_request_ended = false;

    while is_enabled(&node.settings()) {
        let Plan { sources, report } = Plan::read(node).await?;
        let settings = node.snapshot();
        let follows = settings.follows();

        let is_covered = {
            let mut board = board.lock();
            for refused in report
                .relays
                .iter()
                .filter(|relay| !board.report.relays.contains(relay))
            {
                tracing::warn!(
                    url = refused.url,
                    reason = refused.detail,
                    "a relay of a relay list is not asked"
                );
            }
            board.report = report;
            board.workers.retain(|url, (worker, task)| {
                let stays = sources.get(url) == Some(&worker.source);
                if !stays {
                    task.abort();
                }
                stays
            });
            for (url, source) in sources {
                board.workers.entry(url).or_insert_with(|| {
                    let worker = Arc::new(Worker::new(fetcher, source));
                    let work = Arc::clone(&worker).run(Arc::clone(&request_ended), new_mentions.subscribe());
                    (worker, tasks.spawn(work.in_current_span()))
                });
            }

            let answers = board
                .workers
                .values()
                .map(|(worker, _)| worker.has_served(&follows));
            answers
                .collect::<Option<Vec<_>>>()
                .is_some_and(|answers| answers.contains(&true))
        };

        let is_learnt = |(owner, network): (&PublicKey, &Network)| {
            (is_covered && !network.is_known && !network.follows.is_empty()).then_some(*owner)
        };
        let learnt: Vec<_> = settings.networks.iter().filter_map(is_learnt).collect();
        if is_covered && covered != follows {
            node.forget_follow_lists(|author| !follows.contains(&author))
                .await?;
            covered = follows;
        }
        if take(&mut has_request_ended) && fetcher.has_new_lists.swap(false, SeqCst) || !learnt.is_empty() {
            node.publish_follow_lists(&learnt).await?;
        }
        drop(settings);

        tokio::select! {
            () = changed.notified() => {}
            () = request_ended.notified() => has_request_ended = true,
            _ = swaps.changed() => {}
            Some(ended) = tasks.join_next() => match ended {
                Err(error) if error.is_cancelled() => {}
                ended => ended??,
            },
        }
    }
    Ok(())
}

/// Signals each commit that stores a mention.
fn observe_mentions(node: &Arc<Node>, signal: watch::Sender<()>) -> Observing {
    let observer = Arc::clone(node);
    Observing::new(&node.store, move |changes| {
        let settings = observer.settings();
        let is_mention = |change: &Change| matches!(change, Change::Accepted(new) if MENTIONS.contains(&new.event.kind()) && !settings.is_member(&new.event.pubkey()));
        if settings.rules.personal.fetch_history && changes.iter().any(is_mention) {
            signal.send_replace(());
        }
    })
}

/// The result of asking a source for follow lists.
struct ListRequest {
    follows: BTreeSet<PublicKey>,
    /// `Ok` if the source has answered, with the reason why lists may be missing.
    result: Result<Option<String>, String>,
}

/// Keeps fetching from one source.
struct Worker {
    fetcher: Arc<Fetcher>,
    source: Source,
    mirror: SourceMirror,
    last_lists: Mutex<Option<ListRequest>>,
    withdrawal_problem: Mutex<Option<String>>,
}

impl Worker {
    fn new(fetcher: &Arc<Fetcher>, source: Source) -> Self {
        Self {
            fetcher: Arc::clone(fetcher),
            mirror: fetcher.mirror(&source, source.filters()),
            source,
            last_lists: Mutex::default(),
            withdrawal_problem: Mutex::default(),
        }
    }

    /// Whether the source has answered the request for the lists of these follows, or `None` until that request has ended.
    fn has_served(&self, follows: &BTreeSet<PublicKey>) -> Option<bool> {
        let last = self.last_lists.lock();
        last.as_ref()
            .filter(|last| last.follows == *follows)
            .map(|last| last.result.is_ok())
    }

    fn report(&self) -> RelayReport {
        let task = &self.mirror.task;
        let report = RelayReport::of(&self.source.name, &task.status.borrow(), None);
        let lists = self
            .last_lists
            .lock()
            .as_ref()
            .and_then(|last| last.result.clone().unwrap_or_else(Some));
        let awaits_pass = task.awaits_pass.load(Relaxed) && !self.source.readers.is_empty();
        self.mirror
            .complete(report, &self.fetcher.tasks.node, &self.source)
            .lacking(lists.as_deref())
            .lacking(self.withdrawal_problem.lock().as_deref())
            .awaiting(
                awaits_pass
                    .then_some("a later pass fetches the mentions of keys that are new in the network"),
            )
    }

    async fn run(
        self: Arc<Self>,
        request_ended: Arc<Notify>,
        new_mentions: watch::Receiver<()>,
    ) -> Result<(), ServiceError> {
        tokio::select! {
            failed = self.mirror_events() => failed,
            never = Box::pin(self.refresh_lists(&request_ended)) => match never {},
            never = Box::pin(self.fetch_withdrawals(new_mentions)) => match never {},
        }
    }

    /// Runs the mirror. While a network is being learnt, each change of it begins a new pass at once, without the pause
    /// that a mirror makes before it fetches declined events again.
    async fn mirror_events(&self) -> Result<(), ServiceError> {
        let node = &self.fetcher.tasks.node;
        let learning = |settings: &Settings| {
            let networks = self
                .source
                .readers
                .iter()
                .map(|owner| settings.networks.get(owner));
            let sizes = networks
                .map(|network| network.map(|network| (!network.is_known).then_some(network.trusted.len())));
            sizes.collect::<Vec<_>>()
        };
        loop {
            let before = learning(&node.snapshot());
            tokio::select! {
                failed = Box::pin(self.mirror.task.clone().run(Arc::clone(node))) => return failed,
                _ = node.wait_for(|settings| learning(settings) != before) => {}
            }
        }
    }

    /// Fetches the lists of new follows at once, and newer versions of the others from time to time.
    async fn refresh_lists(&self, request_ended: &Notify) -> Infallible {
        let node = &self.fetcher.tasks.node;
        // The source has delivered the lists of these authors, as they were at this time.
        let (mut fetched, mut fetched_at) = (BTreeSet::new(), 0);
        loop {
            let follows = node
                .wait_for(|settings| !settings.follows().is_empty())
                .await
                .follows();
            let now = node.clock.now();
            let (old, new) = follows.iter().partition(|author| fetched.contains(*author));
            let fetch = async {
                let gap = self.fetcher.follow_lists(&self.source, &new, None).await?;
                // A list may reach a relay some time after its date.
                let newer = self
                    .fetcher
                    .follow_lists(&self.source, &old, Some(fetched_at - DAY));
                Ok(newer.await?.or(gap))
            };
            let result = fetch.await;

            let pause = if result.is_ok() {
                REFRESH_INTERVAL
            } else {
                RETRY_INTERVAL
            };
            if result == Ok(None) {
                (fetched, fetched_at) = (follows.clone(), now);
            } else {
                fetched = old;
            }
            *self.last_lists.lock() = Some(ListRequest {
                follows: follows.clone(),
                result,
            });
            request_ended.notify_one();

            tokio::select! {
                () = node.clock.sleep_until(now.saturating_add(pause)) => {}
                _ = node.wait_for(|settings| settings.follows() != follows) => {}
            }
        }
    }

    /// Asks for the withdrawals of the stored mentions whenever there are new ones, and at least once in an interval.
    async fn fetch_withdrawals(&self, mut new_mentions: watch::Receiver<()>) -> Infallible {
        let node = &self.fetcher.tasks.node;
        let mut pauses = WITHDRAWAL_PAUSES;
        loop {
            node.wait_for(|settings| settings.rules.personal.fetch_history)
                .await;
            new_mentions.mark_unchanged();
            let problem = self.fetcher.withdrawals(&self.source).await;
            let interval = if problem.is_none() {
                REFRESH_INTERVAL
            } else {
                RETRY_INTERVAL
            };
            *self.withdrawal_problem.lock() = problem;

            let has_news = async {
                sleep(pauses.pause()).await;
                new_mentions.changed().await
            };
            tokio::select! {
                Ok(()) = has_news => {}
                () = node.clock.sleep_until(node.clock.now().saturating_add(interval)) => {}
            }
        }
    }
}

/// Shows the service's status, whose text is the report.
struct HistoryPanel(Arc<Node>);

impl HistoryPanel {
    fn take(&self, statuses: &mut Vec<Status>) -> Option<Status> {
        let index = statuses.iter().rposition(|status| status.name == NAME)?;
        let status = statuses.remove(index);
        is_enabled(&self.0.settings()).then_some(status)
    }
}

impl Panel for HistoryPanel {
    fn card(&self, statuses: &mut Vec<Status>, _: &Inspection, _: &Controls) -> Markup {
        html! {
            @if let Some(status) = self.take(statuses) {
                section.card {
                    h2 { "History" }
                    @for line in status.text.lines() {
                        @if let Some(command) = line.strip_prefix("  ") { div.copy { code { (foreign(command)) } } } @else { p { (foreign(line)) } }
                    }
                }
            }
        }
    }

    fn health(&self, statuses: &mut Vec<Status>, _: &Inspection) -> Option<Finding> {
        let status = self.take(statuses)?;
        let summary = status.text.lines().next().unwrap_or_default().to_owned();
        Some(match status.health {
            Health::Failing => {
                let causes: Vec<_> = causes(&status.text)
                    .chain(["see the console's Work page"])
                    .collect();
                Level::Warning.of(NAME, summary).remedy(causes.join("; "))
            }
            _ => Level::Ok.of(NAME, summary),
        })
    }
}
