//! Members and invites, as the commands of the program `esker` see and change them.

use esker_nostr::PublicKey;

use super::Administration;
use crate::{
    community::{
        Invite,
        members::{self, invites::Invites},
    },
    node::ChangeError,
    settings::{Action, Change, Operator, Record},
};

impl Administration {
    /// Returns a note for an operator who has allowed an event kind, if non-members still cannot use that kind.
    pub fn note_on_allowed_kind(&self, kind: u16) -> Option<String> {
        self.node.settings().note_on_allowed_kind(kind)
    }

    /// Makes an invite.
    pub async fn invite(&self, invite: Invite) -> Result<(), ChangeError> {
        members::invite(&self.node, invite).await
    }

    /// Deletes an invite. Those who have used it stay members.
    pub async fn uninvite(&self, code: &str) -> Result<(), ChangeError> {
        members::uninvite(&self.node, Operator::Local, code).await
    }

    /// All invites.
    pub fn invites(&self) -> Vec<Invite> {
        Invites::new(&self.node.settings())
            .visible_to(Operator::Local)
            .cloned()
            .collect()
    }

    /// Says why nobody can use an invite now. Returns `None` if it can be used.
    pub fn lapse_of(&self, invite: &Invite, now: i64) -> Option<&'static str> {
        Invites::new(&self.node.settings()).why_unusable(invite, now)
    }

    /// Applies `change`, a change of the relay's settings that makes its `entry` a member, and ends that membership
    /// after `seconds`. Returns the change's number.
    pub async fn allow_for(&self, change: Change, seconds: i64) -> Result<i64, ChangeError> {
        let until =
            |change: &Change, now: i64| vec![Record::until(&change.entry, now.saturating_add(seconds))];
        self.node.change_with(Operator::Local, change, until).await
    }

    /// The time at which a membership ends, if it does.
    pub fn member_until(&self, key: &PublicKey) -> Option<i64> {
        self.node.settings().member_until(key)
    }

    /// True if only members may read.
    pub fn limits_readers(&self) -> bool {
        self.node.settings().limits_readers()
    }

    /// True if a key may sign in to the console, the relay's web interface for operators.
    pub fn may_sign_in(&self, key: PublicKey) -> bool {
        self.node.settings().may(Operator::Key(key), Action::Look).is_ok()
    }
}
