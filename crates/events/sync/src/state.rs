//! The work in progress, which is the same in every mode.

use std::collections::HashMap;

use esker_nostr::{EventId, Filter};

use crate::{
    Status, catch_up::CatchUp, holding::HoldState, outbox::Outbox, peer::Peer, receiver::Receiver,
    sender::Refused, step_loop::LoopTiming, subscription::Subscription, sync_position::SavedPosition,
};

pub(crate) struct State {
    /// The events to transfer. In a client, these are only the downloads, and the app can change them.
    pub(crate) filters: Vec<Filter>,
    pub(crate) peer: Peer,
    pub(crate) timing: LoopTiming,
    pub(crate) catch_up: CatchUp,
    /// True from the first task of a catch-up until its last event is stored.
    pub(crate) is_catching_up: bool,
    /// The last reason for which the catch-up had to wait.
    pub(crate) last_refusal: Option<String>,
    /// Has no filters in a one-shot sync.
    pub(crate) subscription: Subscription,
    /// The time of the last contact with the relay, in unix seconds. Every event that reached the relay before then is
    /// either stored or covered by a task.
    pub(crate) contact: Option<i64>,
    pub(crate) outbox: Outbox,
    /// The events that the relay has refused, so that they are not sent and counted again.
    pub(crate) refused: HashMap<EventId, Refused>,
    pub(crate) receiver: Receiver,
    pub(crate) holding: HoldState,
    pub(crate) saved: SavedPosition,
    pub(crate) status: Status,
}

impl State {
    pub(crate) fn new(peer: Peer) -> Self {
        Self {
            filters: Vec::new(),
            peer,
            timing: LoopTiming::new(),
            catch_up: CatchUp::default(),
            is_catching_up: false,
            last_refusal: None,
            subscription: Subscription::new(Vec::new()),
            contact: None,
            outbox: Outbox::new(),
            refused: HashMap::new(),
            receiver: Receiver::default(),
            holding: HoldState::default(),
            saved: SavedPosition::default(),
            status: Status::default(),
        }
    }

    /// Returns `true` if the relay's new events become known: through the subscription, or by polling if the relay has
    /// refused it.
    pub(crate) fn is_listening(&self) -> bool {
        self.peer.session.is_some() && (self.subscription.is_open() || self.subscription.is_refused())
    }

    /// Lets the events that the relay has refused be sent again.
    pub(crate) fn forget_refusals(&mut self) {
        self.refused.clear();
        self.status.refused.clear();
    }

    /// Resets the counts of the downloads that have failed, because a new pass tries them again.
    pub(crate) fn forget_failed_downloads(&mut self) {
        self.status.figures.unavailable = 0;
        self.status.figures.invalid = 0;
    }
}
