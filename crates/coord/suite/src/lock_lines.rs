//! CL-05 to CL-11: the lines in which the waiters for locks take turns.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};

use esker_coord_runtime::{
    LocalName, Lock, LockReply, LockRequest, Name, WAITER_TTL_S, WakeReceiver, lock_channel,
};

use crate::World;

const TTL: i64 = 1000;

fn name() -> Name {
    Name::new("l").unwrap()
}

fn owner(waiter: i64) -> LocalName {
    LocalName::new(&format!("waiter {waiter}")).unwrap()
}

/// A reply without its times.
#[derive(Debug, PartialEq, Eq)]
enum ReplySummary {
    Fence(i64),
    HeldWithAhead(u32),
    FreeWithAhead(u32),
}

use ReplySummary::{Fence, FreeWithAhead, HeldWithAhead};

fn request(waiter: i64, overtakes_after: Option<i64>) -> LockRequest {
    LockRequest {
        name: name(),
        owner: owner(waiter),
        ttl: TTL,
        waiter,
        is_first: false,
        overtakes_after,
    }
}

async fn overtake(world: &World, waiter: i64, overtakes_after: Option<i64>) -> ReplySummary {
    let request = request(waiter, overtakes_after);
    match world.inner().request_lock(request).await.unwrap() {
        LockReply::Held { fence, .. } => Fence(fence),
        LockReply::HeldByOther { ahead, .. } => HeldWithAhead(ahead),
        LockReply::Reserved { ahead, .. } => FreeWithAhead(ahead),
    }
}

async fn ask(world: &World, waiter: i64) -> ReplySummary {
    overtake(world, waiter, None).await
}

async fn release(world: &World, fence: i64) {
    assert!(world.inner().release_lock_unflushed(name(), fence).await.unwrap());
}

async fn cancel(world: &World, waiter: i64) {
    let cancelled = world
        .inner()
        .cancel_lock_request(name(), waiter, Some(owner(waiter)));
    cancelled.await.unwrap();
}

/// Takes the lock, and lines these waiters up behind it.
async fn line_up(world: &World, waiters: &[i64]) -> Lock {
    let lock = world.store().try_lock("l", "holder", TTL).await.unwrap().unwrap();
    for (&waiter, ahead) in waiters.iter().zip(0..) {
        assert_eq!(ask(world, waiter).await, HeldWithAhead(ahead));
    }
    lock
}

async fn listen(world: &World) -> WakeReceiver {
    world.inner().listen(lock_channel(&name())).await.unwrap()
}

/// Listeners of the same handle are woken before a call returns.
fn is_woken(wakes: &mut WakeReceiver) -> bool {
    wakes.try_recv().unwrap().is_some()
}

pub async fn cl_05_a_free_lock_is_reserved_for_the_first_waiter_but_not_against_try_lock(world: World) {
    assert!(line_up(&world, &[7, 3, 5]).await.release().await.unwrap());
    assert_eq!(ask(&world, 5).await, FreeWithAhead(2));
    assert_eq!(ask(&world, 1).await, FreeWithAhead(3));
    assert!(line_up(&world, &[7, 3, 5, 1]).await.release().await.unwrap());

    for (waiter, fence) in [7, 3, 5].into_iter().zip(3..) {
        assert!(matches!(ask(&world, 1).await, FreeWithAhead(_)));
        assert_eq!(ask(&world, waiter).await, Fence(fence));
        // A request whose answer was lost is repeated.
        assert_eq!(ask(&world, waiter).await, Fence(fence));
        release(&world, fence).await;
    }
    assert_eq!(ask(&world, 1).await, Fence(6));
}

pub async fn cl_05_an_expired_lock_is_reserved_for_the_first_waiter(world: World) {
    line_up(&world, &[]).await;
    world.advance(TTL - 1).await;
    for (waiter, ahead) in [(1, 0), (2, 1), (3, 2)] {
        assert_eq!(ask(&world, waiter).await, HeldWithAhead(ahead));
    }

    world.advance(1).await;
    assert_eq!(ask(&world, 3).await, FreeWithAhead(2));
    let mut wakes = listen(&world).await;
    cancel(&world, 1).await;
    assert!(is_woken(&mut wakes));
    assert_eq!(ask(&world, 2).await, Fence(2));
}

