//! Assigns the events of a batch to their rooms, and moves the stored replies that thereby get a room
//! (STORE-A01 to A03). [`Assignment`] decides, and this file makes its look-ups.
//!
//! The audience is part of an event's stored bytes, so a move removes the event and adds it again under a new offset.

use std::{borrow::BorrowMut, collections::HashSet, sync::Arc};

use esker_db_postgres::{Error, OpenTransaction};
use esker_events_api::{
    Reason, Targets,
    audience::{Assignment, FoundTargets, Moved, PendingMoves, TargetLookup},
    keys::id_order,
};
use esker_nostr::{Event, EventFields as _};
use tokio_postgres::types::Type;

use super::{SharedState, WriteTurn, stored};
use crate::{
    audiences::{REMOVED, REMOVED_IN_PUBLIC, event_ids, rooms},
    parameters::Parameters,
    rows::{AT_ADDRESS, WITH_ID},
};

/// Selects the events that have one of the tag keys `$1`. `$2` has the lowest time to search for each tag. `OFFSET 0`
/// and `LIMIT 1` keep the planner from flattening the subqueries, so that each remains a look-up in an index.
const WITH_TAGS: &str = "SELECT found.seq, e.json, e.checksum FROM (SELECT DISTINCT t.seq FROM unnest($1, $2) p (value, since) \
    CROSS JOIN LATERAL (SELECT seq FROM {schema}.event_tags x WHERE x.tag = p.value AND x.time >= p.since OFFSET 0) t) found \
    CROSS JOIN LATERAL (SELECT json, checksum FROM {schema}.events x WHERE x.seq = found.seq LIMIT 1) e";

const SWITCH_ON: &str = "UPDATE {schema}.event_log SET has_audiences = true";

impl SharedState {
    /// Makes the store assign audiences, and moves the stored events in `lacking`, which have none yet, into their
    /// rooms.
    pub(crate) async fn assign(&self, lacking: &PendingMoves) -> Result<(), Error> {
        let mut turn = self.turn().await?;
        turn.switch_on_audiences().await?;
        turn.assign(&[], lacking).await?;
        turn.commit().await
    }

    /// Merges the [spans](esker_events_api::sums) that have become short, because their events have moved into rooms.
    pub(crate) async fn join_sums(&self) -> Result<(), Error> {
        let mut turn = self.turn().await?;
        crate::sums::merge_small(&mut turn.transaction).await?;
        turn.must_commit = true;
        turn.commit().await
    }
}

impl<T: BorrowMut<OpenTransaction> + Send> WriteTurn<'_, T> {
    /// Records in the store that it assigns audiences, unless it does so already.
    pub(super) async fn switch_on_audiences(&mut self) -> Result<(), Error> {
        if !self.has_audiences {
            self.transaction.borrow_mut().query(SWITCH_ON, &[]).await?;
            self.has_audiences = true;
            self.must_commit = true;
            self.shared.note_audiences(true);
        }
        Ok(())
    }

    /// Assigns rooms to the new `events`, and adds the resulting moves to the turn's batch. `lacking` names further
    /// stored events to move, which are known to lack their audience.
    ///
    /// Returns the moved events, and then `events`, both with their new audiences.
    pub(super) async fn assign(
        &mut self,
        events: &[Arc<Event>],
        lacking: &PendingMoves,
    ) -> Result<(Vec<Arc<Event>>, Vec<Arc<Event>>), Error> {
        let lookup = TargetLookup::new(events, lacking);
        let found = self.find_targets(&lookup).await?;
        let mut assignment = lookup.resolve(found);

        let ids = lacking.ids().to_vec();
        let addresses = Vec::new();
        assignment.plan_moves(self.named(&Targets { ids, addresses }).await?);

        // Each pass follows the stored replies one level deeper. `tags` are the tags by which children name the events
        // that have just got a room.
        while let tags @ [_, ..] = &assignment.next_child_tags()[..] {
            let keys: Vec<_> = tags
                .iter()
                .map(|(name, value)| self.shared.secret.tag(*name, value))
                .collect();
            let since: Vec<_> = tags
                .iter()
                .map(|(name, _)| Assignment::children_since(*name))
                .collect();
            let parameters = [(&keys as _, Type::INT8_ARRAY), (&since as _, Type::INT8_ARRAY)];
            let rows = self
                .transaction
                .borrow_mut()
                .query(WITH_TAGS, &parameters)
                .await?;
            assignment.plan_moves(stored::events(&rows, &self.shared.damage)?);
        }

        let (moved, events) = assignment.finish();
        let apply = |Moved { offset, from, to, .. }| {
            self.batch.remove(offset, from, Reason::Erased);
            self.batch.add(Arc::clone(&to));
            to
        };
        Ok((moved.into_iter().map(apply).collect(), events))
    }

    /// Looks up the targets among the stored events, and the missing ones among the removals that the change log
    /// remembers.
    async fn find_targets(&mut self, lookup: &TargetLookup) -> Result<FoundTargets, Error> {
        let targets = lookup.targets();
        let named = self.named(&targets).await?;
        let mut found = FoundTargets {
            stored: named.into_iter().map(|(_, event)| event).collect(),
            ..FoundTargets::default()
        };

        let stored: HashSet<_> = found.stored.iter().map(|event| event.id()).collect();
        let missing = targets.ids.iter().filter(|id| !stored.contains(id));
        let missing: Vec<_> = missing.map(|id| &id.0[..]).collect();
        if !missing.is_empty() {
            let parameters = [(&missing as _, Type::BYTEA_ARRAY)];
            let rows = self.transaction.borrow_mut().query(REMOVED, &parameters).await?;
            found.removed_from_rooms = rooms(&rows);
            if lookup.needs_public_targets() {
                let rows = self
                    .transaction
                    .borrow_mut()
                    .query(REMOVED_IN_PUBLIC, &parameters)
                    .await?;
                found.removed_in_public = event_ids(&rows);
            }
        }
        Ok(found)
    }

    /// Returns the stored events with these ids and addresses, each with its offset. Other events may be among them if
    /// their keys collide.
    async fn named(&mut self, Targets { ids, addresses }: &Targets) -> Result<Vec<(i64, Arc<Event>)>, Error> {
        if ids.is_empty() && addresses.is_empty() {
            return Ok(Vec::new());
        }

        let mut parameters = Parameters::default();
        let ids = parameters.bigints(ids.iter().map(|id| id_order(*id)).collect());
        let addresses = addresses
            .iter()
            .map(|address| self.shared.secret.address(address));
        let addresses = parameters.bigints(addresses.collect());
        let sql = format!(
            "SELECT seq, json, checksum FROM unnest({ids}) p (value) CROSS JOIN LATERAL {WITH_ID} x \
             UNION ALL SELECT seq, json, checksum FROM unnest({addresses}) p (value) CROSS JOIN LATERAL {AT_ADDRESS} x"
        );

        let rows = self
            .transaction
            .borrow_mut()
            .query(&sql, &parameters.list())
            .await?;
        stored::events(&rows, &self.shared.damage)
    }
}
