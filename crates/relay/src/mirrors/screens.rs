//! The checks of the events that a mirror downloads and uploads.

use std::sync::Arc;

use esker_events_sync::Screen;
use esker_nostr::Event;

use super::{Mirror, deleted::DeletedCache};
use crate::{
    node::Node,
    policy::{EventSource, Policies, Verdict},
    reason::PrefixedReason,
};

const DELETED: &str = "`esker delete` has removed this event; `esker sync` brings it back";

/// Applies the relay's policies to downloaded events, so that a mirror cannot bypass its limits and bans.
pub(super) fn download(
    node: &Arc<Node>,
    policies: &Arc<Policies>,
    deleted: &Arc<DeletedCache>,
    mirror: &Mirror,
) -> Screen {
    let shared = Arc::new((
        Arc::clone(node),
        Arc::clone(policies),
        Arc::clone(deleted),
        mirror.plugin_down.clone(),
        EventSource::Stream(mirror.url.clone()),
    ));

    Arc::new(move |event: Arc<Event>| {
        let shared = Arc::clone(&shared);
        Box::pin(async move {
            let (node, policies, deleted, plugin, source) = &*shared;
            match deleted.has(&*node.store, &event).await {
                Ok(false) => {}
                Ok(true) => return Err(PrefixedReason::blocked(DELETED).into()),
                Err(error) => return Err(PrefixedReason::failure(&error).into()),
            }

            // The plugin is asked only if the policies accept.
            let verdict = match (policies.decide(None, &event).await, plugin) {
                (Verdict::Accept, Some(plugin)) => plugin.ask(&event, source).await,
                (verdict, _) => verdict,
            };
            if let Verdict::Refuse { reason, .. } = &verdict {
                node.counters.refused(*reason).increment();
            }
            result_of(verdict)
        })
    })
}

/// Refuses uploads that the other relay may not read, or that the mirror's plugin refuses.
pub(super) fn upload(node: &Arc<Node>, mirror: &Mirror) -> Screen {
    let node = Arc::clone(node);
    let upload = mirror.upload();
    let plugin = mirror.plugin_up.clone();

    Arc::new(move |event: Arc<Event>| {
        let plugin = plugin.clone();
        let may_send = upload.may_send(&node.settings(), &event);
        Box::pin(async move {
            may_send?;
            let Some(plugin) = plugin else { return Ok(()) };
            result_of(plugin.ask(&event, &EventSource::Stored).await)
        })
    })
}

/// Converts a verdict into the result of a screen, with a reason that is short and safe to print.
fn result_of(verdict: Verdict) -> Result<(), String> {
    match verdict {
        Verdict::Accept => Ok(()),
        Verdict::Refuse { message, .. } => Err(esker_nostr::text::printable(crate::text::shorten(&message))),
    }
}
