//! The events of rooms (NIP-29): one commit has the check of rights, the events, the new state and the relay's lists (RELAY-57).

use std::sync::Arc;

use esker_db_api::BoxFuture;
use esker_events_api::{Outcome, Refused};
use esker_events_turn::Turn;
use esker_nostr::{Event, EventFields, EventId, Filter};

use super::{Edits, Request, RoomDraft, Rooms, may_create, room_of};
use crate::{
    handlers::{Handled, Handler, HandlerError, Incoming},
    kinds::{
        CREATE_ROOM, DELETE_EVENT, DELETE_ROOM, EDIT_METADATA, LEAVE_ROOM, REMOVE_USER, ROOM_CONTROL,
        ROOM_CREATORS, ROOM_LISTS, ROOM_RECORD,
    },
    node::Node,
    policy::withdraws_stored,
    settings::{Operator, Settings, is_withdrawal},
    tags::values,
};

pub(crate) struct RoomHandler;

impl Handler for RoomHandler {
    fn wants(&self, node: &Node, event: &Event) -> bool {
        let kind = event.kind();
        // Rooms that were switched off take no events, or anybody could write to them.
        if !node.settings().rules.has_rooms {
            let rooms = node.part::<Rooms>();
            return rooms.has_records() && room_of(event).is_some_and(|id| rooms.get(id).is_some());
        }
        ROOM_CONTROL.contains(&kind)
            || ROOM_LISTS.contains(&kind)
            || kind == ROOM_CREATORS
            || room_of(event).is_some()
    }

    fn batch(&self) -> usize {
        1024
    }

    fn handle<'a>(
        &'a self,
        node: &'a Node,
        turn: &'a mut Turn<'_>,
        events: &'a [Incoming],
    ) -> BoxFuture<'a, Result<Vec<Handled>, HandlerError>> {
        Box::pin(async move {
            let draft = RoomDraft::begin(node, turn).await?;
            let batch = Batch {
                node,
                settings: node.snapshot(),
                draft,
                is_full: node.was_full(),
                accepted: Vec::new(),
            };
            batch.run(turn, events).await
        })
    }
}

struct Batch<'n> {
    node: &'n Node,
    settings: Arc<Settings>,
    draft: RoomDraft<'n>,
    is_full: bool,
    /// The events to insert, the relay's own among them.
    accepted: Vec<Arc<Event>>,
}

impl Batch<'_> {
    async fn run(mut self, turn: &mut Turn<'_>, events: &[Incoming]) -> Result<Vec<Handled>, HandlerError> {
        // For each event: its place among the accepted ones and whether it changes a room, or the reason for its refusal.
        let mut decisions = Vec::with_capacity(events.len());
        for Incoming { event, .. } in events {
            let decision = self.decide(turn, event).await?;
            decisions.push(decision.map(|edits| self.accept(event, edits)));
        }
        let outcomes = turn.insert_verified(self.accepted.clone()).await?;
        let mut answers = Vec::with_capacity(events.len());
        for (index, decision) in decisions.into_iter().enumerate() {
            answers.push(match decision {
                // Its record is written already, for example although its author has deleted it.
                Ok((place, true)) if outcomes[place] != Outcome::Stored => {
                    return Err(Box::new(Refused {
                        index,
                        outcome: outcomes[place].clone(),
                    }));
                }
                Ok((place, _)) => Handled::Inserted(outcomes[place].clone()),
                Err(reason) => Handled::Refused(reason.into()),
            });
        }
        let mut all = self.accepted.iter().zip(&outcomes);
        if all.any(|(event, outcome)| event.kind() == ROOM_RECORD && *outcome != Outcome::Stored) {
            return Err("the store refused the record of a room's change".into());
        }
        self.draft.finish(turn).await?;
        Ok(answers)
    }

    fn accept(&mut self, event: &Arc<Event>, edits: Edits) -> (usize, bool) {
        let (own, changes) = (self.draft.confirm(&edits, event), !edits.is_empty());
        if changes {
            self.accepted.push(self.draft.edit(edits));
        }
        let place = self.accepted.len();
        self.accepted.push(Arc::clone(event));
        self.accepted.extend(own);
        (place, changes)
    }

    async fn decide(
        &self,
        turn: &mut Turn<'_>,
        event: &Event,
    ) -> Result<Result<Edits, String>, HandlerError> {
        // A turn may use the room that is kept for moderation (DB-20).
        let moderates = matches!(
            event.kind(),
            REMOVE_USER | EDIT_METADATA | DELETE_EVENT | DELETE_ROOM | LEAVE_ROOM
        );
        if self.is_full && !moderates && !is_withdrawal(event.kind()) {
            return Ok(Err("error: the disk is full".into()));
        }
        let mut targets = Vec::new();
        if event.kind() == DELETE_EVENT {
            let ids: Vec<_> = values(event, "e").filter_map(EventId::from_hex).collect();
            let fresh = self.accepted.iter().filter(|fresh| ids.contains(&fresh.id()));
            targets.extend(fresh.map(|fresh| Event::clone(fresh)));
            targets.extend(turn.query([Filter::default().ids(ids)]).await?);
        }
        let rules = &self.settings.rules;
        let request = Request {
            event,
            rooms: &|id| self.draft.get(id),
            is_operator: self.settings.is_admin(Operator::Key(event.pubkey())),
            keeps_private: rules.keeps_rooms_private,
            targets: &targets,
            now: self.draft.now,
        };
        let decision = if rules.has_rooms {
            request.decide()
        } else {
            Err("blocked: this relay no longer hosts groups".into())
        };
        Ok(match (decision, room_of(event)) {
            (Ok(edits), Some(id)) if event.kind() == CREATE_ROOM => {
                self.check_creation(turn, event, id).await?.map_or(Ok(edits), Err)
            }
            // An author can always withdraw (RELAY-36).
            (Err(_), _) if is_withdrawal(event.kind()) && withdraws_stored(self.node, event).await? => {
                Ok(Vec::new())
            }
            (decision, _) => decision,
        })
    }

    /// The reason why a room cannot be created, if there is one.
    async fn check_creation(
        &self,
        turn: &mut Turn<'_>,
        event: &Event,
        id: &str,
    ) -> Result<Option<String>, HandlerError> {
        let most = self.settings.rules.rooms_max;
        if !may_create(&self.settings, event.pubkey()) {
            return Ok(Some("restricted: you may not create groups on this relay".into()));
        }
        if self.draft.rooms >= most {
            return Ok(Some(format!("blocked: this relay hosts at most {most} groups")));
        }
        // Its creator would become the admin of events that were stored before the relay hosted rooms.
        let earlier = turn.query([Filter::default().tag('h', [id]).limit(1)]).await?;
        Ok(earlier.first().map(|_| Request::TAKEN.into()))
    }
}
