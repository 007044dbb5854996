//! The things that are fetched from one relay, each by an ordinary synchronisation.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
};

use esker_db_api::BoxFuture;
use esker_events_api::Error;
use esker_events_sync::{Direction, Screen, Synchronisation};
use esker_nostr::{Event, EventFields as _, Filter, PublicKey, kind};
use parking_lot::Mutex;

use super::{
    plan::{Source, mentions},
    report::{RelayReport, RelayState},
};
use crate::{
    mirrors::{Mirror, MirrorTask, MirrorTasks},
    node::Node,
    reason::PrefixedReason,
    settings::RetentionDecision,
};

/// The most follow lists of one pass, which bounds the memory for those that wait to be stored.
const LISTS_PER_PASS: usize = 200;

const NO_FOLLOW_LIST: &str = "mentions wait for the owner's follow list, and for the lists of those follows";
const EMPTY_FOLLOW_LIST: &str = "mentions are not fetched, because the owner's follow list is empty; \
    if a client has overwritten it, `esker versions` lists the old ones";
const NETWORK_UNKNOWN: &str = "mentions wait for the lists of the owner's follows";

/// Fetches from any source.
pub(super) struct Fetcher {
    pub(super) tasks: MirrorTasks,
    /// Locked while a follow list is compared with the stored one and saved.
    saving: Arc<tokio::sync::Mutex<()>>,
    /// Set when a follow list is saved. Whoever puts the lists into force clears it.
    pub(super) has_new_lists: Arc<AtomicBool>,
}

/// The mirror of one source.
pub(super) struct SourceMirror {
    pub(super) task: MirrorTask,
    /// The reason for which one of an allowed author's events was declined by a limit, and not by design.
    shortfall: Arc<Mutex<Option<String>>>,
}

impl SourceMirror {
    /// Adds to a report of this mirror what the synchronisation cannot know.
    pub(super) fn complete(&self, report: RelayReport, node: &Node, source: &Source) -> RelayReport {
        let settings = node.settings();
        let mut report = report.lacking(self.shortfall.lock().as_deref());
        for owner in source
            .mentions_of
            .iter()
            .filter(|_| settings.rules.personal.trust_network)
        {
            report = match settings.networks.get(owner) {
                Some(network) if network.is_known => report,
                Some(network) if network.has_empty_list => report.lacking(Some(EMPTY_FOLLOW_LIST)),
                Some(network) if !network.follows.is_empty() => report.awaiting(Some(NETWORK_UNKNOWN)),
                _ => report.lacking(Some(NO_FOLLOW_LIST)),
            };
        }
        report
    }
}

impl Fetcher {
    pub(super) fn new(tasks: MirrorTasks) -> Self {
        Self {
            tasks,
            saving: Arc::default(),
            // A former leader may have left some.
            has_new_lists: Arc::new(true.into()),
        }
    }

    /// A mirror that never authenticates, and so gets only what anybody may read.
    pub(super) fn mirror(&self, source: &Source, filters: Vec<Filter>) -> SourceMirror {
        let mirror = Mirror::new(&source.url, Direction::Down, Filter::default()).anonymous();
        let mut task = self.tasks.of(Mirror { filters, ..mirror });
        if !source.may_be_private {
            task.connector = task.connector.only_public();
        }

        let shortfall = Arc::<Mutex<_>>::default();
        let shared = Arc::new((
            Arc::clone(&task.download_screen),
            Arc::clone(&self.tasks.node),
            Arc::clone(&shortfall),
        ));
        task.download_screen = Arc::new(move |event: Arc<Event>| {
            let shared = Arc::clone(&shared);
            Box::pin(async move {
                let (screen, node, shortfall) = &*shared;
                screen(Arc::clone(&event)).await.inspect_err(|reason| {
                    let settings = node.settings();
                    if settings.is_member(&event.pubkey())
                        && !reason.starts_with("blocked:")
                        && settings.retention(&*event, event.owner(), node.clock.now())
                            == RetentionDecision::Kept
                    {
                        *shortfall.lock() = Some(format!(
                            "the owner's event {} was declined here: {reason}",
                            event.id()
                        ));
                    }
                })
            })
        });
        SourceMirror { task, shortfall }
    }

