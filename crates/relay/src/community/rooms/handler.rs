//! Accepts or refuses the events of rooms (NIP-29, RELAY-57).
//!
//! One write turn checks the authors' rights, and stores the events, the records of their changes and the
//! relay's lists. Each record is stored right before the event that causes it. If the store refuses either of
//! the two, the whole turn fails, so the state never differs from the events.
//!
//! [`RoomRequest::decide`] holds the rules, and returns the edits that an event makes. This file fetches what it needs,
//! and applies the edits to a [`RoomDraft`], so each event of a batch sees the changes of those before it.

use std::{
    collections::{HashMap, HashSet, hash_map::Entry},
    sync::Arc,
};

use esker_db_api::BoxFuture;
use esker_events::Turn;
use esker_events_api::{Outcome, Refused};
use esker_nostr::{Event, EventFields, EventId, Filter, PublicKey, kind};

use super::{
    Edits, RoomDraft, RoomRequest, Rooms, events, may_create, permissions::evidence_filters, room_of,
};
use crate::{
    handlers::{Handled, Handler, HandlerError, Incoming},
    kinds::{
        CREATE_ROOM, DELETE_EVENT, DELETE_ROOM, EDIT_METADATA, JOIN_ROOM, LEAVE_ROOM, REMOVE_USER,
        ROOM_CONTROL, ROOM_CREATORS, ROOM_LISTS, ROOM_RECORD,
    },
    node::Node,
    policy::withdraws_stored,
    reason::PrefixedReason,
    settings::{Operator, Settings, is_withdrawal},
    tags::values,
};

/// Handles the events that name a room, and the kinds that change (`ROOM_CONTROL`) or describe (`ROOM_LISTS`) one.
pub(crate) struct RoomHandler;

impl Handler for RoomHandler {
    fn wants(&self, node: &Node, event: &Event) -> bool {
        let kind = event.kind();
        // If rooms were switched off, take the events of the existing ones in order to refuse them. Otherwise
        // anybody could write to those rooms.
        let settings = node.settings();
        if !settings.rules.has_rooms {
            let rooms = node.part::<Rooms>();
            let hides_all = settings.hides_unknown_rooms();
            return (hides_all || rooms.has_records())
                && room_of(event).is_some_and(|id| hides_all || rooms.get(id).is_some());
        }
        ROOM_CONTROL.contains(&kind)
            || ROOM_LISTS.contains(&kind)
            || kind == ROOM_CREATORS
            || room_of(event).is_some()
    }

    /// The most events that share a turn. Many can, because `RoomBatch` shows each event the effects of earlier ones.
    fn batch(&self) -> usize {
        1024
    }

    fn handle<'a>(
        &'a self,
        node: &'a Node,
        turn: &'a mut Turn<'_>,
        events: &'a [Incoming],
    ) -> BoxFuture<'a, Result<Vec<Handled>, HandlerError>> {
        Box::pin(async move { RoomBatch::begin(node, turn).await?.handle_all(turn, events).await })
    }
}

/// Handles an event that the relay has signed for an operator.
pub(super) async fn handle_own(
    node: &Node,
    turn: &mut Turn<'_>,
    event: Event,
) -> Result<Handled, HandlerError> {
    let batch = RoomBatch {
        is_for_operator: true,
        ..RoomBatch::begin(node, turn).await?
    };
    let incoming = Incoming {
        event: Arc::new(event),
        client: None,
    };
    Ok(batch.handle_all(turn, &[incoming]).await?.remove(0))
}

/// False for a stored event that has expired, or that a ban is about to hide.
pub(super) fn is_in_force(settings: &Settings, event: &Event, now: i64) -> bool {
    settings.ban_hiding(event).is_none() && event.expiration().is_none_or(|end| end > now)
}

/// The events of one write turn, and the decisions about them so far.
struct RoomBatch<'n> {
    node: &'n Node,
    settings: Arc<Settings>,
    draft: RoomDraft<'n>,
    is_disk_full: bool,
    /// True if the relay has signed the events for an operator. They then have an admin's rights.
    is_for_operator: bool,
    /// The events to insert, including the relay's records and notices.
    accepted: Vec<Arc<Event>>,
    /// The ids that this batch's accepted deletion requests name, each with the request's author. An event is withdrawn
    /// only if that author is its own.
    withdrawn: HashSet<(PublicKey, EventId)>,
    /// A cache of query results. A turn does not see its own writes, so each result is valid for the whole
    /// batch.
    query_cache: HashMap<Filter, Vec<Arc<Event>>>,
}

