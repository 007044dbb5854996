//! Carries out bans: moves their events into the quarantine, and from there back or away (RELAY-35).
//!
//! Each step compares the store with the newest settings, so a node that takes over needs no saved position.

use std::{collections::BTreeMap, mem::take, sync::Arc, time::Duration};

use esker_events_api::{
    Change, Filters, Observing, PageLimits, Quarantine, Query,
    quarantine::{Case, Destination},
};
use esker_nostr::{Canonical, EventFields, EventId, Filter};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::{Service, ServiceError};
use crate::{
    node::Node,
    services::hooks::restored,
    settings::{Effect, Hold, Record, Settings, Target},
};

/// The events that one commit moves. Other writes wait for at most one slice.
const SLICE: PageLimits = PageLimits {
    events: 125,
    bytes: 1 << 20,
    time: Duration::from_millis(10),
};

/// The bans whose events are looked for with one query.
const AT_ONCE: usize = 300;

/// The seconds between two looks for cases whose time is over.
const PAUSE: i64 = 600;

type Result<T> = std::result::Result<T, ServiceError>;

pub(crate) fn service() -> Service {
    Service::on_leader("moderation", run)
}

async fn run(node: Arc<Node>) -> Result<()> {
    let late = Arc::new(Late::default());
    let _observing = late.watch(&node);
    let moderation = Moderation(&node);
    loop {
        let looked_with = node.snapshot();
        moderation.carry_out_pending().await?;
        let targets: Vec<_> = node
            .settings()
            .stored
            .bans
            .values()
            .map(|ban| ban.target)
            .collect();
        for targets in targets.chunks(AT_ONCE) {
            moderation.hide(targets).await?;
        }
        let mut next_look = i64::MIN;
        loop {
            if node.clock.now() >= next_look {
                next_look = node.clock.now().saturating_add(PAUSE);
                moderation.look_at_cases().await?;
            }
            let has_news = |settings: &Settings| {
                !settings.stored.pending.is_empty() || settings.may_hide_more_than(&looked_with)
            };
            tokio::select! {
                settings = node.wait_for(has_news) => {
                    if settings.may_hide_more_than(&looked_with) {
                        break;
                    }
                    moderation.carry_out_pending().await?;
                }
                () = late.news.notified() => {
                    let targets = take(&mut *late.targets.lock());
                    for targets in targets.chunks(AT_ONCE) {
                        moderation.hide(targets).await?;
                    }
                }
                () = node.clock.sleep_until(next_look) => {}
            }
        }
    }
}

/// Banned events that were stored anyway: by a node that did not know of the ban yet, or by an import.
#[derive(Default)]
struct Late {
    targets: Mutex<Vec<Target>>,
    news: Notify,
}

impl Late {
    fn watch(self: &Arc<Self>, node: &Arc<Node>) -> Observing {
        let (late, observer) = (Arc::clone(self), Arc::clone(node));
        Observing::new(&node.store, move |changes| {
            let settings = observer.settings();
            for change in changes {
                if let Change::Accepted(accepted) = change
                    && settings.hides(&*accepted.event).is_some()
                {
                    late.targets.lock().push(Target::Event(accepted.event.id()));
                    late.news.notify_one();
                }
            }
        })
    }
}

/// The work of the node or command that holds the leader lock.
pub(crate) struct Moderation<'n>(pub(crate) &'n Node);