pub async fn cl_05_each_lock_has_its_own_line(world: World) {
    let other = world.store().try_lock("other", "holder", TTL).await.unwrap();
    let ahead_in_other_line = async |waiter| {
        let request = LockRequest {
            name: Name::new("other").unwrap(),
            ..request(waiter, None)
        };
        match world.inner().request_lock(request).await.unwrap() {
            LockReply::HeldByOther { ahead, .. } | LockReply::Reserved { ahead, .. } => Some(ahead),
            LockReply::Held { .. } => None,
        }
    };
    for (waiter, ahead) in [(1, 0), (2, 1), (3, 2)] {
        assert_eq!(ahead_in_other_line(waiter).await, Some(ahead));
    }

    // The same waiters overtake, acquire and give up in the line of `l`.
    assert!(line_up(&world, &[1, 2]).await.release().await.unwrap());
    assert_eq!(overtake(&world, 2, Some(1)).await, Fence(2));
    cancel(&world, 1).await;
    assert_eq!(ahead_in_other_line(3).await, Some(2));

    assert!(other.unwrap().release().await.unwrap());
    assert_eq!(ahead_in_other_line(1).await, None);
    cancel(&world, 1).await;
    assert_eq!(world.store().inspect().await.unwrap().locks.len(), 2);
}

pub async fn cl_05_a_holder_that_asks_again_overtakes_nobody(world: World) {
    assert_eq!(ask(&world, 1).await, Fence(1));
    assert_eq!(ask(&world, 2).await, HeldWithAhead(0));
    assert_eq!(ask(&world, 1).await, Fence(1));
    assert_eq!(ask(&world, 3).await, HeldWithAhead(1));
}

pub async fn cl_05_a_release_wakes_the_line(world: World) {
    let mut wakes = listen(&world).await;
    assert!(line_up(&world, &[]).await.release().await.unwrap());
    let lock = line_up(&world, &[1]).await;
    assert!(!is_woken(&mut wakes));

    let second = world.second().await;
    let listening = world.inner_of(&second).listen(lock_channel(&name()));
    let mut elsewhere = listening.await.unwrap();
    assert!(lock.release().await.unwrap() && is_woken(&mut wakes));
    elsewhere.recv().await.unwrap();
}

pub async fn cl_05_guards_of_two_handles_take_turns(world: World) {
    let stores = [world.store().clone(), world.second().await];
    let is_inside = Arc::new(AtomicBool::new(false));
    let mut tasks = Vec::new();
    for store in stores.iter().cycle().take(6) {
        let (store, is_inside) = (store.clone(), Arc::clone(&is_inside));
        tasks.push(tokio::spawn(async move {
            let mut fences = Vec::new();
            for _ in 0..5 {
                let guard = store.hold_lock("l", Duration::from_hours(1)).await.unwrap();
                assert!(!is_inside.swap(true, SeqCst), "two hold it");
                tokio::task::yield_now().await;
                is_inside.store(false, SeqCst);
                fences.push(guard.fence());
            }
            fences
        }));
    }

    let mut fences = Vec::new();
    for task in tasks {
        fences.extend(task.await.unwrap());
    }
    fences.sort_unstable();
    assert_eq!(fences, (1..=30).collect::<Vec<_>>());
}

pub async fn cl_06_overtaken_waiters_are_absent_until_they_ask_again(world: World) {
    let lock = line_up(&world, &[1, 2, 3, 4, 5]).await;
    assert_eq!(overtake(&world, 3, Some(1)).await, HeldWithAhead(2));
    assert!(lock.release().await.unwrap());

    let mut wakes = listen(&world).await;
    assert_eq!(overtake(&world, 3, Some(0)).await, FreeWithAhead(2));
    assert_eq!(overtake(&world, 3, Some(1)).await, Fence(2));
    assert!(is_woken(&mut wakes));

    assert_eq!(ask(&world, 5).await, HeldWithAhead(0));
    assert_eq!(ask(&world, 2).await, HeldWithAhead(0));
    release(&world, 2).await;
    assert_eq!(overtake(&world, 5, Some(1)).await, FreeWithAhead(1));
    assert_eq!(ask(&world, 2).await, Fence(3));
}

pub async fn cl_06_a_waiter_keeps_its_place_for_half_a_minute_after_any_request(world: World) {
    line_up(&world, &[1]).await;
    for pause in [29, 1, 30, 30, 29] {
        world.advance(pause).await;
        assert_eq!(ask(&world, 2).await, HeldWithAhead(1));
        assert_eq!(ask(&world, 1).await, HeldWithAhead(0));
    }
}