/// An event that a batch has accepted.
struct QueuedEvent {
    /// Its index in [`RoomBatch::accepted`].
    position: usize,
    changes_room: bool,
}

impl QueuedEvent {
    /// Returns the answer to the incoming event with this index. `outcomes` are those of [`RoomBatch::accepted`].
    fn answer(&self, index: usize, event: &Event, outcomes: &[Outcome]) -> Result<Handled, HandlerError> {
        let outcome = outcomes[self.position].clone();

        // The store has refused an event whose record is already written, for example because its author has deleted
        // it. The error rolls the turn back, and the relay handles the other events again.
        if self.changes_room && outcome != Outcome::Stored {
            return Err(Box::new(Refused { index, outcome }));
        }
        // A request to join that changes nothing is stored for the moderators, but NIP-29 demands a refusal.
        let awaits_moderator = !self.changes_room && event.kind() == JOIN_ROOM;
        Ok(if awaits_moderator {
            Handled::Refused(RoomRequest::pending(event).into())
        } else {
            Handled::Inserted(outcome)
        })
    }
}

impl<'n> RoomBatch<'n> {
    async fn begin(node: &'n Node, turn: &mut Turn<'_>) -> Result<Self, HandlerError> {
        Ok(Self {
            draft: RoomDraft::begin(node, turn).await?,
            node,
            settings: node.snapshot(),
            is_disk_full: node.was_full(),
            is_for_operator: false,
            accepted: Vec::new(),
            withdrawn: HashSet::new(),
            query_cache: HashMap::new(),
        })
    }

    /// Decides about each event, stores the accepted ones, and updates the lists.
    async fn handle_all(
        mut self,
        turn: &mut Turn<'_>,
        events: &[Incoming],
    ) -> Result<Vec<Handled>, HandlerError> {
        let mut decisions = Vec::with_capacity(events.len());
        for Incoming { event, .. } in events {
            let decision = self.decide(turn, event).await?;
            decisions.push(decision.map(|edits| self.accept(event, edits)));
        }

        let outcomes = turn.insert_verified(self.accepted.clone()).await?;
        let mut handled = Vec::with_capacity(events.len());
        for (index, decision) in decisions.into_iter().enumerate() {
            handled.push(match decision {
                Ok(queued) => queued.answer(index, &events[index].event, &outcomes)?,
                Err(reason) => Handled::Refused(reason.into()),
            });
        }

        // The loop has checked only the incoming events. Each record must have been stored too.
        let mut all = self.accepted.iter().zip(&outcomes);
        if all.any(|(event, outcome)| event.kind() == ROOM_RECORD && *outcome != Outcome::Stored) {
            return Err("the store refused the record of a room's change".into());
        }

        self.draft.finish(turn).await?;
        Ok(handled)
    }

    /// Applies an event's edits to the draft. Queues their record, the event, and then the relay's notices of who has
    /// joined or left.
    fn accept(&mut self, event: &Arc<Event>, edits: Edits) -> QueuedEvent {
        let notices = self.draft.sign_notices(&edits, event);
        let changes_room = !edits.is_empty();
        if changes_room {
            self.accepted.push(self.draft.sign_record(edits));
        }

        if event.kind() == kind::DELETION {
            let named = values(event, "e").filter_map(EventId::from_hex);
            self.withdrawn.extend(named.map(|id| (event.pubkey(), id)));
        }

        let position = self.accepted.len();
        self.accepted.push(Arc::clone(event));
        self.accepted.extend(notices);
        QueuedEvent {
            position,
            changes_room,
        }
    }

