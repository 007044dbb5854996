//! Completes the restore of a backup, and merges the events of another copy of the store (RELAY-104, 105).
//!
//! Both operations compare two stores, each of which is opened as a `Node`. `node` is the *destination*, which is
//! changed. The other store is only read. It is called `previous` or `source`, and `theirs` is a snapshot of its
//! settings.
//!
//! - [`carry_over`] follows a restore. The `previous` store is the one that the backup has replaced. Its
//!   bans, removals, deletion requests and requests to vanish are repeated, so that a restore brings back
//!   nothing that was taken away. Its other events are only counted as lost.
//! - [`merge`] adds the events of a `source`, usually a backup, that the store lacks. It leaves out every
//!   event that is withdrawn, banned or too old for the destination, or that more people could read there than in
//!   the source.
//!
//! # Terms
//!
//! - A *part* is one kind of the relay's state, such as its settings or its rooms. Each restores its own data.
//! - The settings are a sequence of *records*, such as bans. A record is *later* if only the other store has it.
//! - A *grant* makes a key a member, or gives it a role.
//! - An event is *withdrawn* by a deletion request (NIP-09) or a request to vanish (NIP-62).
//! - The *quarantine* holds banned and removed events for a limited time. A *case* is the numbered group of events
//!   that one ban or removal has put there.
//! - A `Restore` has both stores, and the report for the operator (`Carried`). Its methods `keep` and `lose` only
//!   add to a labelled count in that report.
//! - `own_key` is the key with which a store's relay signs its own events, such as lists of members.

use std::{collections::HashSet, sync::Arc};

use esker_events_api::{
    Change, LogTail, Outcome, PageLimits, Tailed, Targets, audience::held::settle, quarantine::Held,
};
use esker_events_sync::store_sealed;
use esker_nostr::{Event, EventFields as _, EventId};

use super::{AccessRule, access::expect_access, settings, vanish_requests};
use crate::{
    node::{Carried, Node, Restore},
    services::{ServiceError, moderation::Moderation},
    settings::{AccessLimit, Record, RetentionDecision, Target, is_withdrawal},
};

type Result<T = ()> = std::result::Result<T, ServiceError>;

/// Reads the events that `source` has in its store or its quarantine, and that `node` lacks, page by page.
struct MissingEvents<'n> {
    /// Reads the source's change log from its start.
    tail: LogTail,
    source: &'n Node,
    node: &'n Node,
    /// The unfinished cases of the source's quarantine, each as its number and the cursor after which reading
    /// continues. `None` until the first read of the quarantine.
    cases: Option<Vec<(i64, i64)>>,
    /// The number of quarantined events that cannot be read. It is a lower bound, because an unreadable page
    /// counts as one.
    unreadable: usize,
    /// The number of events that were skipped, because `node` has them in its quarantine.
    quarantined: usize,
}

impl<'n> MissingEvents<'n> {
    fn new(source: &'n Node, node: &'n Node) -> Self {
        let tail = LogTail::new(Arc::clone(&source.store), None).ignoring_removals();
        Self {
            tail,
            source,
            node,
            cases: None,
            unreadable: 0,
            quarantined: 0,
        }
    }

    /// Returns the next page of the source's quarantine, or `None` after the last case.
    async fn read_quarantine(&mut self) -> Result<Option<Vec<Arc<Event>>>> {
        let Some(quarantine) = self.source.store.quarantine() else {
            return Ok(None);
        };

        if self.cases.is_none() {
            let cases = quarantine.cases().await?;
            self.cases = Some(cases.iter().map(|case| (case.number, 0)).collect());
        }
        let cases = self.cases.get_or_insert_default();
        let Some((case, after)) = cases.pop() else {
            return Ok(None);
        };

        let page = quarantine.read(case, after, PageLimits::default()).await?;
        // Put the case back with its new cursor, unless the page was empty.
        cases.extend(page.last().map(|last| (case, last.cursor)));
        let events: Vec<_> = page.iter().filter_map(Held::event).map(Arc::new).collect();
        self.unreadable += page.len() - events.len();
        Ok(Some(events))
    }

