//! Carries decisions over into a restored store, and merges the events of another copy (RELAY-104, 105).

use std::{collections::HashSet, sync::Arc};

use esker_events_api::{Change, LogTail, Outcome, Tailed, Targets};
use esker_nostr::{Event, EventFields as _, EventId};

use super::{honoured, settings};
use crate::{
    node::{Carried, Node, Restore},
    services::{ServiceError, moderation::Moderation},
    settings::{RetentionDecision, is_withdrawal},
};

type Result<T = ()> = std::result::Result<T, ServiceError>;

/// The events of one store that another lacks, page by page.
struct Missing<'n> {
    tail: LogTail,
    node: &'n Node,
}

impl<'n> Missing<'n> {
    fn new(source: &Node, node: &'n Node) -> Self {
        let tail = LogTail::new(Arc::clone(&source.store), None).ignoring_removals();
        Self { tail, node }
    }

    async fn next(&mut self) -> Result<Option<Vec<Arc<Event>>>> {
        if self.tail.is_at_end() {
            return Ok(None);
        }
        let Tailed::Changes(changes) = self.tail.read().await? else {
            return Err("the other store has gone back meanwhile".into());
        };
        let accepted = |change| match change {
            Change::Accepted(accepted) => Some(accepted.event),
            Change::Removed(_) => None,
        };
        let mut events: Vec<Arc<Event>> = changes.into_iter().filter_map(accepted).collect();
        let mut are_stored = self.node.store.contains(ids(&events)).await?.into_iter();
        events.retain(|_| are_stored.next() == Some(false));
        if let Some(quarantine) = self.node.store.quarantine() {
            let targets = Targets {
                ids: ids(&events),
                addresses: Vec::new(),
            };
            let held: HashSet<_> = quarantine
                .find(targets)
                .await?
                .iter()
                .map(|held| held.id)
                .collect();
            events.retain(|event| !held.contains(&event.id()));
        }
        Ok(Some(events))
    }
}

fn ids(events: &[Arc<Event>]) -> Vec<EventId> {
    events.iter().map(|event| event.id()).collect()
}

/// Stores events that hooks have had before, and returns those that the store took.
async fn store_again(node: &Node, mut events: Vec<Arc<Event>>) -> Result<Vec<Arc<Event>>> {
    if events.is_empty() {
        return Ok(events);
    }
    node.announce(&ids(&events)).await?;
    let outcomes = node.store.insert_batch(events.clone()).await;
    if let Some(Outcome::Failed(reason)) = outcomes
        .iter()
        .find(|outcome| matches!(outcome, Outcome::Failed(_)))
    {
        return Err(format!("cannot store an event: {reason}").into());
    }
    let mut outcomes = outcomes.into_iter();
    events.retain(|_| outcomes.next() == Some(Outcome::Stored));
    Ok(events)
}

/// Without the state of the previous store, this only repeats the requests among its events.
pub(crate) async fn carry_over(previous: Arc<Node>, node: Arc<Node>, has_state: bool) -> Result<Carried> {
    let restore = Restore {
        later: if has_state {
            settings::later_records(&previous, &node).await?
        } else {
            Vec::new()
        },
        previous,
        node,
        carried: parking_lot::Mutex::default(),
    };
    let (previous, node) = (&*restore.previous, &*restore.node);
    for part in node.extensions.parts.iter().filter(|_| has_state) {
        part.carry_over(&restore).await?;
    }
    restore.lose_to_damage(
        "unreadable settings, with their bans and withdrawn rights",
        usize::from(!has_state),
    );
    // Requests to vanish come last, because they also remove the notices that the parts have just signed.
    let (mut missing, own) = (Missing::new(previous, node), previous.settings().own_key);
    while let Some(mut events) = missing.next().await? {
        events.retain(|event| Some(event.pubkey()) != own);
        let requests = events
            .extract_if(.., |event| is_withdrawal(event.kind()))
            .collect();
        let requests = store_again(node, requests).await?;
        let vanished = node.vanished_by(requests.iter().map(|request| &**request));
        for part in node.extensions.parts.iter().filter(|_| !vanished.is_empty()) {
            part.forget(node, &vanished).await?;
        }
        let deletions = requests
            .iter()
            .filter(|request| request.kind() == esker_nostr::kind::DELETION)
            .count();
        restore.keep("deletion requests", deletions);
        restore.keep("requests to vanish", requests.len() - deletions);
        restore.lose("events", events.len());
    }
    honour_requests(previous, node).await?;
    node.announce(&[]).await?;
    node.store.finish_removals().await?;
    Moderation(node).carry_out_pending().await?;
    restore.lose_to_damage("damaged events", previous.damaged().await?.len());
    Ok(restore.carried.into_inner())
}

/// Carries out the requests to vanish that name a URL which this command was not given.
async fn honour_requests(source: &Node, node: &Node) -> Result {
    let vanished = honoured::carry_over(source, node).await?;
    for part in node.extensions.parts.iter().filter(|_| !vanished.is_empty()) {
        part.forget(node, &vanished).await?;
    }
    Ok(())
}

/// The result of a merge.
#[derive(Debug, Default, Clone, Copy, serde::Serialize)]
#[non_exhaustive]
pub struct Merged {
    /// The events that have come back.
    pub merged: u64,
    /// The missing events that were left out because they are withdrawn, banned, outdated or part of the relay's state.
    pub left_out: u64,
    /// Those that were left out because more people could read them here than in the source.
    pub withheld: u64,
    /// The events of the source that cannot be read.
    pub damaged: u64,
}

/// Both nodes have loaded their state.
pub(crate) async fn merge(source: &Node, node: &Node) -> Result<Merged> {
    let (mut merged, mut missing) = (Merged::default(), Missing::new(source, node));
    let theirs = source.snapshot();
    while let Some(mut events) = missing.next().await? {
        // An operator may ban somebody meanwhile.
        node.refresh().await?;
        let (settings, now, found) = (node.snapshot(), node.clock.now(), events.len());
        if !settings.stored.unreadable.is_empty() {
            return Err(
                "a record of the settings cannot be read, so a ban may be missing; run `esker check` first"
                    .into(),
            );
        }
        events.retain(|event| {
            let author = event.pubkey();
            Some(author) != theirs.own_key
                && (is_withdrawal(event.kind()) || !settings.is_banned(&author))
                && settings.retention(&**event, event.owner(), now) == RetentionDecision::Kept
                && node.extensions.parts.iter().all(|part| part.admits(event))
        });
        let is_exposed = |event: &mut Arc<Event>| {
            node.extensions
                .parts
                .iter()
                .any(|part| part.exposes(source, event))
        };
        let withheld = events.extract_if(.., is_exposed).count();
        let stored = store_again(node, events).await?.len();
        merged.merged += stored as u64;
        merged.withheld += withheld as u64;
        merged.left_out += (found - withheld - stored) as u64;
    }
    // A request that was meant for another relay must delete nothing here.
    if theirs.own_key.is_some() && theirs.own_key == node.snapshot().own_key {
        honour_requests(source, node).await?;
    }
    node.announce(&[]).await?;
    merged.damaged = source.damaged().await?.len() as u64;
    Ok(merged)
}
