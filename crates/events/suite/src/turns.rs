//! Write turns (STORE-T01 to T03).

use std::{future::poll_fn, sync::Arc, task::Poll};

use esker_coord_runtime::Store;
use esker_events::{Turn, TurnError};
use esker_events_api::Outcome;
use esker_nostr::{Event, EventFields, Filter};
use esker_testing::rules::skip;

use crate::{
    World,
    events::{ALICE, BOB, note, untagged},
    world::Seen,
};

const NO_COORDINATION: &str = "this engine has no coordination store";

async fn begin<'w>(world: &'w World, coordination: &Store) -> Turn<'w> {
    Turn::begin(&*world.store, coordination).await.expect("a turn")
}

async fn insert(turn: &mut Turn<'_>, event: &Event) -> Outcome {
    turn.insert(event.clone()).await.expect("an outcome")
}

/// The ready jobs, the events of the stream, its consumer's offset, and the state.
async fn effects(world: &World, coordination: &Store) -> (u64, usize, i64, Option<Vec<u8>>) {
    let stream = coordination.stream("audit").expect("a name");
    let queues = coordination.inspect().await.expect("an inspection").queues;
    (
        queues.iter().map(|queue| queue.ready).sum(),
        stream.read_since(0, 10).await.expect("events").len(),
        stream.get_offset("reader").await.expect("an offset"),
        world.store.log().state_of("own".into()).await.expect("a state"),
    )
}

pub async fn store_t01_everything_in_a_turn_commits_or_nothing_does(world: World) {
    let Some(coordination) = world.coordination() else {
        return skip("write turns", NO_COORDINATION);
    };
    let [old, new] = [1, 2].map(|time| untagged(ALICE, 0, time, "profile"));
    world.put([&old]).await;
    for commits in [false, true] {
        let mut turn = begin(&world, &coordination).await;
        assert_eq!(insert(&mut turn, &new).await, Outcome::Stored);
        assert_eq!(insert(&mut turn, &new).await, Outcome::Duplicate);
        assert_eq!(insert(&mut turn, &old).await, Outcome::Replaced);
        turn.save_state("own", Some(vec![7])).await.expect("saved");
        assert_eq!(turn.state("own").await.expect("a state"), Some(vec![7]));
        turn.effects().enqueue("work", "job").await.expect("a job");
        let offset = turn.effects().publish("audit", "event").await.expect("an offset");
        turn.effects()
            .save_offset("audit", "reader", offset)
            .await
            .expect("saved");

        world.holds([&old]).await;
        assert_eq!(effects(&world, &coordination).await, (0, 0, 0, None));
        if commits {
            turn.commit().await.expect("a commit");
        }
    }
    let expected = [
        Seen::Accepted(old.id(), Some(1)),
        Seen::Removed(old.id()),
        Seen::Accepted(new.id(), Some(3)),
    ];
    assert_eq!(world.log.wait_for(new.id()), expected);
    assert_eq!(effects(&world, &coordination).await, (1, 1, 1, Some(vec![7])));
    world.reopen().await.holds([&new]).await;
}

pub async fn store_t01_a_turn_removes_events_including_its_own(world: World) {
    let Some(coordination) = world.coordination() else {
        return skip("write turns", NO_COORDINATION);
    };
    let [old, own, kept, unknown] = [1, 2, 3, 4].map(|time| note(ALICE, time, "note"));
    world.put([&old]).await;
    let mut turn = begin(&world, &coordination).await;
    turn.insert_verified(vec![own.clone(), kept.clone()])
        .await
        .expect("outcomes");
    let removed = turn.delete([old.id(), own.id(), own.id(), unknown.id()]).await;
    assert_eq!(removed.expect("a count"), 2);
    turn.commit().await.expect("a commit");
    world.holds([&kept]).await;
    assert_eq!(world.check(false).await, []);
}

pub async fn store_t02_a_turn_sees_every_earlier_commit_and_others_wait_for_it(world: World) {
    let Some(coordination) = world.coordination() else {
        return skip("write turns", NO_COORDINATION);
    };
    let other = world.second().await.unwrap_or_else(|| Arc::clone(&world.store));
    let [earlier, own, later] = [1, 2, 3].map(|time| note(BOB, time, "note"));
    assert_eq!(other.insert(earlier.clone()).await, Outcome::Stored);

    let mut turn = begin(&world, &coordination).await;
    let mut waiting = other.insert_batch(vec![own.clone(), later.clone()]);
    assert!(poll_fn(|context| Poll::Ready(waiting.as_mut().poll(context).is_pending())).await);
    assert_eq!(
        turn.query([Filter::default()]).await.expect("events"),
        [(*earlier).clone()]
    );
    assert_eq!(insert(&mut turn, &own).await, Outcome::Stored);
    turn.commit().await.expect("a commit");
    assert_eq!(waiting.await, [Outcome::Duplicate, Outcome::Stored]);
}

pub async fn store_t03_a_turn_with_a_failed_write_cannot_commit(world: World) {
    let Some(coordination) = world.coordination() else {
        return skip("write turns", NO_COORDINATION);
    };
    let fails = world.fail_on(7).await;
    let (kept, mut turn) = (note(ALICE, 1, "note"), begin(&world, &coordination).await);
    let forged = crate::events::keys(ALICE).unsigned::<&str>(1, 1, &[], "forged");
    assert!(matches!(turn.insert(forged).await, Err(TurnError::Invalid(_))));
    assert_eq!(insert(&mut turn, &kept).await, Outcome::Stored);
    if fails {
        assert!(
            turn.insert_verified(vec![untagged(ALICE, 7, 2, "+")])
                .await
                .is_err()
        );
        assert!(matches!(turn.commit().await, Err(TurnError::Broken)));
        world.put([&kept]).await;
    } else {
        skip("STORE-T03", "this engine has no database that could fail");
    }
}

pub async fn store_t03_a_turn_needs_stores_on_one_handle(world: World) {
    let Some(coordination) = world.coordination() else {
        return skip("write turns", NO_COORDINATION);
    };
    let Some(second) = world.second().await else {
        return skip("STORE-T03", "this engine has one handle");
    };
    let turn = Turn::begin(&*second, &coordination).await;
    assert!(matches!(turn, Err(TurnError::Separate)));
    world.put([&note(ALICE, 1, "nothing stays locked")]).await;
}
