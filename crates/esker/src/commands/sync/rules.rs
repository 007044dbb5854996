//! The rules that decide which events a sync may store and send (RELAY-115, 194).
//!
//! `esker sync` exchanges events between the local store and *the other relay*. *This relay* is the one that serves the
//! local store. A sync must not publish what either relay keeps private. A [`Screen`] is a callback that accepts or
//! refuses each event in one direction.
//!
//! A *room* is a NIP-29 group. A *stranger* is a client that is not known to be an allowed author. `Privacy` recognises
//! downloaded events that the other relay keeps from strangers, and words a warning about them.
//!
//! A downloaded event that may belong to a private room is protected in one of two ways. A reply without its parent is
//! *held*: it is stored, but only its author can read it until the parent arrives. An event that would be *exposed*,
//! because strangers could read it in the local store, is *declined*: it is not stored.

use std::sync::Arc;

use esker_events_api::EventStore;
use esker_events_sync::{HoldCriteria, HoldRule, Screen};
use esker_nostr::{Event, Filter};
use parking_lot::Mutex;

use super::{Direction, Sync};
use crate::{
    administration,
    commands::import::privacy::Privacy,
    config::Config,
    store::{Access, OpenStore},
};

const MEMBERS_ONLY: &str =
    "restricted: only members may read this relay; to send its events anyway, add --for-member";

/// The rules of one sync.
pub(super) struct SyncRules {
    /// The store, without what the other relay may not see.
    pub(super) events: Arc<dyn EventStore>,
    /// The user's filters, adapted to that view of the store.
    pub(super) filters: Vec<Filter>,
    /// Decides about each downloaded event.
    pub(super) down: Screen,
    /// Decides about each event before it is sent.
    pub(super) up: Screen,
    /// Decides which downloaded events are held or declined. With `None`, none are.
    pub(super) hold_rule: Option<HoldRule>,
    /// The kinds that are left out unless a filter names them.
    pub(super) private_kinds: Vec<u16>,
}

/// A screen that gives every event the same answer.
fn always(answer: Result<(), String>) -> Screen {
    Arc::new(move |_| Box::pin(std::future::ready(answer.clone())))
}

/// A screen that accepts all events, and warns of those that the other relay keeps from strangers (RELAY-83).
fn warning(privacy: Privacy) -> Screen {
    let privacy = Mutex::new(privacy);
    Arc::new(move |event| {
        if let Some(warning) = privacy.lock().of_event(&event) {
            eprintln!("warning: the other relay: {warning}");
        }
        Box::pin(std::future::ready(Ok(())))
    })
}

impl SyncRules {
    /// Chooses the rules for a sync. A store with rooms is reopened together with its settings, so the
    /// caller must use the store that is returned.
    pub(super) async fn open(
        config: &Config,
        mut store: OpenStore,
        args: &Sync,
        filters: Vec<Filter>,
    ) -> anyhow::Result<(OpenStore, Self)> {
        let sends = args.direction != Direction::Down;
        let only_reads = args.dry_run || args.direction == Direction::Up;
        // With a key, the sync authenticates to the other relay, which may then send private events.
        let has_key = args.auth || args.key_file.is_some();
        // An anonymous download gets only public events, so the store's limits do not matter.
        let (limits_readers, private_kinds) = if sends || has_key {
            administration::read_limits(config).await?
        } else {
            (false, config.events.private_kinds.clone())
        };
        // By default, every event is stored and sent. The cases below restrict that.
        let mut rules = Self {
            events: Arc::clone(store.events()),
            filters,
            down: warning(Privacy::new(config)),
            up: always(Ok(())),
            hold_rule: None,
            private_kinds,
        };

        if sends && !args.for_member && limits_readers {
            eprintln!("note: only members may read this relay, so nothing is sent without --for-member");
            rules.up = always(Err(MEMBERS_ONLY.to_owned()));
        }

        // With rooms, downloads must pass the rooms' rules, and uploads see only the public events. A dry run that
        // only downloads needs neither.
        if (sends || !args.dry_run) && administration::has_rooms(config, &*rules.events).await? {
            store.close().await;
            let access = if only_reads {
                Access::Inspect
            } else {
                Access::Change
            };
            // `relay` applies this relay's stored settings and rooms.
            let relay;
            (store, relay) = administration::open_for(config, access).await?;

            rules.events = Arc::clone(store.events());
            rules.down = relay.screen().await?;
            rules.hold_rule = Some(relay.hold_rule(args.include_private));
            if sends {
                (rules.events, rules.filters) = relay.public_view(rules.filters).await?;
                eprintln!("note: only what a stranger may read of the rooms is sent");
            }
        } else if has_key && !only_reads && !args.include_private && !limits_readers {
            // This store has no rooms and anybody may read it, but with a key the other relay may send events of its
            // private rooms.
            rules.decline_private(config);
        }

        Ok((store, rules))
    }

    /// Leaves out the other relay's private rooms, because a store without rooms hides none of their events.
    fn decline_private(&mut self, config: &Config) {
        let mut privacy = Privacy::new(config);
        // The private events of rooms are left out, so no warning about them is needed.
        privacy.ignore_groups();
        self.down = warning(privacy);
        // Every event of a room counts as exposed here, so it is declined unless the other relay also serves it
        // anonymously.
        self.hold_rule = Some(Arc::new(|| HoldCriteria {
            is_exposed: Some(Arc::new(|_: &Event| true)),
            ..HoldCriteria::default()
        }));
    }
}
