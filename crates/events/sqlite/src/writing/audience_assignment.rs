//! Gives each event of a batch of inserts its audience (STORE-A01 to A03). [`Assignment`] makes the decisions and does
//! no I/O. This file makes the lookups that it asks for, and writes its result.
//!
//! Held replies are in the rooms' half of the tag index. A lookup from `public_since` on skips that half.

use std::sync::Arc;

use esker_db_sqlite::Error;
use esker_events_api::{
    Reason,
    audience::{Assignment, FoundTargets, Half, Moved, Name, PendingMoves, TAG, TargetLookup, held::HELD},
};
use esker_nostr::{Canonical, Event, EventFields as _};

use super::{AppliedChanges, Batch, BatchInsert, facts::FileFacts, remove::parse_stored};
use crate::audiences;

impl BatchInsert<'_> {
    /// The key under which the tag index has the held replies.
    pub(super) fn held_key(&self) -> i64 {
        let name: Box<str> = Name::Room(HELD).into();
        self.shared.secret.tag(TAG, &name)
    }

    /// Returns `events` with their audiences, for the caller to store.
    ///
    /// It also moves the stored children that get a room from these events, and the stored events that `lacking` names
    /// as still needing their audience. The changes and counts of those moves are added to `move_results`.
    pub(super) fn assign_audiences(
        &self,
        facts: &FileFacts<'_>,
        events: &[Arc<Event>],
        lacking: &PendingMoves,
        move_results: &mut Batch,
    ) -> Result<Vec<Arc<Event>>, Error> {
        let lookup = TargetLookup::new(events, lacking);
        let found = find_targets(facts, &lookup)?;
        let mut assignment = lookup.resolve(found);

        // Only a public or held event can still get a room.
        let is_unassigned = |audience: Option<&str>| audience.is_none_or(|room| room == HELD);

        // Plan the moves of the events that `lacking` names.
        let named = lacking.ids().iter().filter_map(|id| facts.find(*id).transpose());
        assignment.plan_moves(read(facts, named.collect::<Result<_, _>>()?, is_unassigned)?);

        // Plan the moves of the stored children. `tags` are the tags that refer to the events which have just got a
        // room. Each pass finds the children with those tags, and the next pass finds their children.
        while let tags @ [_, ..] = &assignment.next_child_tags()[..] {
            // Held replies are the only events in the rooms' half that can move, so without them that half is skipped.
            // With them, `children_since` includes it for the tags that name an event by id.
            let has_held = facts.may_have_key(self.held_key())?;
            let (public_since, _) = Half::Public.times(i64::MIN, i64::MAX);

            let mut seqs = Vec::new();
            for (name, value) in tags {
                let since = if has_held {
                    Assignment::children_since(*name)
                } else {
                    public_since
                };
                seqs.extend(facts.with_key(self.shared.secret.tag(*name, value), since)?);
            }
            assignment.plan_moves(read(facts, seqs, is_unassigned)?);
        }

        // A move is a removal and a new insert, so the event gets a new offset.
        let (moved, events) = assignment.finish();
        for Moved { offset, from, to, .. } in moved {
            let mut applied = AppliedChanges::default();
            self.remover(facts.sql)
                .remove(offset, &from, Reason::Erased, &mut applied)?;
            self.store_admitted(facts.sql, &to, None, &mut applied)?;
            move_results.absorb(applied);
        }
        Ok(events)
    }
}

/// Looks up the targets by id and by address. Only those that can affect the batch are parsed.
fn find_targets(facts: &FileFacts<'_>, lookup: &TargetLookup) -> Result<FoundTargets, Error> {
    // A public target passes on no room. It matters only if the batch has a reply that is to be held unless its
    // parents exist.
    let needs_public = lookup.needs_public_targets();
    let is_needed = |audience: Option<&str>| needs_public || audience.is_some();

    let targets = lookup.targets();
    let mut found = FoundTargets::default();
    let mut missing = Vec::new();
    for id in targets.ids {
        match facts.json_of(id)? {
            Some(json) if is_needed(Canonical::new(&json).audience().as_deref()) => {
                found.stored.push(Arc::new(parse_stored(json)?));
            }
            Some(_) => {}
            None => missing.push(id),
        }
    }
    for address in &targets.addresses {
        let versions = read(facts, facts.at_address(address)?, is_needed)?;
        found.stored.extend(versions.into_iter().map(|(_, event)| event));
    }

    // The change log remembers the room of a removed target, or that it was public.
    found.removed_from_rooms = audiences::of_removed(facts.sql, &missing)?;
    if needs_public {
        found.removed_in_public = audiences::removed_in_public(facts.sql, &missing)?;
    }
    Ok(found)
}

/// Reads the stored events among `seqs` whose audience passes `is_wanted`.
fn read(
    facts: &FileFacts<'_>,
    mut seqs: Vec<i64>,
    is_wanted: impl Fn(Option<&str>) -> bool,
) -> Result<Vec<(i64, Arc<Event>)>, Error> {
    seqs.sort_unstable();
    seqs.dedup();
    let mut events = Vec::new();
    for seq in seqs {
        // This is `None` if the event is gone, or if a request to vanish hides it.
        let json = facts.vanishing.stored(facts.sql, seq)?;
        if let Some(json) = json.filter(|json| is_wanted(Canonical::new(json).audience().as_deref())) {
            events.push((seq, Arc::new(parse_stored(json)?)));
        }
    }
    Ok(events)
}