impl Moderation<'_> {
    /// Carries out the changes that nobody has carried out yet, in order, and records how many events each has reached.
    pub(crate) async fn carry_out_pending(&self) -> Result<()> {
        let node = self.0;
        // The leader before this one may have finished some.
        node.read_changes().await?;
        while let Some((change, effect)) = first_pending(&node.settings()) {
            let events = match effect {
                Effect::Hide(case) => {
                    let target = node.settings().stored.bans.get(&case).map(|ban| ban.target);
                    let removed = self.hide(target.as_slice()).await?;
                    // Another leader may have begun the work.
                    let held = cases(self.0).await?.into_iter().find(|held| held.number == case);
                    held.map_or(removed, |held| held.events)
                }
                Effect::Restore(case) => self.empty(case, false).await?.restored,
                Effect::Purge(case) => self.purge(case).await?,
            };
            let at = node.clock.now();
            node.publish([Record::Done { change, events, at }]).await?;
        }
        Ok(())
    }

    /// Deletes the events of a ban forever, and returns their number.
    async fn purge(&self, case: i64) -> Result<u64> {
        let target = self.0.settings().stored.bans.get(&case).map(|ban| ban.target);
        // An import may have added some, and the ban of its author may hold a banned event.
        self.hide(target.as_slice()).await?;
        let elsewhere = match (target, self.0.store.quarantine()) {
            (Some(Target::Event(id)), Some(quarantine)) => {
                quarantine.release(vec![id], Destination::Nowhere).await?
            }
            _ => 0,
        };
        Ok(elsewhere + self.empty(case, false).await?.deleted)
    }

    /// Deletes the cases whose time is over, and restores those whose ban has lapsed without a change.
    async fn look_at_cases(&self) -> Result<()> {
        let cases = cases(self.0).await?;
        // A case must not be newer than the settings that decide about it.
        self.0.read_changes().await?;
        for case in cases {
            let is_pending = |effect: &Effect| matches!(effect, Effect::Restore(of) | Effect::Purge(of) if *of == case.number);
            if !self.0.settings().stored.pending.values().any(is_pending) {
                self.empty(case.number, true).await?;
            }
        }
        Ok(())
    }

    /// Takes the events of these targets out of the store, as far as the settings hide them. Returns their number.
    async fn hide(&self, targets: &[Target]) -> Result<u64> {
        let (node, mut hidden) = (self.0, 0);
        let mut next = Some(Query::new(filters(targets)).with_limits(SLICE));
        while let Some(query) = next {
            // The time budget is for the queries of clients.
            let spent = Duration::ZERO;
            let page = node.store.page(Query { spent, ..query }).await?;
            let (settings, mut by_case) = (node.snapshot(), BTreeMap::<i64, Vec<EventId>>::new());
            for event in page.events.iter().map(|json| Canonical::new(json)) {
                if let Some(case) = settings.hides(&event) {
                    by_case.entry(case).or_default().push(event.id());
                }
            }
            for (case, ids) in by_case {
                hidden += match node.store.quarantine() {
                    Some(quarantine) => {
                        self.renew(case).await?;
                        quarantine.hold(case, ids).await?
                    }
                    None => {
                        node.store
                            .delete(Filters::from([Filter::default().ids(ids)]))
                            .await?
                    }
                };
            }
            next = page.next;
        }
        Ok(hidden)
    }

    /// Starts the time for undoing a ban again, if an older ban has found more events.
    async fn renew(&self, case: i64) -> Result<()> {
        let (settings, at) = (self.0.snapshot(), self.0.clock.now());
        let is_old = settings
            .stored
            .bans
            .get(&case)
            .is_some_and(|ban| ban.held_at < at - PAUSE);
        if is_old && !settings.stored.pending.contains_key(&case) {
            self.0
                .publish([Record::Done {
                    change: case,
                    events: 0,
                    at,
                }])
                .await?;
        }
        Ok(())
    }

    /// Releases the events of a case, as long as the settings want that. Only the relay's own configuration says when a
    /// case expires, so a command does not decide that.
    async fn empty(&self, case: i64, may_expire: bool) -> Result<Released> {
        let (node, mut released) = (self.0, Released::default());
        let Some(quarantine) = node.store.quarantine() else {
            return Ok(released);
        };
        loop {
            let is_lifted = match node.settings().hold(case) {
                Hold::Lifted => true,
                Hold::Purged => false,
                Hold::Until(end) if may_expire && end <= node.clock.now() => false,
                Hold::Until(_) => return Ok(released),
            };
            if !self
                .release_slice(quarantine, case, is_lifted, &mut released)
                .await?
            {
                return Ok(released);
            }
        }
    }

    /// Releases the first events of a case, and returns whether there were any.
    async fn release_slice(
        &self,
        quarantine: &dyn Quarantine,
        case: i64,
        is_lifted: bool,
        released: &mut Released,
    ) -> Result<bool> {
        let slice = quarantine.read(case, 0, SLICE).await?;
        let (settings, mut by_ban) = (self.0.snapshot(), BTreeMap::<Option<i64>, Vec<EventId>>::new());
        for held in &slice {
            // An event that another ban hides must not appear even for a moment.
            let other = held
                .event()
                .filter(|_| is_lifted)
                .and_then(|event| settings.hides(&event));
            by_ban.entry(other).or_default().push(held.id);
        }
        for (other, ids) in by_ban {
            match other {
                Some(other) => {
                    self.renew(other).await?;
                    quarantine.release(ids, Destination::Case(other)).await?;
                }
                None if is_lifted => {
                    restored::announce(self.0, &ids).await?;
                    released.restored += quarantine.release(ids, Destination::Store).await?;
                }
                None => released.deleted += quarantine.release(ids, Destination::Nowhere).await?,
            }
        }
        if is_lifted && slice.is_empty() {
            restored::announce(self.0, &[]).await?;
        }
        Ok(!slice.is_empty())
    }
}