    /// Returns the next page of the source's events: first those of its change log, and then those of its
    /// quarantine.
    async fn read(&mut self) -> Result<Option<Vec<Arc<Event>>>> {
        if self.tail.is_at_end() {
            // A damaged quarantine must not stop the rescue of everything else.
            let page = self.read_quarantine().await;
            self.unreadable += usize::from(page.is_err());
            return Ok(page.unwrap_or_default());
        }

        // Any other result means that the log has lost changes that were already read, or cannot continue.
        let Tailed::Changes(changes) = self.tail.read().await? else {
            return Err("the other store has gone back meanwhile".into());
        };
        let accepted = |change| match change {
            Change::Accepted(accepted) => Some(accepted.event),
            Change::Removed(_) => None,
        };
        Ok(Some(changes.into_iter().filter_map(accepted).collect()))
    }

    /// Returns the next page of missing events, which may be empty, or `None` at the end.
    async fn next(&mut self) -> Result<Option<Vec<Arc<Event>>>> {
        let Some(mut events) = self.read().await? else {
            return Ok(None);
        };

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
            self.quarantined += events.extract_if(.., |event| held.contains(&event.id())).count();
        }
        Ok(Some(events))
    }
}

fn ids(events: &[Arc<Event>]) -> Vec<EventId> {
    events.iter().map(|event| event.id()).collect()
}