pub async fn cl_07_a_cancelled_request_leaves_the_line_and_frees_only_its_own_lock(world: World) {
    let lock = line_up(&world, &[1, 2, 3, 4]).await;
    let mut wakes = listen(&world).await;
    cancel(&world, 1).await;
    assert!(!is_woken(&mut wakes));
    assert!(lock.release().await.unwrap() && is_woken(&mut wakes));

    cancel(&world, 2).await;
    assert!(is_woken(&mut wakes));
    assert_eq!(ask(&world, 3).await, Fence(2));
    cancel(&world, 3).await;
    assert!(is_woken(&mut wakes));
    assert_eq!(ask(&world, 4).await, Fence(3));
}

pub async fn cl_11_an_entry_expires_unless_its_waiter_asks_again(world: World) {
    line_up(&world, &[1, 2, 3]).await;
    world.advance(WAITER_TTL_S - 1).await;
    assert_eq!(ask(&world, 2).await, HeldWithAhead(1));
    assert_eq!(ask(&world, 3).await, HeldWithAhead(2));
    world.advance(1).await;
    assert_eq!(ask(&world, 3).await, HeldWithAhead(1));
}

pub async fn cx_14_a_waiter_cuts_a_lock_from_the_future(world: World) {
    line_up(&world, &[1]).await;
    world.set(world.now() - 100 * TTL).await;
    assert_eq!(ask(&world, 1).await, HeldWithAhead(0));
    world.advance(TTL).await;
    assert_eq!(ask(&world, 1).await, Fence(2));
}

pub async fn cl_06_a_lone_waiter_that_is_overtaken_delays_the_others_only_once(world: World) {
    assert!(line_up(&world, &[1]).await.release().await.unwrap());
    assert_eq!(ask(&world, 2).await, FreeWithAhead(1));
    let mut wakes = listen(&world).await;
    assert_eq!(overtake(&world, 2, Some(1)).await, Fence(2));
    assert!(is_woken(&mut wakes));

    assert_eq!(ask(&world, 3).await, HeldWithAhead(0));
    release(&world, 2).await;
    assert_eq!(ask(&world, 3).await, Fence(3));

    // The waiter resumes, and is ahead of one that has joined meanwhile.
    assert_eq!(ask(&world, 4).await, HeldWithAhead(0));
    assert_eq!(ask(&world, 1).await, HeldWithAhead(0));
    assert_eq!(ask(&world, 4).await, HeldWithAhead(1));
}

pub async fn cl_06_a_waiter_that_takes_its_turn_leaves_the_others_present(world: World) {
    assert!(line_up(&world, &[1, 2]).await.release().await.unwrap());
    assert_eq!(ask(&world, 1).await, Fence(2));
    assert_eq!(ask(&world, 3).await, HeldWithAhead(1));

    // The lock has the ttl of the request.
    assert_eq!(world.store().inspect().await.unwrap().locks[0].expires_in_s, TTL);
}

pub async fn cl_07_a_cancellation_without_a_holder_frees_no_lock(world: World) {
    assert_eq!(ask(&world, 1).await, Fence(1));
    assert_eq!(ask(&world, 2).await, HeldWithAhead(0));
    for waiter in [1, 2] {
        let cancelled = world.inner().cancel_lock_request(name(), waiter, None);
        cancelled.await.unwrap();
    }
    assert_eq!(ask(&world, 3).await, HeldWithAhead(0));
}

pub async fn cl_09_a_guards_release_frees_only_its_own_unexpired_fence(world: World) {
    let is_released = async |fence| world.inner().release_lock_unflushed(name(), fence).await.unwrap();
    assert_eq!(ask(&world, 1).await, Fence(1));
    assert!(is_released(1).await);
    assert!(!is_released(1).await);

    assert_eq!(ask(&world, 2).await, Fence(2));
    assert!(!is_released(1).await);
    assert_eq!(ask(&world, 3).await, HeldWithAhead(0));
    world.advance(TTL).await;
    assert!(!is_released(2).await);
}

pub async fn cl_11_a_release_wakes_no_line_whose_entries_have_expired(world: World) {
    let mut wakes = listen(&world).await;
    let lock = line_up(&world, &[1]).await;
    world.advance(60).await;
    assert!(lock.release().await.unwrap());
    assert!(!is_woken(&mut wakes));
    assert_eq!(ask(&world, 2).await, Fence(2));
}