    /// Returns the edits that an event makes, or the reason for refusing it. The outer error fails the whole turn.
    async fn decide(
        &mut self,
        turn: &mut Turn<'_>,
        event: &Event,
    ) -> Result<Result<Edits, PrefixedReason>, HandlerError> {
        // A write turn may use the disk space that is reserved for moderation (DB-20). On a full disk, only
        // moderation and withdrawals may therefore pass.
        let moderates = matches!(
            event.kind(),
            REMOVE_USER | EDIT_METADATA | DELETE_EVENT | DELETE_ROOM | LEAVE_ROOM
        );
        if self.is_disk_full && !moderates && !is_withdrawal(event.kind()) {
            return Ok(Err(PrefixedReason::error("the disk is full")));
        }

        let evidence = self.fetch_evidence(event).await?;
        let rules = &self.settings.rules;
        let request = RoomRequest {
            event,
            rooms: &|id| self.draft.get(id),
            is_relay_admin: self.is_for_operator || self.settings.is_admin(Operator::Key(event.pubkey())),
            keeps_private: rules.keeps_rooms_private,
            max_age_secs: rules.room_max_age_secs,
            evidence: &evidence,
            now: self.draft.now,
        };
        let decision = if rules.has_rooms || self.is_for_operator {
            request.decide()
        } else {
            Err(PrefixedReason::blocked(RoomRequest::SWITCHED_OFF))
        };

        Ok(match (decision, room_of(event)) {
            (Ok(edits), Some(id)) if event.kind() == CREATE_ROOM => self
                .creation_refusal(turn, event, id)
                .await?
                .map_or(Ok(edits), Err),
            // A withdrawal that covers a stored event passes even if the room's rules refuse it, because authors can
            // always delete their events (RELAY-36). It makes no edits.
            (Err(_), _) if is_withdrawal(event.kind()) && withdraws_stored(self.node, event).await? => {
                Ok(Vec::new())
            }
            (decision, _) => decision,
        })
    }

    /// Returns the other events that the decision about `event` depends on, including those of this batch. Examples are
    /// the events that a moderator wants to delete, and the invite whose code a request to join presents.
    async fn fetch_evidence(&mut self, event: &Event) -> Result<Vec<Arc<Event>>, HandlerError> {
        let room = room_of(event).and_then(|id| Some((id, self.draft.get(id)?)));
        let filters = room.map_or_else(Vec::new, |(id, room)| {
            evidence_filters(event, id, &room, self.draft.now)
        });
        if filters.is_empty() {
            return Ok(Vec::new());
        }

        // The store does not show this batch's events yet, so they are matched in memory.
        let is_wanted = |fresh: &&Arc<Event>| filters.iter().any(|filter| filter.matches(&***fresh));
        let mut events: Vec<_> = self.accepted.iter().filter(is_wanted).cloned().collect();

        for filter in filters {
            let stored = match self.query_cache.entry(filter) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(new) => {
                    let found = events::with_audiences(&*self.node.store, new.key().clone()).await?;
                    new.insert(found.into_iter().map(Arc::new).collect())
                }
            };
            events.extend(stored.iter().cloned());
        }

        // Expired, banned and withdrawn events do not count, except as the targets of a moderator's deletion.
        if event.kind() != DELETE_EVENT {
            events.retain(|event| {
                is_in_force(&self.settings, event, self.draft.now)
                    && !self.withdrawn.contains(&(event.pubkey(), event.id()))
            });
        }
        Ok(events)
    }

    /// Returns the reason why a room cannot be created, if there is one.
    async fn creation_refusal(
        &self,
        turn: &mut Turn<'_>,
        event: &Event,
        id: &str,
    ) -> Result<Option<PrefixedReason>, HandlerError> {
        let most = self.settings.rules.rooms_max;
        if !may_create(&self.settings, event.pubkey()) {
            return Ok(Some(PrefixedReason::restricted(
                "you may not create groups on this relay",
            )));
        }
        if self.draft.room_count >= most {
            let detail = format!("this relay hosts at most {most} groups");
            return Ok(Some(PrefixedReason::blocked(detail)));
        }

        // Refuse an id that stored events already name, for example from before the relay hosted rooms. The creator
        // would otherwise become the admin of those events.
        let earlier = turn.query([Filter::default().tag('h', [id]).limit(1)]).await?;
        Ok(earlier
            .first()
            .map(|_| PrefixedReason::duplicate(RoomRequest::TAKEN)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::{
        Subject,
        tests::{NOW, ban, event, key, settings},
    };

    #[test]
    fn relay_56_a_ban_ends_an_invite_before_the_leader_has_moved_it() {
        let invite = event(1, 9009, 0, &[]);
        for (change, holds) in [
            (ban(Subject::Author, &key(1)), false),
            (ban(Subject::Event, &invite.id()), false),
            (ban(Subject::Author, &key(2)), true),
        ] {
            assert_eq!(is_in_force(&settings(|_| {}).with([change]), &invite, NOW), holds);
        }
    }
}
