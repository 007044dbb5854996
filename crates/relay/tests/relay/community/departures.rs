//! Which changes of a membership end a key's rooms (RELAY-232).

use serde_json::json;

use super::{
    nodes::{Engine, Nodes, community},
    person::{Person, tags},
};
use crate::{
    administration::{OPERATOR, ask},
    support::{key, until},
};

on_every_engine! {
    relay_232_a_ban_ends_all_rooms_only_if_lifting_it_leaves_a_stranger,
    relay_232_a_removal_ends_the_rooms_where_only_readers_are_limited,
}

/// Makes the keys 1 and 2 members of the relay and of two rooms, and returns the rooms' admin.
async fn with_two_rooms(nodes: &Nodes) -> Person {
    let mut admin = nodes.person(0, OPERATOR).await;
    for person in [1, 2] {
        ask(nodes.relay(0), "allowpubkey", json!([key(person)])).await;
    }
    for room in ["h a", "h b"] {
        admin.does(9007, &[room, "private"]).await;
        for person in [1, 2] {
            admin.does(9000, &[room, &format!("p {}", key(person))]).await;
        }
    }
    admin
}

/// The number of the rooms that list a key as a member.
async fn rooms_of(admin: &mut Person, person: u64) -> usize {
    let mut rooms = 0;
    for room in ["a", "b"] {
        let members = tags(&admin.list(39002, room).await, "p");
        rooms += usize::from(members.contains(&key(person)));
    }
    rooms
}

async fn relay_232_a_ban_ends_all_rooms_only_if_lifting_it_leaves_a_stranger(engine: Engine) {
    let nodes = Nodes::start(engine, |builder| {
        community(builder).rules(|rules| rules.lists.only_allowed = true)
    })
    .await;
    let mut admin = with_two_rooms(&nodes).await;

    for (method, person) in [
        ("banpubkey", 1),
        ("allowpubkey", 1),
        ("banpubkey", 2),
        ("unbanpubkey", 2),
        ("allowpubkey", 2),
    ] {
        ask(nodes.relay(0), method, json!([key(person)])).await;
    }
    until(async || rooms_of(&mut admin, 2).await == 0).await;
    assert_eq!(rooms_of(&mut admin, 1).await, 2);
}

async fn relay_232_a_removal_ends_the_rooms_where_only_readers_are_limited(engine: Engine) {
    let nodes = Nodes::start(engine, |builder| {
        community(builder).rules(|rules| rules.only_allowed_read = true)
    })
    .await;
    let mut admin = with_two_rooms(&nodes).await;

    ask(nodes.relay(0), "unallowpubkey", json!([key(2)])).await;
    until(async || rooms_of(&mut admin, 2).await == 0).await;
    assert_eq!(rooms_of(&mut admin, 1).await, 2);
}