/// Stores events in the destination, and returns those that it has accepted.
///
/// Hooks turn new events into jobs, and must skip these old ones. So `announce` first records their ids. After its last
/// call of this function, the caller must mark the end of the old events with `announce(&[])`.
async fn store_again(node: &Node, mut events: Vec<Arc<Event>>) -> Result<Vec<Arc<Event>>> {
    if events.is_empty() {
        return Ok(events);
    }

    node.announce(&ids(&events)).await?;
    // A reply whose parent may be in a private room is marked, so that the store hides it while the parent is
    // missing.
    let marked: Vec<_> = events
        .iter()
        .map(|event| node.mark_reply(Arc::clone(event)))
        .collect();
    let outcomes = node.store.insert_batch(marked).await;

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

/// The first step of both operations. It collects the later records and bans, and lets each part report the later
/// grants. With `takes_grants`, the parts also repeat those grants in the destination.
///
/// `has_state` is false if the state of `previous` is unreadable or belongs to another relay. That state is then
/// ignored.
async fn begin(previous: Arc<Node>, node: Arc<Node>, has_state: bool, takes_grants: bool) -> Result<Restore> {
    let later = if has_state {
        settings::later_records(&previous, &node).await?
    } else {
        Vec::new()
    };

    let theirs = previous.snapshot();
    // Collect the authors and events that a later record names, and that `previous` still bans. Only a banned target
    // has a case.
    let mut later_bans = HashSet::new();
    for record in &later {
        if let Record::Change { change, .. } = record {
            later_bans.extend(Target::of(change).filter(|target| theirs.stored.case_of(*target).is_some()));
        }
    }

    let restore = Restore {
        later,
        later_bans,
        vanished: vanish_requests::authors(&node).await?,
        // An unreadable record may have revoked any of the grants, so none is repeated then.
        takes_grants: takes_grants && theirs.stored.unreadable.is_empty(),
        previous,
        node,
        carried: parking_lot::Mutex::default(),
    };

    if has_state {
        for part in &restore.node.extensions.parts {
            part.carry_grants(&restore).await?;
        }
    }
    Ok(restore)
}

/// Lets each part sign the events that describe its state to clients, such as lists of members, after a restore or a
/// merge. `went_back` is true if the store was restored to an earlier state.
///
/// It does nothing if the relay has no key, or if a record of its settings is unreadable.
pub(crate) async fn republish(node: &Node, went_back: bool) -> Result {
    let settings = node.snapshot();
    if settings.own_key.is_some() && settings.stored.unreadable.is_empty() {
        for part in &node.extensions.parts {
            part.republish(node, went_back).await?;
        }
    }
    Ok(())
}

/// Repeats the restrictions and withdrawals of the `previous` store in a restored one, and reports what is kept and
/// lost. With `takes_grants`, it repeats the later grants too.
///
/// Without `has_state`, the previous store's settings cannot be read. Only its deletion requests and requests
/// to vanish are then repeated.
pub(crate) async fn carry_over(
    previous: Arc<Node>,
    node: Arc<Node>,
    has_state: bool,
    takes_grants: bool,
) -> Result<Carried> {
    let restore = begin(previous, node, has_state, takes_grants).await?;
    let previous = &*restore.previous;
    let node = &*restore.node;

    for part in node.extensions.parts.iter().filter(|_| has_state) {
        part.carry_over(&restore).await?;
    }
    // This counts one loss if the previous state is unreadable, and otherwise none.
    restore.lose_to_damage(
        "unreadable settings, with their bans and withdrawn rights",
        usize::from(!has_state),
    );

    // Of the missing events, store the withdrawals, and count the others as lost. This follows the parts' work, because
    // a request to vanish must also remove the events about its author that the parts have just signed.
    let mut missing = MissingEvents::new(previous, node);
    // The events that the relay has signed follow from its state, so they do not count as lost.
    let own = previous.settings().own_key;
    while let Some(mut events) = missing.next().await? {
        events.retain(|event| Some(event.pubkey()) != own);
        let requests = events
            .extract_if(.., |event| is_withdrawal(event.kind()))
            .collect();
        let requests = store_again(node, requests).await?;

        // The store deletes the events of a vanished author. The parts remove the rest, such as memberships.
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

    // Finishes the remaining work, including the deletions and bans that a running relay would do in the
    // background.
    honour_requests(previous, node).await?;
    node.announce(&[]).await?;
    node.store.finish_removals().await?;
    Moderation(node).carry_out_pending().await?;
    restore.lose_to_damage(
        "damaged events",
        previous.damaged().await?.len() + missing.unreadable,
    );
    Ok(restore.carried.into_inner())
}

/// Carries out the requests to vanish that are in force in the source, but not in `node`.
///
/// Storing such a request is not always enough. A store honours it only if it names the relay's URL, and the command
/// that runs the restore may not know that URL. So the source's decision is adopted.
async fn honour_requests(source: &Node, node: &Node) -> Result {
    let vanished = vanish_requests::carry_over(source, node).await?;
    for part in node.extensions.parts.iter().filter(|_| !vanished.is_empty()) {
        part.forget(node, &vanished).await?;
    }
    Ok(())
}

/// The result of a merge.
#[derive(Debug, Default, Clone, serde::Serialize)]
#[non_exhaustive]
pub struct Merged {
    /// The events that have come back.
    pub merged: u64,
    /// The missing events that were left out because they are withdrawn, banned, outdated or part of the
    /// relay's state.
    pub left_out: u64,
    /// The missing events that were left out because more people could read them here than in the source.
    pub withheld: u64,
    /// A limit of the source for whose lack events were withheld.
    #[serde(skip)]
    pub lacking_limit: Option<AccessLimit>,
    /// The events of the source that cannot be read.
    pub damaged: u64,
    /// The part of `left_out` that today's retention rules do not keep.
    #[serde(skip)]
    pub outdated: u64,
    /// The events of the source that are in this store's quarantine.
    #[serde(skip)]
    pub quarantined: u64,
    /// True if the store has a deleted room that can be brought back.
    #[serde(skip)]
    pub has_undoable_rooms: bool,
    /// The number of held replies, which wait for a missing parent, after the merge.
    #[serde(skip)]
    pub held: u64,
    /// The report about files, rooms and later members.
    #[serde(skip)]
    pub state: Carried,
    /// The source's restrictions of access that the destination does not apply.
    #[serde(skip)]
    pub missing_access: Vec<AccessRule>,
}

/// Fails if a record of the settings is unreadable, since a merge could then bring back banned events.
fn ensure_readable(node: &Node) -> Result {
    if node.settings().stored.unreadable.is_empty() {
        return Ok(());
    }
    Err("a record of the settings cannot be read, so a ban may be missing; run `esker check` first".into())
}

/// Adds the events of `source` that `node` lacks. Both nodes must have loaded their state.
///
/// If the source is another relay's store (`is_same_relay` is false), it contributes only events. With `takes_grants`,
/// the later grants of the same relay are repeated.
pub(crate) async fn merge(
    source: Arc<Node>,
    node: Arc<Node>,
    is_same_relay: bool,
    takes_grants: bool,
) -> Result<Merged> {
    ensure_readable(&node)?;
    let restore = begin(source, node, is_same_relay, takes_grants).await?;
    let source = &*restore.previous;
    let node = &*restore.node;
    let mut merged = Merged {
        // This also records in the destination that it is expected to apply the source's restrictions.
        missing_access: expect_access(source, node).await?,
        ..Merged::default()
    };

    let theirs = source.snapshot();
    // An event that the source has banned comes back only if the destination has lifted that ban, which only a copy of
    // the same relay can have done. `restore.bans` is true if the destination has the ban, or has never seen it.
    let stays_banned = |event: &Event| {
        theirs.hides(event).is_some()
            && (!is_same_relay
                || restore.bans(Target::Author(event.pubkey()))
                || restore.bans(Target::Event(event.id())))
    };

    let mut missing = MissingEvents::new(source, node);
    while let Some(mut events) = missing.next().await? {
        // An operator may ban somebody meanwhile.
        node.refresh().await?;
        ensure_readable(node)?;

        let settings = node.snapshot();
        let now = node.clock.now();
        let found = events.len();
        events.retain(|event| {
            let author = event.pubkey();
            // The source relay's own events stay out, and so do banned events and those that a part refuses. A
            // banned author's deletion requests and requests to vanish are still taken.
            let is_welcome = Some(author) != theirs.own_key
                && !stays_banned(event)
                && (is_withdrawal(event.kind()) || !settings.is_banned(&author))
                && node.extensions.parts.iter().all(|part| part.admits(event));
            // A welcome event must also pass the destination's retention rules.
            let decision = settings.retention(&**event, event.owner(), now);
            merged.outdated +=
                u64::from(is_welcome && matches!(decision, RetentionDecision::Outdated { .. }));
            is_welcome && decision == RetentionDecision::Kept
        });

        // Withhold the events that more people could read in the destination than in the source.
        let is_exposed = |event: &mut Arc<Event>| {
            let mut parts = node.extensions.parts.iter();
            event.kind() != esker_nostr::kind::VANISH
                && !esker_events_api::audience::sealed::is_sealed(event)
                && parts.any(|part| part.exposes(source, node, event))
        };
        let withheld: Vec<_> = events.extract_if(.., is_exposed).collect();
        let limits = |event: &Arc<Event>| {
            settings.first_lacking(event.kind(), theirs.portable_limits_on(event.kind()))
        };
        merged.lacking_limit = merged.lacking_limit.or(withheld.iter().find_map(limits));

        let stored = store_again(node, events).await?.len();
        // A withheld deletion request still deletes and blocks its targets.
        for request in withheld
            .iter()
            .filter(|event| event.kind() == esker_nostr::kind::DELETION)
        {
            store_sealed(&*node.store, request).await?;
        }
        let withheld = withheld.len();
        merged.merged += stored as u64;
        merged.withheld += withheld as u64;
        merged.left_out += (found - withheld - stored) as u64;
    }

    // Adopt the source's requests to vanish only if both stores have the same relay key. A request that was meant for
    // another relay must delete nothing in the destination.
    if theirs.own_key.is_some() && theirs.own_key == node.snapshot().own_key {
        honour_requests(source, node).await?;
    }
    node.announce(&[]).await?;

    for part in &node.extensions.parts {
        part.merge(&restore, is_same_relay).await?;
    }
    // A merge only adds to the store, so the store has not gone back to an earlier state.
    republish(node, false).await?;

    merged.quarantined = missing.quarantined as u64;
    // Releases the hidden replies whose parents the merge has brought, and counts the others.
    merged.held = settle(&*node.store).await?;
    merged.damaged = (source.damaged().await?.len() + missing.unreadable) as u64;
    merged.state = restore.carried.into_inner();
    Ok(merged)
}
