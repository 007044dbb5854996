//! The decision whether an incoming event is stored, and what it removes. Every engine decides in this order.
//!
//! [`decide`] makes its lookups through [`Facts`], inside the transaction of the insert. The engine then applies the
//! [`Effects`].

use esker_nostr::{Event, EventFields, PublicKey, kind};

use crate::{
    Address, Facts, Options, Outcome, Position, Reason, Rejection, deletion, deletion::Targets, replacement,
    vanish,
};

/// The decision about an incoming event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decision {
    /// The event is not stored and changes nothing. The outcome is never [`Outcome::Stored`],
    /// [`Outcome::Ephemeral`] or [`Outcome::Failed`].
    Refuse(Outcome),
    /// The event is broadcast and not stored: [`Outcome::Ephemeral`] (STORE-W03).
    Broadcast,
    /// The event is stored, with these effects in the same savepoint: [`Outcome::Stored`].
    Keep(Effects),
}

/// The removals that come with a stored event. At most one field is set, because an event has one kind.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Effects {
    /// The version that the event supersedes (STORE-W01, W02).
    pub replaced: Option<Position>,
    /// The ids and addresses that a deletion request (kind 5) names. An event named by id is removed if
    /// [`deletion::may_reach`] allows it (STORE-D01, D05). A version at an address must also not be newer than the
    /// request, which [`deletion::blocks`] tests (STORE-D02).
    pub deleted: Targets,
    /// The author of a vanish request and its `created_at`: all events that it [`vanish::removes`] are
    /// removed (STORE-D07). An engine may remove their rows later, if every result leaves them out at once.
    pub vanished: Option<(PublicKey, i64)>,
}

impl Effects {
    /// Returns why storing `event` with these effects removes `stored`, or `None` if it stays.
    pub fn removal_reason(&self, event: &Event, stored: &Event, options: &Options) -> Option<Reason> {
        let targets = &self.deleted;
        // A deletion request names the event by its id, or by its address if the event is not newer than the request.
        let named = targets.name(stored.id(), None)
            || !targets.addresses.is_empty()
                && deletion::blocks(event.created_at(), stored)
                && targets.name(stored.id(), Address::of(stored).as_ref());
        let owner = stored.owner();
        // A request takes effect only if its author owns the event, and the event's kind can be deleted.
        let may_reach =
            || deletion::may_reach(event.pubkey(), owner, stored.kind(), options.revocable_deletions);
        let vanishes = |request| vanish::removes(request, owner, stored.created_at());

        if self.replaced == Some(position(stored)) {
            Some(Reason::Replaced)
        } else if named && may_reach() {
            Some(Reason::Deleted)
        } else {
            self.vanished.is_some_and(vanishes).then_some(Reason::Vanished)
        }
    }
}

/// Decides about an event at `now`. The checks have this order: expired on arrival, already stored, vanished
/// owner, deleted, ephemeral, superseded at its address.
pub fn decide<F: Facts>(
    event: &Event,
    now: i64,
    options: &Options,
    facts: &mut F,
) -> Result<Decision, F::Error> {
    let refuse = |rejection| Ok(Decision::Refuse(Outcome::Rejected(rejection)));
    if is_expired(event.expiration(), now) {
        return refuse(Rejection::Expired);
    }
    if facts.is_stored(event)? {
        return Ok(Decision::Refuse(Outcome::Duplicate));
    }

    let owner = event.owner();
    if facts
        .vanished_at(owner)?
        .is_some_and(|vanished| vanished >= event.created_at())
    {
        return refuse(Rejection::Vanished);
    }

    let address = Address::of(event);
    // Some kinds cannot be deleted even by their owner, and need no lookup.
    if deletion::may_reach(owner, owner, event.kind(), options.revocable_deletions)
        && let Some(deleted) = facts.deleted_at(owner, event.id(), address.as_ref())?
        && (deletion::blocks(deleted, event)
            || options.blocks_deleted_ids && facts.deleted_at(owner, event.id(), None)?.is_some())
    {
        return refuse(Rejection::Deleted);
    }

    if kind::is_ephemeral(event.kind()) {
        return Ok(Decision::Broadcast);
    }

    let replaced = match &address {
        Some(address) => facts.version(address)?,
        None => None,
    };
    if replaced.is_some_and(|stored| !replacement::supersedes(position(event), stored)) {
        return Ok(Decision::Refuse(Outcome::Replaced));
    }

    let is_vanish_request = vanish::honours(event, &options.relay_urls);
    Ok(Decision::Keep(Effects {
        replaced,
        deleted: Targets::of(event),
        vanished: is_vanish_request.then(|| (event.pubkey(), event.created_at())),
    }))
}

