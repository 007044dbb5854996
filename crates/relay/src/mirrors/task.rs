//! Keeps one mirror in sync, and begins a new pass when the settings may accept the events that it has declined.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use esker_events_sync::{DECLINED_AS_PRIVATE, Phase, Status, Synchronisation, dialer, document_fetcher};
use esker_nostr::{Filter, Keys};
use esker_support::redact;
use tokio::time::{Instant, sleep_until};

use super::{Mirror, MirrorIdentity, MirrorTask};
use crate::{node::Node, services::ServiceError, settings::Settings};

/// Contact lists change all the time, so the pass that they cause waits this many times as long as the last one took.
const REST_FACTOR: u32 = 100;

impl MirrorTask {
    /// Returns when this relay gains a private room after the mirror has declined events as private. They may belong to
    /// that room, so a new pass is due.
    async fn wait_for_private_room(&self, node: &Node) {
        let rule = &node.extensions.visibility;
        let mut changes = rule.changes();
        let initial_count = rule.private_room_count();
        // `watch::Receiver::wait_for` could deadlock here: it would lock the channel and then the rooms, and a sender
        // takes those locks in the opposite order.
        while changes.changed().await.is_ok() {
            if rule.private_room_count() > initial_count
                && self.status.borrow().declined.contains_key(DECLINED_AS_PRIVATE)
            {
                return;
            }
        }
    }

    /// Returns when the mirror has caught up and declined events, and the settings may accept more than when it began.
    async fn wait_for_admission(&self, node: &Node) {
        let began = Instant::now();
        let initial_settings = node.snapshot();
        self.awaits_pass.store(false, Relaxed);

        // `self` has the sender, so waiting cannot fail.
        let mut status = self.status.subscribe();
        let _ = status.wait_for(|status| status.phase == Phase::CaughtUp).await;
        let rest_until = Instant::now() + REST_FACTOR * began.elapsed();
        let _ = status.wait_for(|status| status.declined_events() > 0).await;

        let is_changed = |settings: &Settings| {
            let history = settings.stored.history.iter().rev();
            let mut changes = history.take_while(|made| made.number > initial_settings.stored.number);
            !Arc::ptr_eq(&settings.rules, &initial_settings.rules)
                || changes.any(|made| !made.change.denies())
        };
        let has_new_follows = async {
            node.wait_for(|settings| !settings.has_groups_of(&initial_settings))
                .await;
            self.awaits_pass.store(true, Relaxed);
            sleep_until(rest_until).await;
        };
        tokio::select! {
            _ = node.wait_for(is_changed) => {}
            () = has_new_follows => {}
        }
    }

    /// Builds the synchronisation for the present settings, with the filters to give it.
    pub(super) fn synchronisation(
        &self,
        node: &Arc<Node>,
        keys: Option<Keys>,
    ) -> (Synchronisation<'static>, Vec<Filter>) {
        let Mirror {
            url,
            direction,
            filters,
            ..
        } = &self.mirror;
        // Events beyond the longest retention are skipped, or each pass would fetch and refuse them.
        let horizon = node
            .settings()
            .longest_retention()
            .filter(|_| !self.mirror.asks_for_lasting_kinds());
        let clock = node.clock.clone();
        let (store, filters) = node.public_view(filters.clone());

        let mut mirror = Synchronisation::with(url, store, *direction)
            .connecting_with(dialer(self.connector.clone(), url.clone()))
            .without(node.settings().fixed.private_kinds.clone())
            .screening(Arc::clone(&self.download_screen), Arc::clone(&self.upload_screen))
            .holding_replies(node.hold_rule(self.mirror.includes_private))
            .fetching_document_with(document_fetcher(self.connector.clone(), url.clone()))
            .not_before(move || horizon.map(|seconds| clock.now().saturating_sub(seconds)))
            .sharing(Arc::clone(&self.ephemeral))
            .with_clock(node.clock.clone());
        mirror = match (keys, &self.mirror.identity) {
            (Some(keys), MirrorIdentity::Own(_)) => mirror.authenticating_user(keys),
            (Some(keys), _) => mirror.authenticating(keys),
            (None, _) => mirror,
        };
        if !self.mirror.keeps_withdrawn {
            mirror = mirror.fetching_withdrawals();
        }
        (mirror, filters)
    }

    /// Runs the mirror, and restarts it whenever a setting that it was built from changes.
    pub(super) async fn keep_in_sync(self, node: Arc<Node>) -> Result<(), ServiceError> {
        let url = &self.mirror.url;
        let keys = match &self.mirror.identity {
            MirrorIdentity::Relay => Some(node.signer().await?.keys().clone()),
            MirrorIdentity::Own(keys) => Some(keys.clone()),
            MirrorIdentity::Anonymous => None,
        };

        loop {
            let longest_retention = node.settings().longest_retention();
            self.status.send_replace(Status::default());

            let rule = &node.extensions.visibility;
            let mut changes = rule.changes();

            let hides_events = rule.is_active(&node.settings());
            let is_closed = self.mirror.is_upload_closed(&node.settings());
            if is_closed {
                let reason = self.mirror.upload().closed_reason();
                tracing::warn!("nothing is sent to {}: {reason}", redact::url(url));
            }

            // When these settings change, a new pass fetches the private events that were declined.
            let privacy = |settings: &Settings| (settings.rules.has_rooms, settings.limits_readers());
            let initial_privacy = privacy(&node.settings());

            let (mirror, filters) = self.synchronisation(&node, keys.clone());
            let mut mirror = mirror.reporting_to(self.status.clone());

            let is_outdated = |settings: &Settings| {
                settings.longest_retention() != longest_retention
                    || rule.is_active(settings) != hides_events
                    || self.mirror.is_upload_closed(settings) != is_closed
            };

            // The mirror never ends by itself. Each other branch drops it, and the loop builds a new one.
            tokio::select! {
                // The commit that makes the rule active must end the mirror before it sends that commit's events.
                biased;
                _ = node.wait_for(is_outdated) => {}
                _ = node.wait_for(|settings| privacy(settings) != initial_privacy) => {}
                () = self.wait_for_private_room(&node) => {}
                () = self.wait_for_admission(&node) => {}
                // The rule can also become active without a change of the settings.
                _ = changes.wait_for(|()| rule.is_active(&node.settings())), if !hides_events => {}
                never = Box::pin(mirror.follow(filters)) => match never {},
            }
        }
    }
}
