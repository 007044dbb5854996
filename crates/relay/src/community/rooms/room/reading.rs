//! Decides who sees which events of a room (RELAY-58).

use esker_nostr::{EventFields, PublicKey};

use super::{Flag, Rank, Room, Standing};
use crate::kinds::{
    CREATE_INVITE, DELETE_EVENT, DELETE_ROOM, JOIN_ROOM, LEAVE_ROOM, PUT_USER, REMOVE_USER, REPORT,
    ROOM_CONTROL, ROOM_LISTS, ROOM_METADATA, ZAP_RECEIPT,
};

impl Room {
    /// True if the author of an ordinary event had the right to send it to the room at the event's date, as far as the
    /// present state shows.
    pub(crate) fn would_have_accepted(&self, event: &impl EventFields) -> bool {
        let standing = self
            .people
            .get(&event.pubkey())
            .map(|person| (person.standing, person.last_notice_at));
        match standing {
            _ if matches!(event.kind(), ZAP_RECEIPT | REPORT) => true,
            // A member's events always count, and a former member's count up to the end of the membership.
            Some((standing, last_notice_at))
                if standing == Standing::Member || event.created_at() <= last_notice_at =>
            {
                true
            }
            Some((Standing::Removed, _)) => false,
            // The author has left or has never joined, which is enough unless only members may write.
            _ => !self.is(Flag::Restricted),
        }
    }

    /// The rank that a reader needs to see an event of the room, or `None` if nobody sees it (RELAY-58). `keys` are the
    /// keys with which the reader has authenticated.
    ///
    /// `Rank::Stranger` means that this reader needs no rank.
    pub(crate) fn rank_to_read(&self, event: &impl EventFields, keys: &[PublicKey]) -> Option<Rank> {
        let kind = event.kind();
        // Nobody sees the events of a damaged room, those of a deleted room except the deletion itself, or an event
        // that a moderator has deleted.
        if self.is_damaged
            || self.about.is_deleted && kind != DELETE_ROOM
            || !self.deleted_events.is_empty() && self.deleted_events.contains(&event.id())
        {
            return None;
        }

        let is_own = |key: Option<PublicKey>| key.is_some_and(|key| keys.contains(&key));
        let is_about_reader = match kind {
            PUT_USER | REMOVE_USER => {
                event.any_tag(&mut |name, key| name == 'p' && is_own(PublicKey::from_hex(key)))
            }
            CREATE_INVITE | JOIN_ROOM | LEAVE_ROOM | REPORT => is_own(Some(event.pubkey())),
            _ => false,
        };

        // A hidden room shows its lists only to members. The events that change the room would reveal as much, so they
        // count as describing it too, except for the deletion of an event.
        let reveals_room = ROOM_CONTROL.contains(&kind) && kind != DELETE_EVENT || ROOM_LISTS.contains(&kind);

        Some(match kind {
            // Readers always see their own requests, invites and reports, and the changes of their own membership.
            _ if is_about_reader => Rank::Stranger,
            REPORT => Rank::Moderator,
            // Whoever sees a code could use it.
            CREATE_INVITE | JOIN_ROOM if event.any_long_tag(&mut |name, _| name == "code") => Rank::Moderator,
            // A request to join that still waits for a moderator.
            JOIN_ROOM if self.is(Flag::Closed) && self.rank(&event.pubkey()) == Rank::Stranger => {
                Rank::Moderator
            }
            _ if reveals_room && self.is(Flag::Hidden) => Rank::Member,
            // Even a private room shows its metadata, unless it is hidden.
            ROOM_METADATA => Rank::Stranger,
            _ => self.rank_to_read_messages(),
        })
    }

    pub(crate) fn rank_to_read_messages(&self) -> Rank {
        if self.is(Flag::Private) {
            Rank::Member
        } else {
            Rank::Stranger
        }
    }
}
