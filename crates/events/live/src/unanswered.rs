//! The events that a client has published and whose `OK` is not queued yet (LIVE-18).
//!
//! A client must get the `OK` for its own event before any of its subscriptions delivers that event. So the
//! connection announces the event before it is stored. Each outgoing frame that carries it is then kept in this
//! structure until the `OK`, its answer, is queued.
//!
//! A frame's [head](Frame::head) identifies its subscription. The frames of a subscription to changes also have the
//! event's offset in their heads, so [`Unanswered::wait`] searches by prefix.

use std::{collections::BTreeMap, ops::Bound, sync::Arc};

use esker_nostr::{Canonical, EventFields, EventId};
use tokio::sync::oneshot;

use crate::Frame;

/// The announced events of one connection, with the frames that wait for their answers.
#[derive(Default)]
pub(crate) struct Unanswered {
    events: BTreeMap<EventId, Announced>,
    /// The number of frames that wait.
    frames: usize,
    /// The subscriptions whose frames wait, by head.
    subscriptions: BTreeMap<Arc<str>, WaitingFrames>,
}

/// The number of waiting frames with one head.
#[derive(Default)]
struct WaitingFrames {
    frames: usize,
    /// Dropped when no frame waits any more, which its receiver notices.
    until: Option<oneshot::Sender<()>>,
}

/// An announced event, with the frames that carry it.
#[derive(Default)]
struct Announced {
    /// The number of answers to come. A client may send an event twice.
    answers: usize,
    frames: Vec<Frame>,
}

impl Unanswered {
    /// Makes the frames of an event wait for its answer.
    pub(crate) fn announce(&mut self, id: EventId) {
        self.events.entry(id).or_default().answers += 1;
    }

    /// Keeps a frame that has to wait, and returns any other.
    pub(crate) fn hold(&mut self, frame: Frame) -> Option<Frame> {
        if !self.events.is_empty()
            && let Frame::Event { head, body, .. } = &frame
            && let Some(event) = self.events.get_mut(&Canonical::new(body).id())
        {
            self.frames += 1;
            self.subscriptions.entry(Arc::clone(head)).or_default().frames += 1;
            event.frames.push(frame);
            return None;
        }
        Some(frame)
    }

    /// Notes one answer, and returns the frames that waited for it.
    pub(crate) fn answer(&mut self, id: EventId) -> Vec<Frame> {
        let Some(event) = self.events.get_mut(&id) else {
            return Vec::new();
        };

        let frames = std::mem::take(&mut event.frames);
        event.answers -= 1;
        if event.answers == 0 {
            self.events.remove(&id);
        }

        self.frames -= frames.len();
        for frame in &frames {
            if let Frame::Event { head, .. } = frame
                && let Some(waiting) = self.subscriptions.get_mut(head)
            {
                waiting.frames -= 1;
                if waiting.frames == 0 {
                    self.subscriptions.remove(head);
                }
            }
        }
        frames
    }

    /// The number of frames that wait.
    pub(crate) fn frames(&self) -> usize {
        self.frames
    }

    /// Finds the first head that starts with `head` and has waiting frames. The receiver resolves once those
    /// frames are released. An earlier receiver for that head resolves now.
    pub(crate) fn wait(&mut self, head: &str) -> Option<oneshot::Receiver<()>> {
        let from = (Bound::Included(head), Bound::Unbounded);
        let (found, waiting) = self.subscriptions.range_mut::<str, _>(from).next()?;
        if !found.starts_with(head) {
            return None;
        }

        let (until, ended) = oneshot::channel();
        waiting.until = Some(until);
        Some(ended)
    }

    /// `true` if no event is announced.
    pub(crate) fn is_empty(&self) -> bool {
        self.events.is_empty()
    }
}
