//! Keeps fetching from one source: the owners' events and mentions, their follows' lists, and withdrawals (RELAY-248).

use std::{
    collections::BTreeSet,
    convert::Infallible,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use esker_events_api::Backoff;
use esker_nostr::PublicKey;
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, watch},
    time::sleep,
};

use super::{
    plan::Source,
    report::RelayReport,
    source::{Fetcher, SourceMirror},
};
use crate::{
    services::ServiceError,
    settings::{DAY, Settings},
};

/// The seconds after which a source is asked for newer follow lists, and after which a failed request is repeated.
const REFRESH_INTERVAL: i64 = 3600;

const RETRY_INTERVAL: i64 = 300;

/// The pauses between two requests for withdrawals. They grow, because each request covers all stored mentions.
const WITHDRAWAL_PAUSES: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_hours(1));

/// The result of asking a source for follow lists.
struct ListRequest {
    follows: BTreeSet<PublicKey>,
    /// `Ok` if the source has answered, with the reason why lists may be missing.
    result: Result<Option<String>, String>,
}

/// Keeps fetching from one source.
pub(super) struct SourceWorker {
    fetcher: Arc<Fetcher>,
    pub(super) source: Source,
    mirror: SourceMirror,
    last_lists: Mutex<Option<ListRequest>>,
    withdrawal_problem: Mutex<Option<String>>,
}

impl SourceWorker {
    pub(super) fn new(fetcher: &Arc<Fetcher>, source: Source) -> Self {
        Self {
            fetcher: Arc::clone(fetcher),
            mirror: fetcher.mirror(&source, source.filters()),
            source,
            last_lists: Mutex::default(),
            withdrawal_problem: Mutex::default(),
        }
    }

    /// Whether the source has answered the request for the lists of these follows, or `None` until that request has ended.
    pub(super) fn has_served(&self, follows: &BTreeSet<PublicKey>) -> Option<bool> {
        let last = self.last_lists.lock();
        last.as_ref()
            .filter(|last| last.follows == *follows)
            .map(|last| last.result.is_ok())
    }

    pub(super) fn report(&self) -> RelayReport {
        let task = &self.mirror.task;
        let report = RelayReport::of(&self.source.name, &task.status.borrow(), None);
        let lists = self
            .last_lists
            .lock()
            .as_ref()
            .and_then(|last| last.result.clone().unwrap_or_else(Some));
        let awaits_pass = task.awaits_pass.load(Relaxed) && !self.source.mentions_of.is_empty();
        self.mirror
            .complete(report, &self.fetcher.tasks.node, &self.source)
            .lacking(lists.as_deref())
            .lacking(self.withdrawal_problem.lock().as_deref())
            .awaiting(
                awaits_pass
                    .then_some("a later pass fetches the mentions of keys that are new in the network"),
            )
    }

    pub(super) async fn fetch(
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
        // Muting removes nothing, so it must precede the follow lists and the mentions that the mirror brings.
        if node.settings().rules.personal.trust_network {
            Box::pin(self.fetcher.mute_lists(&self.source)).await?;
        }

        let learning = |settings: &Settings| {
            let networks = self
                .source
                .mentions_of
                .iter()
                .map(|owner| settings.networks.get(owner));
            let sizes = networks
                .map(|network| network.map(|network| (!network.is_known).then_some(network.trusted.len())));
            sizes.collect::<Vec<_>>()
        };
        loop {
            let before = learning(&node.snapshot());
            tokio::select! {
                failed = Box::pin(self.mirror.task.clone().keep_in_sync(Arc::clone(node))) => return failed,
                _ = node.wait_for(|settings| learning(settings) != before) => {}
            }
        }
    }

    /// Fetches the lists of new follows at once, and newer versions of the others from time to time.
    async fn refresh_lists(&self, request_ended: &Notify) -> Infallible {
        let node = &self.fetcher.tasks.node;
        // The source has delivered the lists of these authors, as they were at this time.
        let mut fetched = BTreeSet::new();
        let mut fetched_at = 0;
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
                fetched.clone_from(&follows);
                fetched_at = now;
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