    /// Fetches the events of some filters once.
    pub(super) async fn events(&self, source: &Source, filters: Vec<Filter>) -> (SourceMirror, RelayReport) {
        let mirror = self.mirror(source, filters);
        let (sync, filters) = mirror.task.synchronisation(&self.tasks.node, None);
        let report = sync_once(source, sync.resumable(), filters).await;
        (mirror, report)
    }

    /// Fetches the owners' mute lists, and puts them into force. A failure is left for the source's mirror to report.
    pub(super) async fn mute_lists(&self, source: &Source) -> Result<(), Error> {
        let node = &self.tasks.node;
        let mirror = self.mirror(source, vec![source.mute_lists()]);
        let (sync, filters) = mirror.task.synchronisation(node, None);
        sync_once(source, sync, filters).await;
        node.resolve_networks().await.map(drop)
    }

    /// Fetches the withdrawals of the stored mentions. A mirror asks only for those of the events that the store has
    /// during its pass, so it misses a request whose target another source delivers later.
    pub(super) async fn withdrawals(&self, source: &Source) -> Option<String> {
        let node = &self.tasks.node;
        let mirror = self.mirror(source, mentions(&node.settings().owners()));
        let (sync, filters) = mirror.task.synchronisation(node, None);
        sync_once(source, sync.only_withdrawals(), filters)
            .await
            .problem("deletion requests")
    }

    /// Fetches the follow lists of some authors from a time on. Returns what has gone wrong.
    pub(super) async fn follow_lists(
        &self,
        source: &Source,
        authors: &BTreeSet<PublicKey>,
        since: Option<i64>,
    ) -> Result<Option<String>, String> {
        let mut gap = None;
        for authors in Vec::from_iter(authors.iter().copied()).chunks(LISTS_PER_PASS) {
            let filter = Filter::default()
                .authors(authors.iter().copied())
                .kinds([kind::CONTACTS]);
            let filter = Filter { since, ..filter };
            let mut task = self.mirror(source, vec![filter.clone()]).task;
            task.mirror.keeps_withdrawn = true;
            task.download_screen = self.list_saver(filter);

            let (sync, filters) = task.synchronisation(&self.tasks.node, None);
            let report = sync_once(source, sync, filters).await;
            match report.problem("follow lists") {
                Some(problem) if report.state != RelayState::Partial => return Err(problem),
                problem => gap = gap.or(problem),
            }
        }
        Ok(gap)
    }

    /// A screen that saves each follow list aside, and declines it as an event.
    fn list_saver(&self, filter: Filter) -> Screen {
        let node = Arc::clone(&self.tasks.node);
        let shared = Arc::new((
            node,
            Arc::clone(&self.saving),
            Arc::clone(&self.has_new_lists),
            filter,
        ));
        Arc::new(move |list: Arc<Event>| {
            let shared = Arc::clone(&shared);
            Box::pin(async move {
                let (node, saving, has_new_lists, filter) = &*shared;
                if filter.matches(&*list) {
                    let _saving = saving.lock().await;
                    let is_saved = node
                        .save_follow_list(&list)
                        .await
                        .map_err(|error| PrefixedReason::failure(&error))?;
                    has_new_lists.fetch_or(is_saved, SeqCst);
                }
                Err(PrefixedReason::blocked("follow lists are not served").into())
            })
        })
    }
}

fn sync_once<'s>(
    source: &'s Source,
    mut sync: Synchronisation<'static>,
    filters: Vec<Filter>,
) -> BoxFuture<'s, RelayReport> {
    Box::pin(async move {
        let done = sync.run(filters).await;
        let stored = sync.finish().await;
        let report = RelayReport::of(&source.name, sync.status(), done.and(stored).err().as_ref());
        match report.state {
            // A single pass that has not caught up has given up.
            RelayState::Fetching => {
                RelayReport::new(report.url, RelayState::Partial, &sync.status().doubts.join("; "))
            }
            _ => report,
        }
    })
}
