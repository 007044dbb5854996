//! The three modes of a synchronisation. They transfer events alike, and differ in how they plan the catch-up.

use std::future::pending;

use esker_nostr::{EventId, Filter};
use tokio::time::Instant;

use crate::{client::Client, following::Following, mirror::Mirror, options::Options, state::State};

pub(crate) enum Mode {
    /// Makes one pass, and ends.
    OneShot,
    /// Runs forever, and makes a new pass after each interruption.
    Mirror(Box<Mirror>),
    /// An app's mirror. Its filters can change, and after an interruption it fetches only what it has missed.
    Client(Box<Client>),
}

impl Mode {
    /// Returns `true` if new events are transferred too, without end.
    pub(crate) fn is_continuous(&self) -> bool {
        !matches!(self, Self::OneShot)
    }

    pub(crate) fn is_client(&self) -> bool {
        matches!(self, Self::Client(_))
    }

    pub(crate) fn following(&self) -> Option<&Following> {
        match self {
            Self::OneShot => None,
            Self::Mirror(mirror) => Some(&mirror.following),
            Self::Client(client) => Some(&client.following),
        }
    }

    pub(crate) fn following_mut(&mut self) -> Option<&mut Following> {
        match self {
            Self::OneShot => None,
            Self::Mirror(mirror) => Some(&mut mirror.following),
            Self::Client(client) => Some(&mut client.following),
        }
    }

    pub(crate) fn upload_filters<'a>(&'a self, state: &'a State) -> &'a [Filter] {
        match self {
            Self::OneShot | Self::Mirror(_) => &state.filters,
            Self::Client(client) => &client.uploads,
        }
    }

    /// Returns `true` for the latest events that the relay has sent. A one-shot sync does not remember them.
    pub(crate) fn is_from_relay(&self, id: EventId) -> bool {
        self.following()
            .is_some_and(|following| following.from_relay.has(id))
    }

    /// Returns `true` if an app has changed settings that are not in force yet.
    pub(crate) fn has_new_settings(&self) -> bool {
        matches!(self, Self::Client(client) if client.has_new_settings())
    }

    /// Plans to fetch what the relay received while there was no subscription.
    pub(crate) fn plan_missed_events(&mut self, state: &mut State, options: &Options) {
        let now = options.clock.now();
        match self {
            Self::OneShot => {
                state.plan_since_contact(options.direction);
                state.contact = Some(now);
            }
            Self::Mirror(mirror) => mirror.close_gap(state, options.direction, now),
            Self::Client(client) => client.close_gap(state, now),
        }
    }

    /// Begins a pass if one is due. Returns the time at which to call again, if only a pause delays the next pass.
    pub(crate) fn plan_pass(&mut self, state: &mut State, options: &Options) -> Option<Instant> {
        match self {
            Self::OneShot => None,
            Self::Mirror(mirror) => mirror.plan_pass(state, options, options.clock.now()),
            Self::Client(client) => {
                client.plan_pass(state, options.clock.now());
                None
            }
        }
    }

    /// Makes a pass due at once, because the store's log does not tell what has changed.
    pub(crate) fn note_lost_log_position(&mut self) {
        match self {
            Self::OneShot => {}
            Self::Mirror(mirror) => mirror.note_lost_log_position(),
            Self::Client(client) => client.has_lost_log_position = true,
        }
    }

    /// The reasons why events may be missing, apart from those that the catch-up has found.
    pub(crate) fn possible_gaps(&self, state: &State, options: &Options) -> Vec<String> {
        match self {
            Self::OneShot => Vec::new(),
            Self::Mirror(mirror) => mirror.possible_gaps(state, options.clock.now()),
            Self::Client(client) => client.possible_gaps(state),
        }
    }

    /// Waits for news from the store or the app. This is cancel safe.
    pub(crate) async fn wait(&mut self, has_free_slots: bool) {
        match self {
            Self::OneShot => pending().await,
            Self::Mirror(mirror) => mirror.following.wait(has_free_slots).await,
            Self::Client(client) => client.wait(has_free_slots).await,
        }
    }
}
