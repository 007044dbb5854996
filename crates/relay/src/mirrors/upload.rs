//! Decides which events a mirror or `esker sync` may send to another relay (RELAY-115). Rooms have a guard of their own.

use esker_nostr::{Event, EventFields as _, Filter};

use crate::{
    reason::PrefixedReason,
    settings::{AccessLimit, Settings},
};

/// The key in `Status::declined` of drafts and wallets. They stay here by design, so they are not missing.
pub const DECLINED_AS_PERSONAL: &str = "personal";

/// The kinds of wallets (NIP-60) and drafts.
const PERSONAL_KINDS: [u16; 7] = [7374, 7375, 7376, 17_375, 30_024, 30_403, 31_234];

/// What the operator has chosen for an upload.
#[derive(Debug, Clone)]
pub struct Upload {
    /// The filters that select its events.
    pub filters: Vec<Filter>,
    /// True if the other relay may have what this one keeps from strangers.
    pub is_for_member: bool,
    /// The words that tell the operator how to choose that.
    pub remedy: &'static str,
}

impl Upload {
    /// True if a stranger may be refused any event.
    pub(crate) fn is_closed(settings: &Settings) -> bool {
        let mut limits = settings.limits_on(0);
        limits.any(|limit| matches!(limit, AccessLimit::Readers | AccessLimit::ReadPolicy))
    }

    /// The reason why a closed relay sends nothing.
    pub fn closed_reason(&self) -> String {
        let detail = format!(
            "only members may read this relay; to send its events anyway, {}",
            self.remedy
        );
        PrefixedReason::restricted(detail).into()
    }

    pub(crate) fn may_send(&self, settings: &Settings, event: &Event) -> Result<(), String> {
        let number = event.kind();
        if !self.is_for_member && Self::is_closed(settings) {
            return Err(self.closed_reason());
        }
        if !self.is_for_member
            && settings
                .limits_on(number)
                .any(|limit| limit == AccessLimit::ReadKinds)
        {
            let detail = format!(
                "kind {number} is not in `policy.read_kinds`; to send it anyway, {}",
                self.remedy
            );
            return Err(PrefixedReason::restricted(detail).into());
        }

        let names_kind = |filter: &Filter| filter.kinds.is_some() && filter.matches(event);
        if PERSONAL_KINDS.contains(&number) && !self.filters.iter().any(names_kind) {
            return Err(format!(
                "{DECLINED_AS_PERSONAL}: drafts and wallets are sent only if a filter names their kinds"
            ));
        }
        Ok(())
    }
}
