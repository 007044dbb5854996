//! The relay's own policies: the size, tags, kind and time of an event.

use std::sync::Arc;

use esker_nostr::{EventFields, kind};

use super::{Answer, OfferedEvent, Policy, Stage, from_fn};
use crate::{counters::Refusal, kinds::ROOM_RECORD, node::Node, reason::PrefixedReason};

/// The policies that the limits ask for, in order.
pub(super) fn policies(node: &Arc<Node>) -> [Arc<dyn Policy>; 4] {
    let limits = &node.settings().fixed.limits;
    [
        Arc::new(max_size(Arc::clone(node))),
        Arc::new(MaxTags(limits.event_tags)),
        Arc::new(ReservedKinds),
        Arc::new(MaxTimeAhead(limits.created_at_ahead_secs)),
    ]
}

/// Refuses an event that has more bytes than its author may send.
fn max_size(node: Arc<Node>) -> impl Policy {
    from_fn(Stage::BeforeSignature, move |offered| {
        let max = node.settings().event_bytes(offered.event);
        let size = offered.size;
        if size <= max {
            return Answer::ACCEPT;
        }
        let detail = format!("event too large: {size} bytes, the limit is {max}");
        Answer::refuse(Refusal::Size, PrefixedReason::invalid(detail))
    })
}

/// Refuses an event that has more tags than this.
#[derive(Debug)]
struct MaxTags(usize);

impl Policy for MaxTags {
    fn stage(&self) -> Stage {
        Stage::BeforeSignature
    }

    fn check(&self, offered: &OfferedEvent<'_>) -> Answer {
        let max = self.0;
        let tags = offered.event.tags().len();
        if tags <= max {
            return Answer::ACCEPT;
        }
        let detail = format!("too many tags: {tags}, the limit is {max}");
        Answer::refuse(Refusal::Tags, PrefixedReason::invalid(detail))
    }
}

/// Refuses the records of rooms, and kind 22242, which would let others authenticate as its author (NIP-42).
#[derive(Debug)]
struct ReservedKinds;

impl Policy for ReservedKinds {
    fn stage(&self) -> Stage {
        Stage::BeforeSignature
    }

    fn check(&self, offered: &OfferedEvent<'_>) -> Answer {
        let reason = match offered.event.kind() {
            kind::AUTH => PrefixedReason::invalid("kind 22242 belongs in an AUTH message"),
            ROOM_RECORD => PrefixedReason::blocked("this relay keeps kind 9029 for itself"),
            _ => return Answer::ACCEPT,
        };
        Answer::refuse(Refusal::Kind, reason)
    }
}

/// Refuses an event whose `created_at` is more seconds ahead of the relay's clock than this.
#[derive(Debug)]
struct MaxTimeAhead(u32);

impl Policy for MaxTimeAhead {
    fn stage(&self) -> Stage {
        Stage::BeforeSignature
    }

    fn check(&self, offered: &OfferedEvent<'_>) -> Answer {
        let max = i64::from(self.0);
        let ahead = offered.event.created_at().saturating_sub(offered.now);
        if ahead <= max {
            return Answer::ACCEPT;
        }
        let detail = format!("created_at may be at most {max} seconds in the future, but it is {ahead}");
        Answer::refuse(Refusal::Future, PrefixedReason::invalid(detail))
    }
}
