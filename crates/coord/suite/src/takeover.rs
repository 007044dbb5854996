//! CD-02 with several processes: the leader of the schedules is killed at work, and another process takes over.
//!
//! This is for engines whose stores are shared by processes. The engine's test starts itself again. The children
//! [run](run_schedules) the schedules, and the test [kills](another_leads_after_a_kill) the leader.

use std::{collections::BTreeMap, thread, time::Duration};

use esker_coord_runtime::{CancellationToken, QueueOptions, SchedulerOptions, Store, WakeReceiver};
use esker_testing::processes::{Process, until_finished};

/// The ttl of the leader's lock, in seconds. Times are whole seconds, so it can last nearly a second less. With a ttl
/// of 1, a lock could expire between two renewals.
const TTL: i64 = 2;

const KILLS: usize = 3;

/// Enough schedules that firing them takes some time.
const SCHEDULES: usize = 20;

/// The leader of the schedules, as the store records it.
#[derive(Debug)]
pub struct Lead {
    /// The owner's name, which contains the process.
    pub owner: String,
    pub fence: i64,
    pub expires_at: i64,
}

impl Lead {
    fn is_of(&self, process: &Process) -> bool {
        self.owner
            .strip_prefix("scheduler-")
            .is_some_and(|owner| owner.starts_with(&format!("{}-", process.id())))
    }
}

/// Runs in a child process: runs the schedules until the child is told to finish.
pub async fn run_schedules(store: &Store) {
    let stop = CancellationToken::new();
    let stopping = stop.clone();
    thread::spawn(move || {
        until_finished();
        stopping.cancel();
    });
    let options = SchedulerOptions { ttl_s: TTL };
    store.run_schedules_with(options, stop).await.unwrap();
}

/// Kills the leader several times at work. The value that `catch` returns is held until the process is dead.
pub async fn another_leads_after_a_kill<Hold>(
    store: &Store,
    start: impl Fn() -> Process,
    lead: impl AsyncFn() -> Lead,
    catch: impl AsyncFn() -> Hold,
) {
    for n in 0..SCHEDULES {
        let name = format!("s{n}");
        store
            .schedule(&name, "@every 1s", "q", name.clone())
            .await
            .unwrap();
    }
    let first = boundaries(store).await;
    let queue = store.queue("q", QueueOptions::default()).unwrap();
    let mut fired = queue.listen().await.unwrap();
    let mut runners = [start(), start()];
    wait(&mut fired).await;
    for _ in 0..KILLS {
        let hold = catch().await;
        let mut killed = lead().await;
        let runner = runners.iter_mut().find(|runner| killed.is_of(runner));
        let runner = runner.expect("one of the two leads");
        runner.kill();
        drop(hold);
        let next = loop {
            let leads = lead().await;
            if !leads.is_of(runner) {
                break leads;
            }
            // The time until which the killed leader's lock is valid, by its last renewal.
            killed = leads;
            wait(&mut fired).await;
        };
        assert!(next.fence > killed.fence, "{next:?} after {killed:?}");
        // The new leader took over a ttl before its own lock expires, or later if it has renewed it since.
        assert!(
            next.expires_at - TTL >= killed.expires_at,
            "{next:?} while {killed:?} held"
        );
        *runner = start();
    }
    for runner in runners {
        runner.finish();
    }
    let seen = store.inspect().await.unwrap();
    assert_eq!(seen.locks, [], "the last leader gave it back");
    let mut elapsed: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (name, next) in boundaries(store).await {
        elapsed.insert(name.clone(), (first[&name]..next).collect());
    }
    let mut found: BTreeMap<_, Vec<_>> = BTreeMap::new();
    loop {
        let claimed = queue.claim_batch("w", 100).await.unwrap();
        if claimed.is_empty() {
            break;
        }
        for handle in &claimed {
            let name = String::from_utf8(handle.job().payload.as_bytes().to_vec()).unwrap();
            found
                .entry(name)
                .or_default()
                .push(handle.job().boundary.unwrap());
        }
    }
    // Each boundary has fired once, in order, and none is missing.
    assert_eq!(found, elapsed);
}

/// Waits for a wake. The time limit only ends a test that fails.
async fn wait(wakes: &mut WakeReceiver) {
    let woken = tokio::time::timeout(Duration::from_mins(1), wakes.recv()).await;
    woken.expect("somebody leads and fires").unwrap();
}

/// The next boundary of each schedule.
async fn boundaries(store: &Store) -> BTreeMap<String, i64> {
    let seen = store.inspect().await.unwrap().schedules;
    seen.into_iter()
        .map(|schedule| (schedule.name, schedule.next))
        .collect()
}