/// True if an event with this expiration has expired. It expires at that second, not after it (STORE-W04,
/// W05).
pub fn is_expired(expiration: Option<i64>, now: i64) -> bool {
    expiration.is_some_and(|expiration| expiration <= now)
}

/// An event's position in the order of results.
pub fn position(event: &impl EventFields) -> Position {
    Position {
        created_at: event.created_at(),
        id: event.id(),
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use esker_nostr::{Event, EventFields, EventId, Keys, PublicKey};

    use super::{Decision, Effects, decide, is_expired};
    use crate::{Address, Facts, Options, Outcome, Position, Rejection, Targets};

    /// A store with fixed answers, so that each decision is tested alone.
    #[derive(Default, Clone)]
    struct FixedFacts {
        holds: bool,
        vanished_at: Option<(PublicKey, i64)>,
        deleted_at: Option<(PublicKey, i64)>,
        version: Option<Position>,
    }

    impl Facts for FixedFacts {
        type Error = Infallible;
        fn is_stored(&mut self, _: &Event) -> Result<bool, Infallible> {
            Ok(self.holds)
        }
        fn vanished_at(&mut self, author: PublicKey) -> Result<Option<i64>, Infallible> {
            Ok(self
                .vanished_at
                .filter(|(known, _)| *known == author)
                .map(|(_, at)| at))
        }
        fn deleted_at(
            &mut self,
            author: PublicKey,
            _: EventId,
            _: Option<&Address>,
        ) -> Result<Option<i64>, Infallible> {
            Ok(self
                .deleted_at
                .filter(|(known, _)| *known == author)
                .map(|(_, at)| at))
        }
        fn version(&mut self, _: &Address) -> Result<Option<Position>, Infallible> {
            Ok(self.version)
        }
    }

    fn keys() -> Keys {
        Keys::from_seed(1)
    }

    fn event(kind: u16, created_at: i64, tags: &[[&str; 2]]) -> Event {
        let tags: Vec<_> = tags.iter().map(|tag| tag.to_vec()).collect();
        keys().sign(kind, created_at, &tags, "")
    }

    fn decided(event: &Event, facts: &FixedFacts) -> Decision {
        decide(event, 1_000, &Options::default(), &mut facts.clone()).expect("fixed facts never fail")
    }

    fn refused(event: &Event, facts: &FixedFacts) -> Option<Outcome> {
        match decided(event, facts) {
            Decision::Refuse(outcome) => Some(outcome),
            _ => None,
        }
    }

    /// A store that has every reason to refuse.
    fn everything_against() -> FixedFacts {
        FixedFacts {
            holds: true,
            vanished_at: Some((keys().public(), 500)),
            deleted_at: Some((keys().public(), 500)),
            version: Some(Position {
                created_at: 501,
                id: EventId([0; 32]),
            }),
        }
    }

    #[test]
    fn store_w04_an_event_expires_at_its_own_second() {
        assert!(!is_expired(None, i64::MAX));
        assert!(!is_expired(Some(1_001), 1_000));
        assert!(is_expired(Some(1_000), 1_000));
        assert!(is_expired(Some(0), 1_000) && is_expired(Some(i64::MIN), 1_000));
        let fresh = event(1, 1, &[["expiration", "1001"]]);
        let late = event(1, 1, &[["expiration", "1000"]]);
        assert_eq!(refused(&fresh, &FixedFacts::default()), None);
        assert_eq!(
            refused(&late, &FixedFacts::default()),
            Some(Outcome::Rejected(Rejection::Expired))
        );
    }

    #[test]
    fn store_w09_decisions_have_one_order() {
        let mut facts = everything_against();
        let expired = event(10_002, 500, &[["expiration", "1000"]]);
        assert_eq!(
            refused(&expired, &facts),
            Some(Outcome::Rejected(Rejection::Expired))
        );
        let event = event(10_002, 500, &[]);
        assert_eq!(refused(&event, &facts), Some(Outcome::Duplicate));
        facts.holds = false;
        assert_eq!(
            refused(&event, &facts),
            Some(Outcome::Rejected(Rejection::Vanished))
        );
        facts.vanished_at = None;
        assert_eq!(
            refused(&event, &facts),
            Some(Outcome::Rejected(Rejection::Deleted))
        );
        facts.deleted_at = None;
        assert_eq!(refused(&event, &facts), Some(Outcome::Replaced));
        facts.version = None;
        assert_eq!(decided(&event, &facts), Decision::Keep(Effects::default()));
    }

    #[test]
    fn store_w03_an_ephemeral_event_is_broadcast_unless_blocked() {
        let ephemeral = event(20_001, 500, &[]);
        assert_eq!(decided(&ephemeral, &FixedFacts::default()), Decision::Broadcast);
        let blocked = FixedFacts {
            holds: false,
            ..everything_against()
        };
        assert_eq!(
            refused(&ephemeral, &blocked),
            Some(Outcome::Rejected(Rejection::Vanished))
        );
    }

    #[test]
    fn store_w01_the_winner_names_the_version_it_replaces() {
        let new = event(10_002, 500, &[]);
        for (stored, wins) in [
            (
                Position {
                    created_at: 499,
                    id: EventId([0; 32]),
                },
                true,
            ),
            (
                Position {
                    created_at: 500,
                    id: EventId([0xff; 32]),
                },
                true,
            ),
            (
                Position {
                    created_at: 500,
                    id: EventId([0; 32]),
                },
                false,
            ),
            (
                Position {
                    created_at: 501,
                    id: EventId([0xff; 32]),
                },
                false,
            ),
        ] {
            let expected = if wins {
                Decision::Keep(Effects {
                    replaced: Some(stored),
                    ..Effects::default()
                })
            } else {
                Decision::Refuse(Outcome::Replaced)
            };
            assert_eq!(
                decided(
                    &new,
                    &FixedFacts {
                        version: Some(stored),
                        ..FixedFacts::default()
                    }
                ),
                expected
            );
        }
    }

    #[test]
    fn store_w06_a_wrap_is_blocked_by_its_recipients_requests_alone() {
        let recipient = Keys::from_seed(2).public();
        let wrap = event(1059, 500, &[["p", &recipient.to_string()]]);
        let by = |owner| {
            [
                FixedFacts {
                    vanished_at: Some((owner, 500)),
                    ..FixedFacts::default()
                },
                FixedFacts {
                    deleted_at: Some((owner, 500)),
                    ..FixedFacts::default()
                },
            ]
        };
        for facts in by(recipient) {
            assert!(refused(&wrap, &facts).is_some());
        }
        for facts in by(keys().public()) {
            assert_eq!(refused(&wrap, &facts), None);
        }
    }

    #[test]
    fn store_d04_a_deletion_blocks_up_to_its_own_time() {
        let facts = |at| FixedFacts {
            deleted_at: Some((keys().public(), at)),
            ..FixedFacts::default()
        };
        let note = event(1, 500, &[]);
        assert_eq!(refused(&note, &facts(499)), None);
        assert_eq!(
            refused(&note, &facts(500)),
            Some(Outcome::Rejected(Rejection::Deleted))
        );
    }

    #[test]
    fn store_d05_a_deletion_blocks_no_deletion_unless_revocable() {
        let facts = FixedFacts {
            deleted_at: Some((keys().public(), 600)),
            ..FixedFacts::default()
        };
        let revocable = Options {
            revocable_deletions: true,
            ..Options::default()
        };
        for kind in [5, 62] {
            let request = event(kind, 500, &[]);
            assert_eq!(refused(&request, &facts), None);
            let decision = decide(&request, 1_000, &revocable, &mut facts.clone());
            assert_eq!(
                decision,
                Ok(Decision::Refuse(Outcome::Rejected(Rejection::Deleted)))
            );
        }
    }

    #[test]
    fn store_d07_a_vanish_request_blocks_up_to_and_including_its_time() {
        let facts = |at| FixedFacts {
            vanished_at: Some((keys().public(), at)),
            ..FixedFacts::default()
        };
        for kind in [1, 5, 62] {
            let event = event(kind, 500, &[]);
            assert_eq!(refused(&event, &facts(499)), None);
            assert_eq!(
                refused(&event, &facts(500)),
                Some(Outcome::Rejected(Rejection::Vanished))
            );
        }
    }

    #[test]
    fn store_d07_an_honoured_request_removes_its_authors_older_events() {
        let all = event(62, 500, &[["relay", "ALL_RELAYS"]]);
        let elsewhere = event(62, 500, &[["relay", "wss://other.example"]]);
        let vanished = Some((keys().public(), 500));
        assert_eq!(
            decided(&all, &FixedFacts::default()),
            Decision::Keep(Effects {
                vanished,
                ..Effects::default()
            })
        );
        assert_eq!(
            decided(&elsewhere, &FixedFacts::default()),
            Decision::Keep(Effects::default())
        );
    }

    #[test]
    fn store_d01_a_deletion_carries_its_targets() {
        let id = event(1, 1, &[]).id();
        let request = event(5, 500, &[["e", &id.to_string()]]);
        let deleted = Targets {
            ids: vec![id],
            addresses: Vec::new(),
        };
        assert_eq!(
            decided(&request, &FixedFacts::default()),
            Decision::Keep(Effects {
                deleted,
                ..Effects::default()
            })
        );
    }
}
