//! The rules that keep a sync from publishing what either relay keeps private (RELAY-115, 194).

use std::sync::Arc;

use esker_events_api::EventStore;
use esker_events_sync::{HoldRule, Screen};
use esker_nostr::Filter;
use esker_relay::internal::Upload;

use super::{Direction, Sync};
use crate::{
    administration,
    config::Config,
    store::{Access, OpenStore},
};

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
    /// Decides which downloaded events are held or declined.
    pub(super) hold_rule: HoldRule,
    /// The kinds that are left out unless a filter names them.
    pub(super) private_kinds: Vec<u16>,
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
        // With rooms, downloads must pass the rooms' rules, and uploads see only the public events. A dry run that
        // only downloads needs neither.
        let obeys_rooms = sends || !args.dry_run;
        let mut without_rooms = None;
        if !obeys_rooms
            || matches!(
                administration::has_rooms(config, &**store.events()).await,
                Ok(false)
            )
        {
            // The store's recorded limits can still ask for rooms.
            let readership = administration::readership(config, store.events()).await;
            let needs_relay = obeys_rooms && readership.has_rooms() || sends && readership.hides_events();
            without_rooms = (!needs_relay).then_some(readership);
        }
        let (readership, relay) = if let Some(readership) = without_rooms {
            (readership, None)
        } else {
            store.close().await;
            let access = if only_reads {
                Access::Inspect
            } else {
                Access::Change
            };
            let relay;
            (store, relay) = administration::open_for(config, access).await?;
            (relay.readership().await?, Some(relay))
        };

        if !only_reads {
            readership.record().await?;
        }
        if sends && !args.for_member && readership.is_closed() {
            eprintln!("note: only members may read this relay, so nothing is sent without --for-member");
        }

        if sends && readership.has_rooms() {
            eprintln!("note: only what a stranger may read of the rooms is sent");
        }

        let upload = Upload {
            filters: filters.clone(),
            is_for_member: args.for_member,
            remedy: "add --for-member",
        };
        let mut rules = Self {
            events: Arc::clone(store.events()),
            filters,
            down: Arc::new(|_| Box::pin(async { Ok(()) })),
            hold_rule: readership.hold_rule(args.include_private),
            private_kinds: readership.private_kinds(),
            up: Arc::new(move |event| Box::pin(std::future::ready(readership.may_send(&upload, &event)))),
        };

        if let Some(relay) = relay {
            rules.down = relay.screen().await?;
            if sends {
                (rules.events, rules.filters) = relay.public_view(rules.filters).await?;
            }
        }
        Ok((store, rules))
    }
}
