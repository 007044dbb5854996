//! Gives each event of a batch of inserts its *audience*, the room (NIP-29 group) that it belongs to (STORE-A01 to
//! A03). An event without an audience is *public*. [`Assignment`] makes the decisions and does no I/O. This file runs
//! the lookups that it asks for, and writes its result.
//!
//! An *answer*, such as a reply or a reaction, inherits the room of its *targets*, the events that it
//! refers to. An answer may arrive before its target, so a new event can also give stored answers a room. Those are
//! *moved*: removed, and stored again with their audience. A *held* reply has the placeholder room `HELD`, which
//! only its author can read, because its missing parent may belong to a private room.
//!
//! The tag index lists the events under a *key*, the hash of a tag, in the order of their times. It has two *halves*:
//! the events of rooms, including held replies, are indexed under shifted times, below all public events. A lookup from
//! `public_since` on therefore skips the rooms' half.
//!
//! A `seq` is a stored event's row number, which is also its *offset* in the change log. `FileFacts` looks up stored
//! events within the current transaction.

use std::sync::Arc;

use esker_db_sqlite::Error;
use esker_events_api::{
    Reason,
    audience::{Assignment, Half, Moved, Name, PendingMoves, TAG, held::HELD},
};
use esker_nostr::{Canonical, Event, EventFields as _};

use super::{
    Batch, EventResult, EventWriter,
    facts::FileFacts,
    remove::{parse_stored, remove},
};
use crate::audiences;

impl EventWriter {
    /// The key under which the tag index has the held replies.
    pub(super) fn held_key(&self) -> i64 {
        let name: Box<str> = Name::Room(HELD).into();
        self.secret.tag(TAG, &name)
    }

    /// Returns `events` with their audiences, for the caller to store.
    ///
    /// It also moves the stored answers that get a room from these events, and the stored events that `lacking` names
    /// as still needing their audience. The changes and counts of those moves are added to `move_results`.
    pub(super) fn assign(
        &self,
        facts: &FileFacts<'_>,
        (events, lacking): (&[Arc<Event>], &PendingMoves),
        now: i64,
        move_results: &mut Batch,
    ) -> Result<Vec<Arc<Event>>, Error> {
        let mut assignment = Assignment::new(events, lacking);
        let targets = assignment.targets();
        let mut found = Vec::new();
        let mut missing = Vec::new();

        // A public target passes on no room. It matters only if the batch has a reply that is to be held unless its
        // parents exist.
        let needs_public = assignment.needs_public_targets();
        let is_needed = |audience: Option<&str>| needs_public || audience.is_some();
        // Only a public or held event can still get a room.
        let is_unassigned = |audience: Option<&str>| audience.is_none_or(|room| room == HELD);

        // Look up the targets by id and by address. Only those that can affect the batch are parsed.
        for id in targets.ids {
            match facts.json_of(id)? {
                Some(json) if is_needed(Canonical::new(&json).audience().as_deref()) => {
                    found.push(Arc::new(parse_stored(json)?));
                }
                Some(_) => {}
                None => missing.push(id),
            }
        }
        for address in &targets.addresses {
            found.extend(
                read(facts, facts.at_address(address)?, is_needed)?
                    .into_iter()
                    .map(|(_, event)| event),
            );
        }

        // The change log remembers the room of a removed target, or that it was public.
        assignment.add_targets(&found, audiences::of_removed(facts.sql, &missing)?);
        if needs_public {
            assignment.add_removed_public_targets(audiences::removed_in_public(facts.sql, &missing)?);
        }

        // Plan the moves of the events that `lacking` names.
        let named = lacking.ids().iter().filter_map(|id| facts.find(*id).transpose());
        assignment.plan_moves(read(facts, named.collect::<Result<_, _>>()?, is_unassigned)?);

        // Plan the moves of the stored answers. `tags` are the tags that refer to the events which have just got a
        // room. Each pass finds the answers with those tags, and the next pass finds the answers to those answers.
        while let tags @ [_, ..] = &assignment.next_answer_tags()[..] {
            // Held replies are the only events in the rooms' half that can move, so without them that half is skipped.
            // With them, `answers_since` includes it for the tags that name an event by id.
            let has_held = facts.may_have_key(self.held_key())?;
            let (public_since, _) = Half::Public.times(i64::MIN, i64::MAX);

            let mut seqs = Vec::new();
            for (name, value) in tags {
                let since = if has_held {
                    Assignment::answers_since(*name)
                } else {
                    public_since
                };
                seqs.extend(facts.with_key(self.secret.tag(*name, value), since)?);
            }
            assignment.plan_moves(read(facts, seqs, is_unassigned)?);
        }

        // A move is a removal and a new insert, so the event gets a new offset.
        let (moved, events) = assignment.finish();
        for Moved { offset, from, to, .. } in moved {
            let mut done = EventResult::default();
            let tally = &mut done.tally;
            let changes = &mut done.changes;
            remove(
                facts.sql,
                self.secret,
                offset,
                &from,
                (Reason::Erased, now),
                tally,
                changes,
            )?;
            // `keep` stores the event, and enters it in `unflushed.1`, where later lookups of this transaction find it.
            // `None` says that the event is not a request to vanish (NIP-62).
            self.keep(facts.sql, facts.unflushed.1, &to, None, &mut done)?;
            move_results.take(done);
        }
        Ok(events)
    }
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
