//! Which events a deletion request removes or blocks (NIP-09, kind 5).
//!
//! A deletion request *removes* the stored events that it names, and *blocks* those that arrive later, so that they are
//! refused.

use esker_nostr::{Event, EventFields, EventId, PublicKey, kind};

use crate::Address;

/// The events and addresses that a kind 5 names and its author may delete. They are sorted and distinct for
/// binary search, because a request may name thousands.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Targets {
    /// Events named by `e` tags. They are deleted if the request's author owns them, whatever the times
    /// (STORE-D01).
    pub ids: Vec<EventId>,
    /// The author's own addresses, named by `a` tags. Their versions up to the request's time are deleted
    /// (STORE-D02).
    pub addresses: Vec<Address>,
}

impl Targets {
    /// The targets of a kind 5. Other kinds have none.
    pub fn of(request: &Event) -> Self {
        let mut targets = Self::default();
        if request.kind() != kind::DELETION {
            return targets;
        }

        for tag in request.tags() {
            match (tag.name(), tag.value()) {
                ("e", Some(value)) => targets.ids.extend(EventId::from_hex(value)),
                ("a", Some(value)) => {
                    let own = Address::parse(value).filter(|address| address.pubkey == request.pubkey());
                    targets.addresses.extend(own);
                }
                _ => {}
            }
        }

        targets.ids.sort_unstable();
        targets.ids.dedup();
        targets.addresses.sort_unstable();
        targets.addresses.dedup();
        targets
    }

    /// True if the request names an event, by its id or by its address.
    pub fn name(&self, id: EventId, address: Option<&Address>) -> bool {
        self.ids.binary_search(&id).is_ok()
            || address.is_some_and(|address| self.addresses.binary_search(address).is_ok())
    }
}

/// Returns `true` if a deletion request by `author` may delete or block an event of this owner and kind. The author
/// must own the event. Deletion requests and requests to vanish can themselves be deleted only with `revocable`, which
/// is the option `revocable_deletions` (STORE-D05).
pub fn may_reach(author: PublicKey, owner: PublicKey, kind: u16, revocable: bool) -> bool {
    author == owner && (revocable || !matches!(kind, kind::DELETION | kind::VANISH))
}

/// True if a stored kind 5 that names the event blocks it (STORE-D04): it must not be older than the event.
/// An older one that names the event by id deletes it if it is stored, and blocks nothing.
///
/// The same comparison decides whether a kind 5 that names an address deletes the version stored there
/// (STORE-D02).
pub fn blocks(request_created_at: i64, event: &impl EventFields) -> bool {
    request_created_at >= event.created_at()
}

#[cfg(test)]
mod tests {
    use esker_nostr::{Event, EventFields, Keys, kind};

    use super::{Targets, blocks, may_reach};
    use crate::Address;

    #[test]
    fn store_d01_targets_are_the_e_tags_that_are_ids() {
        let keys = Keys::from_seed(1);
        let (a, b) = (
            keys.sign(1, 1, &[[""; 0].to_vec()], "a"),
            keys.sign(1, 1, &[[""; 0].to_vec()], "b"),
        );
        let id_a = a.id().to_string();
        let id_b = b.id().to_string();
        let upper = id_a.to_uppercase();
        let request = keys.sign(
            5,
            9,
            &[
                vec!["e", &id_b, "wss://hint"],
                vec!["e", &id_a],
                vec!["e", &id_b],
                vec!["e", &upper],
                vec!["e", &id_a[..63]],
                vec!["e", ""],
                vec!["e"],
                vec!["E", &id_a],
                vec!["p", &id_a],
                vec!["k", "1"],
            ],
            "",
        );
        let mut ids = vec![a.id(), b.id()];
        ids.sort();
        assert_eq!(
            Targets::of(&request),
            Targets {
                ids,
                addresses: Vec::new()
            }
        );
        assert!(Targets::of(&request).name(a.id(), None));
        let other_kind = keys.sign(6, 9, &[vec!["e", &id_a]], "");
        assert_eq!(Targets::of(&other_kind), Targets::default());
    }

    #[test]
    fn store_d02_targets_are_the_authors_own_addresses() {
        let keys = Keys::from_seed(1);
        let other = Keys::from_seed(2);
        let own = keys.public();
        let foreign = other.public();
        let request = keys.sign(
            5,
            9,
            &[
                vec!["a".into(), format!("30023:{own}:a:b")],
                vec!["a".into(), format!("30023:{foreign}:a:b")],
                vec!["a".into(), format!("10002:{own}")],
                vec!["a".into(), format!("10002:{own}:")],
                vec!["a".into(), "nonsense".to_owned()],
                vec!["a".into()],
            ],
            "",
        );
        let address = |kind, identifier: &str| Address {
            kind,
            pubkey: own,
            identifier: identifier.into(),
        };
        let targets = Targets::of(&request);
        assert_eq!(
            targets,
            Targets {
                ids: vec![],
                addresses: vec![address(10002, ""), address(30023, "a:b")]
            }
        );
        let named = |event: &Event| targets.name(event.id(), Address::of(event).as_ref());
        assert!(named(&keys.sign(30023, 1, &[vec!["d", "a:b"]], "")));
        assert!(named(&keys.sign(10002, 1, &[vec!["d", "any"]], "")));
        assert!(!named(&keys.sign(30023, 1, &[vec!["d", "a"]], "")));
        assert!(!named(&other.sign(30023, 1, &[vec!["d", "a:b"]], "")));
    }

    #[test]
    fn store_d03_a_request_reaches_only_its_authors_own() {
        let author = Keys::from_seed(1).public();
        let stranger = Keys::from_seed(2).public();
        assert!(may_reach(author, author, 1, false));
        assert!(!may_reach(author, stranger, 1, false));
        assert!(!may_reach(author, stranger, 1, true));
    }

    #[test]
    fn store_d04_a_request_blocks_up_to_its_own_time() {
        let event = Keys::from_seed(1).sign(1, 100, &[vec!["t"]], "");
        assert!(!blocks(99, &event));
        assert!(blocks(100, &event));
        assert!(blocks(101, &event));
    }

    #[test]
    fn store_d05_deletions_and_vanish_requests_are_out_of_reach_unless_revocable() {
        let author = Keys::from_seed(1).public();
        for kind in [kind::DELETION, kind::VANISH] {
            assert!(!may_reach(author, author, kind, false));
            assert!(may_reach(author, author, kind, true));
        }
    }
}
