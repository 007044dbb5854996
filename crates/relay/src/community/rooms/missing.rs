//! Holds back the answers that may belong to a private room of another relay, which this relay lacks (RELAY-119).
//!
//! The events of such a room are refused, so the store would never learn the room of their answers, and serve them to everybody.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use esker_events_api::audience;
use esker_events_sync::Screen;
use esker_nostr::{Event, EventFields as _, Filter};
use tokio::{sync::Mutex, time::Instant};

use super::{Flag, Rooms, VALUES_AT_ONCE, room_of};
use crate::{
    kinds::{PUT_USER, REPORT, ROOM_CONTROL, ROOM_METADATA},
    node::Node,
    other_relay::OtherRelay,
};

/// The pause after a question that has failed.
const PAUSE: Duration = Duration::from_mins(1);
/// The most unknown rooms for which the other relay is asked again.
const SURPRISES: usize = 1_000;

struct MissingRooms {
    node: Arc<Node>,
    source: OtherRelay,
    known: Mutex<Known>,
}

#[derive(Default)]
struct Known {
    /// A private room that the other relay lets the key read. The outer `None` means that it is still to be asked.
    answer: Option<Result<Option<String>, (Instant, String)>>,
    /// Whether each of its rooms is private.
    is_private: HashMap<String, bool>,
    /// The unknown rooms whose events have caused a new question.
    surprises: HashSet<String>,
}

impl Known {
    /// Has the question asked again, if it has found no room.
    fn forget_none(&mut self) {
        self.answer.take_if(|answer| matches!(answer, Ok(None)));
    }
}

/// True if only those who read a room get this event of it. Others still find the events about their own membership, and their reports.
fn is_inside(event: &Event) -> bool {
    !ROOM_CONTROL.contains(&event.kind()) && event.kind() != REPORT
}

/// Adds this rule to a screen.
pub(super) fn screen(node: &Arc<Node>, source: OtherRelay, inner: Screen) -> Screen {
    let rule = Arc::new(MissingRooms {
        node: Arc::clone(node),
        source,
        known: Mutex::default(),
    });
    Arc::new(move |event: Arc<Event>| {
        let (rule, inner) = (Arc::clone(&rule), Arc::clone(&inner));
        Box::pin(async move {
            if rule.node.settings().rules.has_rooms {
                rule.admits(&event).await?;
            }
            inner(event).await
        })
    })
}

impl MissingRooms {
    fn lacks(&self, id: &str) -> bool {
        self.node.part::<Rooms>().get(id).is_none()
    }

    async fn admits(&self, event: &Event) -> Result<(), String> {
        if let Some(id) = room_of(event).filter(|id| self.lacks(id)) {
            let mut known = self.known.lock().await;
            match known.is_private.get(id).copied() {
                Some(true) if is_inside(event) => known.answer = Some(Ok(Some(id.to_owned()))),
                // The key may have joined it since.
                Some(true) if event.kind() == PUT_USER => known.forget_none(),
                None if known.surprises.len() < SURPRISES && known.surprises.insert(id.to_owned()) => {
                    known.forget_none();
                }
                _ => {}
            }
        }
        let is_answer = audience::answered(event).next().is_some();
        let Some(audiences) = self.node.store.audiences().filter(|_| is_answer) else {
            return Ok(());
        };
        let refusal = match self.missing_room().await {
            Ok(None) => return Ok(()),
            Ok(Some(id)) => format!(
                "blocked: this answer may belong to the private room {id:?}, which this relay lacks; `esker room move-in` makes it"
            ),
            Err(reason) => format!("error: cannot ask the other relay for its private rooms: {reason}"),
        };
        let answered = audience::Answered::by(audiences, event).await;
        let answered = answered.map_err(|error| format!("error: {error}"))?;
        answered.is_known.then_some(()).ok_or(refusal)
    }

    async fn missing_room(&self) -> Result<Option<String>, String> {
        let mut known = self.known.lock().await;
        let valid = known.answer.take().filter(|answer| match answer {
            Ok(room) => room.as_deref().is_none_or(|id| self.lacks(id)),
            Err((failed, _)) => failed.elapsed() < PAUSE,
        });
        let answer = match valid {
            Some(answer) => answer,
            None => (self.ask(&mut known.is_private).await).map_err(|reason| (Instant::now(), reason)),
        };
        known.answer.insert(answer).clone().map_err(|(_, reason)| reason)
    }

    /// Looks for such a room.
    async fn ask(&self, rooms: &mut HashMap<String, bool>) -> Result<Option<String>, String> {
        let metadata = Filter::default().kinds([ROOM_METADATA]);
        let flag = Flag::NAMES[Flag::Private as usize];
        let lists = Box::pin(self.source.find(vec![metadata])).await?;
        let has_flag = |list: &Event| list.tags().any(|tag| tag.name() == flag);
        rooms.clear();
        for list in &lists {
            // Anybody may have signed a second description.
            *rooms.entry(list.identifier().to_owned()).or_default() |= has_flag(list);
        }
        let missing = rooms
            .iter()
            .filter(|(id, is_private)| **is_private && self.lacks(id));
        let private: Vec<_> = missing.map(|(id, _)| id.clone()).collect();
        if private.is_empty() {
            return Ok(None);
        }
        let newest = |ids: &[String]| {
            let filter = Filter::default().tag('h', ids.iter().map(String::as_str));
            filter.limit(500)
        };
        let events = Box::pin(
            self.source
                .find(private.chunks(VALUES_AT_ONCE).map(newest).collect()),
        )
        .await?;
        let inside = events.iter().filter(|event| is_inside(event));
        Ok(inside
            .filter_map(room_of)
            .find(|id| private.iter().any(|own| own == id))
            .map(str::to_owned))
    }
}