#[derive(Default)]
struct Released {
    restored: u64,
    deleted: u64,
}

fn first_pending(settings: &Settings) -> Option<(i64, Effect)> {
    let first = settings.stored.pending.first_key_value();
    first.map(|(change, effect)| (*change, *effect))
}

/// The filters for all events of these targets.
fn filters(targets: &[Target]) -> [Filter; 2] {
    let (mut authors, mut ids) = (Vec::new(), Vec::new());
    for target in targets {
        match *target {
            Target::Author(key) => authors.push(key),
            Target::Event(id) => ids.push(id),
        }
    }
    [Filter::default().authors(authors), Filter::default().ids(ids)]
}

/// The number of stored events that a ban of these targets would hide. `None` if they have more than `most` events.
pub(crate) async fn count(
    node: &Node,
    targets: &[Target],
    most: Option<u64>,
) -> std::result::Result<Option<u64>, esker_events_api::Error> {
    let limit = most.map(|most| most + 1);
    let all = filters(targets).map(|filter| Filter { limit, ..filter });
    let requests = all
        .clone()
        .map(|filter| filter.kinds([esker_nostr::kind::DELETION, esker_nostr::kind::VANISH]));
    let all = node.store.count(all.into()).await?;
    if most.is_some_and(|most| all > most) {
        return Ok(None);
    }
    Ok(Some(all.saturating_sub(node.store.count(requests.into()).await?)))
}

/// The number of hidden events that purging these cases would delete.
pub(crate) async fn count_held(
    node: &Node,
    numbers: &[i64],
) -> std::result::Result<u64, esker_events_api::Error> {
    let (all, mut events) = (cases(node).await?, 0);
    for case in numbers {
        let target = node.settings().stored.bans.get(case).map(|ban| ban.target);
        events += match target.and_then(Target::event) {
            Some(id) => node.find(id).await?.map_or(0, |_| 1),
            None => all
                .iter()
                .find(|held| held.number == *case)
                .map_or(0, |held| held.events),
        };
    }
    Ok(events)
}

/// The cases that have events. A store without a quarantine has none.
pub(crate) async fn cases(node: &Node) -> std::result::Result<Vec<Case>, esker_events_api::Error> {
    match node.store.quarantine() {
        Some(quarantine) => quarantine.cases().await,
        None => Ok(Vec::new()),
    }
}

#[cfg(test)]
pub(super) mod tests;
