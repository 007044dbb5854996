//! Brings events back from the quarantine if the settings keep them again (RELAY-95).
//!
//! That happens when the operator corrects the retention rule, size limit or clock that has caused a sudden removal.

use std::{cmp::Reverse, collections::BTreeMap};

use esker_events_api::{Error, PageLimits, quarantine::Destination};
use esker_nostr::{Event, EventFields as _, EventId};

use super::{
    removals::{self, SLICE, engine_error},
    size::{self, SizeClass},
};
use crate::{
    node::{ContactLists, Node},
    settings::{Record, RetentionDecision, Settings},
};

/// An event that comes back if it fits under the size limit. The order puts the events that need no space
/// first, and strangers' last. Then the newest go first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct ReturningEvent {
    /// False if the event comes back whatever the size limit.
    needs_space: bool,
    /// `None` if the event does not count towards the size limit.
    class: Option<SizeClass>,
    created_at: Reverse<i64>,
    id: Reverse<EventId>,
    bytes: u64,
    case: i64,
}

/// Brings back all events that the settings keep, and returns their number.
pub(super) async fn bring_back(node: &Node) -> Result<u64, Error> {
    let mut restored = 0;
    loop {
        let returned = bring_back_once(node).await?;
        restored += returned;
        // A restored contact list may have added members to a group, whose events then come back in another pass. That
        // cannot happen if no group is defined by follows.
        if returned == 0
            || node
                .settings()
                .rules
                .groups
                .iter()
                .all(|group| group.follows_of.is_empty())
        {
            return Ok(restored);
        }
    }
}

/// Makes one pass through the cases of sudden removals.
async fn bring_back_once(node: &Node) -> Result<u64, Error> {
    let cases = removals::cases(node).await?;
    if cases.is_empty() {
        return Ok(0);
    }

    // The groups' members are computed anew, since the previous pass may have restored contact lists.
    let mut settings = Settings::clone(&node.settings());
    ContactLists::Stored
        .resolve(&*node.store, &settings.rules)
        .await?
        .apply(&mut settings);

    let now = node.clock.now();
    let mut returning = Vec::new();
    for &(case, quarantine) in &cases {
        let mut after = 0;
        while let page @ [.., last] = &*quarantine.read(case, after, PageLimits::default()).await? {
            after = last.cursor;
            let events = page.iter().filter_map(esker_events_api::quarantine::Held::event);
            returning.extend(events.filter_map(|event| decide(&settings, &event, case, now)));
        }
    }

    // The newest events come back until the size limit is reached.
    if let Some(limit) = settings.size_limit().filter(|_| !returning.is_empty()) {
        // The last argument is the size up to which an estimate is enough, so 0 asks for the exact size.
        let mut usage = size::usage(&*node.store, &settings, 0).await?;
        returning.sort_unstable();
        returning.retain(|event| {
            event.class.is_none_or(|class| {
                usage.add(class, event.bytes);
                !event.needs_space || usage.against(class) <= limit
            })
        });
    }

    let mut by_case = BTreeMap::<i64, Vec<EventId>>::new();
    for event in returning {
        by_case.entry(event.case).or_default().push(event.id.0);
    }

    let mut restored = 0;
    for (case, ids) in by_case {
        let mut events = 0;
        // Each slice is one commit, so that other writes do not wait long.
        for slice in ids.chunks(SLICE) {
            events += restore(node, slice).await?;
        }
        node.finish_restoring_quarantined().await.map_err(engine_error)?;

        let at = node.clock.now();
        node.publish([Record::Returned { case, events, at }])
            .await
            .map_err(engine_error)?;
        tracing::info!(
            events,
            "the settings keep events of change {case} again, so they are back"
        );
        restored += events;
    }
    Ok(restored)
}

/// Returns an event as a candidate to come back, or `None` if it is still expired or too old for the rules.
/// Bans are checked later, in `restore`.
fn decide(settings: &Settings, event: &Event, case: i64, now: i64) -> Option<ReturningEvent> {
    let is_expired = event.expiration().is_some_and(|at| at <= now);
    let is_outdated = matches!(
        settings.retention_by_rules(event, event.owner(), now),
        RetentionDecision::Outdated { .. }
    );
    // Some events do not count towards the size limit. Those that are kept forever may count, but come back even if
    // they exceed the limit.
    let class = SizeClass::of(settings, event);
    (!is_expired && !is_outdated).then(|| ReturningEvent {
        needs_space: matches!(class, Some(SizeClass::Own | SizeClass::Stranger))
            && !settings.keeps_forever(event.kind(), event.owner()),
        class,
        created_at: Reverse(event.created_at()),
        id: Reverse(event.id()),
        bytes: event.json().len() as u64,
        case,
    })
}

/// Restores events, and returns their number. An event that a ban hides moves into that ban's case instead,
/// so that it never appears.
async fn restore(node: &Node, ids: &[EventId]) -> Result<u64, Error> {
    let mut unbanned = ids.to_vec();
    if let Some(quarantine) = node
        .store
        .quarantine()
        .filter(|_| !node.settings().stored.bans.is_empty())
    {
        let targets = esker_events_api::Targets {
            ids: ids.to_vec(),
            addresses: Vec::new(),
        };
        for held in quarantine.find(targets).await? {
            if let Some(ban) = held.event().and_then(|event| node.settings().ban_hiding(&event)) {
                // The ban's case gets another event, so the time in which it can be undone starts again.
                crate::services::moderation::restart_undo_period(node, ban)
                    .await
                    .map_err(engine_error)?;
                quarantine.release(vec![held.id], Destination::Case(ban)).await?;
                unbanned.retain(|id| *id != held.id);
            }
        }
    }

    if unbanned.is_empty() {
        return Ok(0);
    }
    node.restore_quarantined(unbanned).await.map_err(engine_error)
}
