//! The relay's invites, and who may make, see and use them (RELAY-53).
//!
//! An [`Invite`] works only while its creator has the right to make it, so [`Invites`] checks that right again at each
//! use. `state.rs` builds the invites from their stored records, and `joining.rs` decides about requests to join.

mod joining;
mod state;

use esker_nostr::text::has_secret_key;
use serde::{Deserialize, Serialize};

pub(crate) use self::joining::MembershipDecision;
pub(super) use self::state::{InviteRecord, InviteState};
use crate::{
    settings::{Operator, Settings},
    url::Url,
};

const CODE_BYTES_MAX: usize = 256;
/// An admin cannot make an invite once the relay has this many.
const TOTAL_INVITES_MAX: usize = 10_000;
const INVITES_PER_OPERATOR: usize = 100;

/// A code with which keys become members.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Invite {
    /// The secret that a client sends.
    pub code: String,
    /// The number of keys that may use it, if that is limited.
    pub uses: Option<u32>,
    /// The number of keys that have used it.
    pub used: u32,
    /// The unix time from which it is refused.
    pub expires: Option<i64>,
    /// The role that it gives.
    pub role: Option<String>,
    /// The length in seconds of each membership that it gives. `None` means no end.
    pub member_secs: Option<i64>,
    /// Its creator.
    pub by: Operator,
}

impl Invite {
    /// An invite without limits. Its code is random unless one is given.
    pub fn new(code: Option<String>, by: Operator) -> Self {
        let random = || esker_nostr::hex::encode(&crate::identity::random::<12>());
        Self {
            code: code.unwrap_or_else(random),
            uses: None,
            used: 0,
            expires: None,
            role: None,
            member_secs: None,
            by,
        }
    }

    /// The link to the page that lets a person join the relay at this URL. The client Flotilla reads the same
    /// parameters.
    pub fn link(&self, relay: &Url) -> String {
        let mut query = form_urlencoded::Serializer::new(String::new());
        query
            .append_pair("r", &relay.for_clients())
            .append_pair("c", &self.code);
        format!("{}/join?{}", relay.pages(), query.finish())
    }

    /// Says why nobody can use the invite any more, or returns `None` if it is still valid.
    pub fn lapse(&self, now: i64) -> Option<&'static str> {
        if self.uses.is_some_and(|uses| self.used >= uses) {
            return Some("is used up");
        }
        self.expires
            .filter(|expires| *expires <= now)
            .map(|_| "has expired")
    }
}

/// Returns the code in an invite's link. Any other text is taken as the code itself.
pub(super) fn code_in(text: &str) -> String {
    let text = text.trim();
    let query = text.split_once("/join?").map(|(_, query)| query);
    let code = query.and_then(|query| form_urlencoded::parse(query.as_bytes()).find(|(name, _)| name == "c"));
    code.map_or_else(|| text.to_owned(), |(_, code)| code.into_owned())
}

/// A view of the invites in one snapshot of the settings.
#[derive(Clone, Copy)]
pub(crate) struct Invites<'s> {
    settings: &'s Settings,
}

impl<'s> Invites<'s> {
    pub(crate) fn new(settings: &'s Settings) -> Self {
        Self { settings }
    }

    pub(super) fn get(self, code: &str) -> Option<&'s Invite> {
        InviteState::of(self.settings).by_code.get(code)
    }

    /// The invites that an operator may see and delete. An admin gets all invites, and other operators get
    /// their own.
    pub(crate) fn visible_to(self, by: Operator) -> impl Iterator<Item = &'s Invite> {
        let all = self
            .settings
            .is_admin(by)
            .then(|| InviteState::of(self.settings).by_code.values());
        let own = all.is_none().then(|| self.made_by(by));
        all.into_iter().flatten().chain(own.into_iter().flatten())
    }

    pub(super) fn made_by(self, by: Operator) -> impl Iterator<Item = &'s Invite> {
        let codes = InviteState::of(self.settings).codes_by_creator.get(&by.key());
        codes.into_iter().flatten().filter_map(move |code| self.get(code))
    }

    /// Checks that an invite may be created. The error says why not.
    pub(crate) fn check_new(self, invite: &Invite) -> Result<(), String> {
        self.check_inviter(invite)?;

        let code = &invite.code;
        if !(1..=CODE_BYTES_MAX).contains(&code.len()) || code.trim() != code || has_secret_key(code) {
            return Err(format!(
                "a code must have 1 to {CODE_BYTES_MAX} bytes, no space at its ends, and no secret key"
            ));
        }
        if self.get(code).is_some() {
            return Err("there already is an invite with this code".into());
        }

        let (made, most) = if self.settings.is_admin(invite.by) {
            (InviteState::of(self.settings).by_code.size(), TOTAL_INVITES_MAX)
        } else {
            (self.made_by(invite.by).count(), INVITES_PER_OPERATOR)
        };
        if made >= most {
            return Err(format!("you may have {most} invites; delete some first"));
        }
        Ok(())
    }

    /// Checks that the creator may still make this invite. An invite stops working when its creator may not.
    fn check_inviter(self, invite: &Invite) -> Result<(), String> {
        if !self.settings.rules.has_members {
            return Err("this relay takes no invites; set `members.enabled = true`".into());
        }
        if !self.settings.may_invite(invite.by) {
            return Err("your role does not allow this; ask an admin to grant you `createclaim`".into());
        }
        match &invite.role {
            Some(_) if !self.settings.is_admin(invite.by) => Err("only relay admins may give roles".into()),
            Some(role) if !self.settings.stored.is_role(role) => Err(format!(
                "there is no role `{role}`; `esker role list` shows the roles"
            )),
            _ => Ok(()),
        }
    }

    /// Says why nobody can use an invite now: the relay takes no invites, the invite is used up or has expired, or its
    /// creator has lost the right to make it.
    pub(crate) fn why_unusable(self, invite: &Invite, now: i64) -> Option<&'static str> {
        if !self.settings.rules.has_members {
            return Some("needs `members.enabled = true`");
        }
        invite.lapse(now).or_else(|| {
            self.check_inviter(invite)
                .err()
                .map(|_| "needs a right or role that is gone")
        })
    }
}
