//! The service of one mirror, and the text and health that the console shows for it.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use esker_events_sync::{Direction, Phase, Status};
use esker_support::redact;

use super::{Mirror, MirrorHandle, MirrorTask};
use crate::{
    node::Node,
    services::{Service, status::Health},
};

/// The advice in a mirror's status for events that this relay's own rules have declined.
const RULES_REMEDY: &str = "to copy the declined events, admit their authors with `esker allow`, \
    fetch a missing room with `esker room move-in`, or change the rule that declined them; \
    `esker sync` copies strangers' events once, without admitting their authors";

pub(super) fn create(node: &Arc<Node>, task: MirrorTask) -> (Service, MirrorHandle) {
    let Mirror { url, direction, .. } = &task.mirror;
    let handle = MirrorHandle {
        url: redact::url(url),
        status: task.status.subscribe(),
        running: Arc::downgrade(&task.running),
    };
    let direction = match direction {
        Direction::Down => "downloads events",
        Direction::Up => "uploads events",
        Direction::Both => "downloads and uploads events",
    };

    let status = task.status.subscribe();
    let mirror = task.mirror.clone();
    let awaits_pass = Arc::clone(&task.awaits_pass);
    let node = Arc::clone(node);
    let service = Service::on_leader(handle.service_name(), move |node| task.clone().keep_in_sync(node));

    (
        service.restartable().health(move || {
            let status = status.borrow();
            if mirror.is_upload_closed(&node.settings()) {
                let reason = mirror.upload().closed_reason();
                return (Health::Failing, format!("sends nothing ({reason}); {}", *status));
            }
            if awaits_pass.load(Relaxed) && status.is_up_to_date() {
                let text = format!("{direction}; a later pass fetches the events of newly followed keys");
                return (Health::Lagging, text);
            }

            // The text of a status that is not up to date already includes its own advice.
            let text = if status.is_up_to_date() && status.declined_events() > 0 {
                format!("{direction}; {}; {RULES_REMEDY}", *status)
            } else {
                format!("{direction}; {}", *status)
            };
            (health(&status), text)
        }),
        handle,
    )
}

pub(super) fn health(status: &Status) -> Health {
    let delivers_nothing = status.figures.transferred() == 0 && !status.refused.is_empty();
    match status.phase {
        Phase::Interrupted(_) => Health::Failing,
        _ if status.is_shut_out || delivers_nothing => Health::Failing,
        _ if status.is_up_to_date() => Health::Working,
        _ => Health::Lagging,
    }
}
