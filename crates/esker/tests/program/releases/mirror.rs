//! The client's mirror whose state `fixtures/client.rs` saved.

use esker_coord::Clock;
use esker_events::{ClientMirror, Direction, Filter, Indexes, Keys, NO_TAGS, sync::Connection};
use esker_events_sync::client_mirror;
use esker_nostr::{Event, EventFields as _};
use esker_testing::{
    postgres::Database,
    relay::{Script, ScriptedRelay},
};

use super::community::keys;
use crate::support::until;

const RELAY: &str = "ws://relay.example";
const LONG_AGO: i64 = 1_700_000_000;
const LAST_CONTACT: i64 = LONG_AGO + 86_400;
const HOUR: i64 = 3600;

/// A restored dump is another log, in which a mirror compares everything (STORE-L02). An upgrade keeps the
/// log, so this gives it back the epoch of the mirror's position, and hides the change of timeline.
pub(super) async fn undo_restore(database: &Database) {
    let statement = "UPDATE esker.event_log l \
        SET epoch = ('x' || lpad(saved.epoch, 16, '0'))::bit(64)::bigint # l.tableoid::bigint, \
            timeline = esker.timeline() \
        FROM (SELECT split_part(convert_from(state, 'UTF8')::json ->> 'position', '-', 1) AS epoch \
            FROM esker.event_reader_states) saved";
    assert_eq!(database.client().await.execute(statement, &[]).await.unwrap(), 1);
}

/// Waits until the mirror is up to date, and has stored and sent at least this many events each.
async fn transfers(mirror: &ClientMirror, least: u64) -> (u64, u64) {
    until(async || {
        let status = mirror.status();
        status.is_up_to_date() && status.figures.stored.min(status.figures.sent) >= least
    })
    .await;
    let figures = mirror.status().figures;
    (figures.stored, figures.sent)
}

/// The mirror transfers only what is new. Without its state, it would compare everything, and so fetch the
/// backdated event and send the one that the relay has lost.
pub(super) async fn check(url: &str) {
    let events = esker_events::open(url).await.unwrap();
    let [user, friend] = [1, 2].map(keys);
    let notes_of = |keys: &Keys| [Filter::default().kinds([1]).authors([keys.public()])];
    let old = |keys: &Keys, content| keys.sign(1, LONG_AGO, NO_TAGS, content);
    let new = friend.sign(1, LAST_CONTACT + HOUR, NO_TAGS, "new");

    let relay = ScriptedRelay::new(Script::default());
    for event in [&old(&friend, "downloaded"), &old(&friend, "backdated"), &new] {
        relay.add(event.json());
    }

    let dialled = relay.clone();
    let synchronisation = events
        .synchronisation(RELAY, Direction::Both)
        .with_clock(Clock::manual(LAST_CONTACT + 2 * HOUR))
        .connecting_with(move || Box::pin(Connection::open_on(RELAY, dialled.dial())));
    let mirror = client_mirror(synchronisation, Indexes::default())
        .named("feed")
        .authenticating(user.clone())
        .download(notes_of(&friend))
        .upload(notes_of(&user))
        .try_start()
        .unwrap();

    assert_eq!(transfers(&mirror, 1).await, (1, 1));
    let feed = events.query(notes_of(&friend)).await.unwrap();
    let feed: Vec<_> = feed.iter().map(Event::id).collect();
    assert_eq!(feed, [new.id(), old(&friend, "downloaded").id()]);
    assert!(relay.ids().contains(&old(&user, "offline").id().to_string()));

    mirror.compare_now();
    assert_eq!(transfers(&mirror, 2).await, (2, 2));
    mirror.stop().await;
    events.close().await;
}
