//! The request with which older clients ask for an invite: a `REQ` for kind 28935 (RELAY-53).
//!
//! The relay answers with an event that it signs, which has the code in its `claim` tag.

use esker_nostr::{Event, Filter, PublicKey};

use super::{
    asks_for_invite,
    invites::{Invite, InviteRecord, Invites},
};
use crate::{
    kinds::INVITE,
    node::Node,
    reason::PrefixedReason,
    settings::{Operator, Record, Settings},
};

/// The seconds for which a requested invite is valid.
const WEEK: i64 = 7 * 86_400;
/// The number of keys that a requested invite admits. A client shows one link, which its user may send to several
/// friends.
const USES: u32 = 10;

/// Returns the event with an invite code for a client that has authenticated these keys. `filters` are those of its
/// `REQ`.
///
/// The client gets the same code until somebody has used it, or it is a day old. If none of the keys may invite, the
/// request is refused. If it has other filters too, the result is `None` instead, so that those are still served.
pub(super) async fn invite_for(
    node: &Node,
    keys: &[PublicKey],
    filters: &[Filter],
) -> Result<Option<Event>, PrefixedReason> {
    let Some(by) = keys
        .iter()
        .map(|key| Operator::Key(*key))
        .find(|by| node.settings().may_invite(*by))
    else {
        return if filters.iter().all(asks_for_invite) {
            let detail = "only those who may invite get an invite code";
            Err(PrefixedReason::unauthorized(keys, detail))
        } else {
            Ok(None)
        };
    };

    // Invites do not record how they were made, so requested ones are recognised by their limits: no role, no end of
    // the membership, and `USES` uses, or the single use that earlier versions gave them.
    let now = node.clock.now();
    let is_requested = |invite: &&Invite| {
        matches!(invite.uses, Some(1 | USES)) && invite.role.is_none() && invite.member_secs.is_none()
    };
    // An invite lasts a week, so one that is still valid in six days is less than a day old.
    let is_fresh = |invite: &&Invite| {
        invite.uses == Some(USES) && invite.used == 0 && invite.lapse(now + WEEK - 86_400).is_none()
    };

    let fresh = Invites::new(&node.settings())
        .made_by(by)
        .filter(is_requested)
        .find(is_fresh)
        .cloned();
    let invite = fresh.clone().unwrap_or_else(|| Invite {
        uses: Some(USES),
        expires: Some(now + WEEK),
        ..Invite::new(None, by)
    });

    if fresh.is_none() {
        let decide = |settings: &Settings| {
            // An older client cannot delete invites, so the lapsed ones make way for the new one.
            let lapsed = Invites::new(settings)
                .made_by(by)
                .filter(is_requested)
                .filter(|old| old.lapse(now).is_some());
            let mut entries: Vec<_> = lapsed
                .map(|old| InviteRecord::Uninvite(old.code.clone()))
                .collect();
            // `check_new` enforces the limit on a creator's invites. Replacing lapsed invites does not raise their number.
            if entries.is_empty() {
                Invites::new(settings).check_new(&invite)?;
            }
            entries.push(InviteRecord::Invite(invite.clone()));
            Ok(entries.into_iter().map(Record::from).collect())
        };
        node.change_in_turn(decide)
            .await
            .map_err(|error| PrefixedReason::failure(&error))?;
    }

    let signer = node
        .signer()
        .await
        .map_err(|error| PrefixedReason::failure(&error))?;
    Ok(Some(signer.sign(
        INVITE,
        // The tag `-` marks the event as protected (NIP-70).
        &[vec!["-"], vec!["claim", &invite.code]],
        "",
    )))
}
