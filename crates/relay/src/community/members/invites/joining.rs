//! The decisions about requests to join and to leave the relay (RELAY-53).
//!
//! They change nothing themselves, and return the records that the caller must store.

use esker_nostr::PublicKey;

use super::{Invite, InviteRecord, InviteState, Invites, code_in};
use crate::{
    reason::PrefixedReason,
    settings::{Change, Operator, Record, Subject, Value},
};

/// The decision about a request to join or to leave.
#[derive(Debug)]
pub(crate) enum MembershipDecision {
    /// The request is accepted with this message, and these records must be stored.
    Accepted(PrefixedReason, Vec<Record>),
    Refused(PrefixedReason),
    /// There is no such code, so the client may be guessing.
    Unknown,
}

impl Invites<'_> {
    /// Decides about a request to join. `code` is empty if the request has none.
    ///
    /// A valid code admits a new member, extends a membership that has an end date, or readmits a key that has left.
    /// Each refusal contains the words `invite code`, because Flotilla looks for them.
    pub(crate) fn join(self, key: PublicKey, code: &str, now: i64) -> MembershipDecision {
        let invite = self
            .get(code.trim())
            .or_else(|| self.get(&code_in(code)))
            .filter(|invite| self.check_inviter(invite).is_ok());
        let present_end = self.settings.member_until(&key);
        let claims = invite.and_then(|invite| InviteState::of(self.settings).claims.get(&invite.code));
        // If the key has used this code before: the end of the membership that it got then.
        let earlier_use = claims.and_then(|claims| claims.get(&key)).copied();

        // A member whose membership ends can extend it with a valid code that they have not used yet.
        let renews = present_end.is_some()
            && earlier_use.is_none()
            && invite.is_some_and(|invite| invite.lapse(now).is_none());
        if self.settings.is_member(&key)
            && present_end.is_none()
            && let Some(invite) = invite.filter(|invite| earlier_use.is_none() && invite.lapse(now).is_none())
            && let Some(decision) = self.promote(key, invite, now)
        {
            return decision;
        }
        // Any other member is told that they are a member already. The exception is a member with an end date who sends
        // an unknown code: that is a failed renewal, and ends as `Unknown` below.
        if self.settings.is_member(&key)
            && !renews
            && (present_end.is_none() || code.is_empty() || invite.is_some())
        {
            return MembershipDecision::Accepted(
                PrefixedReason::duplicate("you are already a member"),
                Vec::new(),
            );
        }

        let invite = match invite {
            Some(invite) => invite,
            None if !code.is_empty() => return MembershipDecision::Unknown,
            None if self.settings.limits_writers() || self.settings.limits_readers() => {
                return MembershipDecision::Refused(PrefixedReason::restricted(
                    "you need an invite code to join this relay",
                ));
            }
            None => {
                return MembershipDecision::Accepted(
                    PrefixedReason::info("this relay is open to everybody"),
                    Vec::new(),
                );
            }
        };

        // Records are in the name of the inviter.
        let change = |subject, entry: String, reason: &str| Record::Change {
            change: Change::new(subject, entry, Some(Value::Allowed(reason.to_owned()))),
            by: invite.by,
            at: now,
        };
        let mut records = vec![change(Subject::Author, key.to_string(), "joined with an invite")];

        // A key that comes back does not count as another use. It gets the rest of its membership, but no
        // role, because an admin may have revoked that.
        if let Some(until) = earlier_use {
            // The key must have left by itself, and neither its membership nor the invite may have expired.
            if !InviteState::of(self.settings).left.contains(&key)
                || until.into_iter().chain(invite.expires).any(|end| end <= now)
            {
                return MembershipDecision::Refused(PrefixedReason::restricted(
                    "you have already used this invite code; ask for a new one",
                ));
            }
            records.push(InviteRecord::Returned(key.to_string()).into());
            records.extend(until.map(|at| Record::until(&key, at)));
            return MembershipDecision::Accepted(PrefixedReason::info("welcome back"), records);
        }

        if let Some(lapse) = invite.lapse(now) {
            return MembershipDecision::Refused(PrefixedReason::restricted(format!(
                "this invite code {lapse}"
            )));
        }

        // A renewal adds its time to what is left of the present membership.
        let until = invite
            .member_secs
            .map(|seconds| present_end.unwrap_or(now).max(now).saturating_add(seconds));
        let code = invite.code.clone();
        let claimed = InviteRecord::ClaimedBy {
            code,
            key: key.to_string(),
            until,
        };
        records.push(claimed.into());
        records.extend(until.map(|at| Record::until(&key, at)));
        if let Some(role) = &invite.role {
            records.push(change(Subject::Right, format!("{key} {role}"), ""));
        }

        if renews {
            return MembershipDecision::Accepted(
                PrefixedReason::info("your membership was renewed"),
                records,
            );
        }
        MembershipDecision::Accepted(PrefixedReason::info("welcome"), records)
    }

    /// Decides about an unused, valid invite of a member without an end date. Returns `None` unless the invite gives a
    /// role that the member lacks (RELAY-269).
    fn promote(self, key: PublicKey, invite: &Invite, now: i64) -> Option<MembershipDecision> {
        let role = invite
            .role
            .as_deref()
            .filter(|role| self.settings.roles_of(key).all(|own| own != *role))?;
        // A role ends only with its membership, so this member would keep it forever.
        if invite.member_secs.is_some() {
            return Some(MembershipDecision::Refused(PrefixedReason::restricted(
                "this invite code gives its role for a limited time, but your membership has no end; ask an admin for the role",
            )));
        }

        let claimed = InviteRecord::ClaimedBy {
            code: invite.code.clone(),
            key: key.to_string(),
            until: None,
        };
        let grant = Record::Change {
            change: Change::new(
                Subject::Right,
                format!("{key} {role}"),
                Some(Value::Allowed(String::new())),
            ),
            by: invite.by,
            at: now,
        };
        let message = PrefixedReason::info(&format!("you now have the role {role}"));
        Some(MembershipDecision::Accepted(message, vec![claimed.into(), grant]))
    }

    /// Decides about a request to leave.
    pub(crate) fn leave(self, key: PublicKey, now: i64) -> MembershipDecision {
        let mut records = self.settings.dismissal(key, Operator::Key(key), now);
        if !records.is_empty() {
            records.push(InviteRecord::Left(key.to_string()).into());
        }

        if self.settings.stays_member(key) {
            return MembershipDecision::Refused(PrefixedReason::restricted(
                "the relay's configuration makes you a member; ask its operator",
            ));
        }
        if records.is_empty() {
            return MembershipDecision::Accepted(PrefixedReason::duplicate("you are not a member"), records);
        }
        MembershipDecision::Accepted(PrefixedReason::info("goodbye"), records)
    }
}
