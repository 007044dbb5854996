//! The work of a start and of one change, for each part of the state at two sizes (RELAY-94). Allocations stand for work.

use std::sync::Arc;

use esker_events_api::Options;
use esker_events_memory::MemoryStore;
use esker_nostr::{EventId, PublicKey};
use serde_json::json;

use crate::{
    community::{
        Invite,
        members::{invites::Invites, lists::lists},
        rooms::Room,
    },
    node::Node,
    settings::{
        Operator, Record, Settings,
        tests::{NOW, settings},
    },
};

fn hex(number: usize) -> String {
    let mut bytes = [7; 32];
    bytes[..8].copy_from_slice(&(number as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes());
    PublicKey(bytes).to_string()
}

fn change(subject: &str, entry: &str, value: &str) -> serde_json::Value {
    json!({ "change": { "subject": subject, "entry": entry, "value": { value: "" }, "by": "", "at": NOW } })
}

/// The allocations and bytes of some work.
fn cost(work: impl FnOnce()) -> [u64; 2] {
    let counted = allocation_counter::measure(work);
    [counted.count_total, counted.bytes_total]
}

/// `costs` gives those of a start and of one change.
fn assert_linear(name: &str, small: usize, costs: impl Fn(usize) -> [[u64; 2]; 2]) {
    let [start, one] = costs(small);
    let [large_start, large_one] = costs(10 * small);
    for unit in 0..2 {
        assert!(
            large_start[unit] <= 12 * start[unit],
            "{name}: a start takes {start:?} and {large_start:?}"
        );
        assert!(
            large_one[unit] <= 2 * one[unit],
            "{name}: a change takes {one:?} and {large_one:?}"
        );
    }
}

fn empty() -> Settings {
    let store = Arc::new(MemoryStore::open(Options::default()));
    let configured = settings(|rules| (rules.has_members, rules.has_rooms) = (true, true));
    Settings::clone(&Node::in_memory(store, configured).settings())
}

fn apply(settings: &mut Settings, records: Vec<serde_json::Value>) {
    for record in records {
        settings.anticipate(serde_json::from_value::<Record>(record).unwrap());
    }
}

#[test]
#[ignore = "slow"]
fn relay_94_a_start_is_linear_in_the_settings_and_a_change_is_not() {
    type Records = fn(usize) -> Vec<serde_json::Value>;
    // The lists that the relay signs end at 5,000 members.
    let parts: [(&str, usize, Records); 6] = [
        ("members with roles", 5000, |n| {
            vec![
                change("author", &hex(n), "allowed"),
                json!({ "members": { "until": { "key": hex(n), "at": NOW + 5 } } }),
                change("right", &format!("{} guest", hex(n)), "allowed"),
            ]
        }),
        ("bans", 1000, |n| {
            let done = json!({ "done": { "change": 2 * n + 3, "events": 1, "at": NOW } });
            vec![change("author", &hex(n), "denied"), done]
        }),
        ("words", 100, |n| vec![change("word", &format!("w{n}"), "denied")]),
        ("addresses", 1000, |n| {
            vec![change(
                "address",
                &format!("10.0.{}.{}/32", n / 256, n % 256),
                "denied",
            )]
        }),
        ("invites", 1000, |n| {
            let by = Operator::Key(PublicKey::from_hex(&hex(n)).unwrap());
            vec![json!({ "members": { "invite": Invite::new(Some(n.to_string()), by) } })]
        }),
        ("removals", 1000, |_| {
            vec![json!({ "removal": { "cause": "size", "at": NOW } })]
        }),
    ];
    for (name, small, records) in parts {
        assert_linear(name, small, |size| {
            let mut settings = empty();
            apply(
                &mut settings,
                vec![
                    change("role", "guest", "text"),
                    change("right", "guest createclaim", "allowed"),
                ],
            );
            let start = cost(|| (0..size).for_each(|n| apply(&mut settings, records(n))));
            let one = cost(|| {
                // The snapshot before stays in use.
                let mut next = settings.clone();
                apply(&mut next, records(size));
                assert!(!lists(&next).is_empty() && next.lapses_at(NOW).next().is_none());
                assert_eq!(
                    Invites::new(&next)
                        .visible_to(Operator::Key(PublicKey([0; 32])))
                        .count(),
                    0
                );
            });
            [start, one]
        });
    }
}

#[test]
#[ignore = "slow"]
fn relay_94_a_start_is_linear_in_a_rooms_members_and_a_change_is_not() {
    let edit = |room: &mut Room, n: usize| {
        let edits = json!([
            { "person": [hex(n), { "standing": "member", "roles": [], "dated": 1 }] },
            { "erase": hex(n) },
        ]);
        serde_json::from_value::<Vec<_>>(edits)
            .unwrap()
            .into_iter()
            .for_each(|edit| room.apply(edit));
    };
    assert_linear("a room", 5000, |size| {
        let mut room = Room::default();
        let start = cost(|| (0..size).for_each(|n| edit(&mut room, n)));
        let one = cost(|| {
            let mut next = room.clone();
            edit(&mut next, size);
            assert_eq!(next.lists("a").len(), 5);
        });
        [start, one]
    });
}

#[test]
fn relay_94_hooks_learn_of_restored_events_in_linear_work() {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let written = |slices: u8| {
        runtime.block_on(async {
            let (events, coordination) = esker_events::open_with_coordination("memory:").await.unwrap();
            let clock = esker_events_api::Clock::manual(NOW);
            let node = Node::new(
                Arc::clone(events.store()),
                coordination,
                clock,
                empty(),
                super::extensions(&[]),
            );
            node.save_blob("relay.hooks", &json!({ "bot": 0 })).await.unwrap();
            for slice in 0..slices {
                node.restore_quarantined(vec![EventId([slice; 32]); 125])
                    .await
                    .unwrap();
            }
            let mut sizes = Vec::new();
            for name in [
                "relay.restored".to_owned(),
                format!("relay.restored.{}", slices - 1),
            ] {
                sizes.push(
                    node.store
                        .log()
                        .state_of(name)
                        .await
                        .unwrap()
                        .map(|blob| blob.len()),
                );
            }
            sizes
        })
    };
    assert_eq!([written(3), written(30)], [[None, Some(1008)]; 2]);
}
