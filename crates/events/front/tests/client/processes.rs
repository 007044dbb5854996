//! Tests that need a second process.

use std::sync::Arc;

use esker_events::{Event, EventFields as _, Events, Filter, Keys, LiveQuery, NO_TAGS};
use esker_testing::{
    poll_while,
    postgres::Database,
    processes::{Process, child, line_up},
    random::Random,
};
use tokio::task::yield_now;

use crate::support::{TempStore, note, now, open};

/// Addressable events that a writer always replaces in one commit.
#[derive(Clone, Copy)]
struct Group {
    kind: u16,
    size: usize,
}

const SMALL: Group = Group {
    kind: 30_000,
    size: 2,
};
/// Its replacement fills more than a page of the log, and two of them fill more than a page of a query.
const LARGE: Group = Group {
    kind: 30_001,
    size: 260,
};
const WRITERS: [u64; 2] = [1, 2];
const VISIBLE_NOTES: u64 = 3;

async fn replace(events: &Events, writer: u64, group: Group, time: i64) {
    let author = Keys::from_seed(writer);
    let version =
        |name: usize| Arc::new(author.unsigned(group.kind, time, &[vec!["d", &name.to_string()]], ""));
    let versions = (0..group.size).map(version).collect();
    events.store().insert_together(versions).await.unwrap();
}

/// Inserts, replaces and deletes at random, but never deletes the notes before time 100.
async fn write_history(events: Events, writer: u64) {
    let author = Keys::from_seed(writer);
    let mut random = Random::new(writer);
    for time in 100..220 {
        match random.below(3) {
            _ if time % 50 == 25 => replace(&events, writer, LARGE, time).await,
            0 => replace(&events, writer, SMALL, time).await,
            1 => drop(events.insert(author.sign(1, time, NO_TAGS, "")).await.unwrap()),
            _ => {
                let newest_note = Filter::default().kinds([1]).since(100).limit(1);
                events.delete([newest_note]).await.unwrap();
            }
        }
    }
}

/// Asserts what holds after every commit: the list of notes is full, and each group has one whole version.
fn assert_is_a_state_of_the_store(shown: &[Arc<Event>]) {
    let of_kind = |kind| shown.iter().filter(move |event| event.kind() == kind);
    assert_eq!(of_kind(1).count() as u64, VISIBLE_NOTES);

    for author in WRITERS.map(|writer| Keys::from_seed(writer).public()) {
        for group in [SMALL, LARGE] {
            let members = of_kind(group.kind).filter(|event| event.pubkey() == author);
            let mut times: Vec<_> = members.map(|event| event.created_at()).collect();
            assert_eq!(times.len(), group.size, "a replaced event is missing");
            times.dedup();
            assert_eq!(times.len(), 1, "the result has a part of a commit");
        }
    }
}

/// Checks each result that is ready, and cancels the first call that has to wait.
async fn advance(list: &mut LiveQuery) {
    while let Some(updates) = now(list.next()) {
        assert_ne!(updates.unwrap(), []);
        assert_is_a_state_of_the_store(list.events());
    }
    yield_now().await;
}

async fn follow_two_writers(url: &str) {
    let events = open(url).await;
    events.insert_together((0..5).map(note)).await.unwrap();
    for writer in WRITERS {
        replace(&events, writer, SMALL, 0).await;
        replace(&events, writer, LARGE, 0).await;
    }
    let filters = [
        Filter::default().kinds([1]).limit(VISIBLE_NOTES),
        Filter::default().kinds([SMALL.kind, LARGE.kind]),
    ];
    let mut list = events.live(filters.clone()).await.unwrap();

    let other =
        Process::start_together("live_16_cancelled_calls_show_only_states_of_the_store", url, 1).remove(0);
    let other = tokio::task::spawn_blocking(|| other.finish());
    let own = tokio::spawn(write_history(events.clone(), WRITERS[0]));
    let opener = events.clone();
    let same_filters = filters.clone();
    let opening = tokio::spawn(async move {
        for _ in 0..10 {
            assert_is_a_state_of_the_store(opener.live(same_filters.clone()).await.unwrap().events());
        }
    });

    for task in [own, other, opening] {
        poll_while!(!task.is_finished(), advance(&mut list).await);
        task.await.unwrap();
    }
    let stored = events.query(filters).await.unwrap();
    poll_while!(
        !list.events().iter().map(AsRef::as_ref).eq(&stored),
        advance(&mut list).await
    );
    events.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn live_16_cancelled_calls_show_only_states_of_the_store() {
    if let Some((url, _)) = child() {
        let events = open(&url).await;
        line_up();
        write_history(events.clone(), WRITERS[1]).await;
        return events.close().await;
    }
    follow_two_writers(&TempStore::new().url).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "needs PostgreSQL"]
async fn live_16_cancelled_calls_show_only_states_of_the_store_on_postgres() {
    follow_two_writers(&Database::new().url()).await;
}

/// Counts how often the other threads of this process wake within two seconds, and returns the rate per
/// second.
#[cfg(target_os = "linux")]
fn wakes_per_second() -> f64 {
    use std::{
        collections::HashMap,
        fs, thread,
        time::{Duration, Instant},
    };

    let count_by_thread = || -> HashMap<_, u32> {
        let threads = fs::read_dir("/proc/self/task").unwrap().flatten();
        let counts = threads.filter_map(|thread| {
            let status = fs::read_to_string(thread.path().join("status")).ok()?;
            let count = status
                .lines()
                .find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"))?;
            Some((thread.file_name(), count.trim().parse().unwrap()))
        });
        counts.collect()
    };

    let began = Instant::now();
    let before = count_by_thread();
    thread::sleep(Duration::from_secs(2));
    let mut after = count_by_thread();
    after.remove(fs::read_link("/proc/thread-self").unwrap().file_name().unwrap());

    let wakes: u32 = after
        .iter()
        .map(|(thread, count)| count - before.get(thread).unwrap_or(&0))
        .sum();
    f64::from(wakes) / began.elapsed().as_secs_f64()
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn store_i04_a_store_whose_last_listener_has_left_wakes_at_most_five_times_a_second() {
    let Some((url, _)) = child() else {
        let test = "store_i04_a_store_whose_last_listener_has_left_wakes_at_most_five_times_a_second";
        let [polling, notified] = [TempStore::new(), TempStore::new()];
        let urls = [polling.url.clone(), notified.url.replace("inotify=false&", "")];
        let children = urls.map(|url| Process::start(test, url, 0));
        return children.into_iter().for_each(Process::finish);
    };
    let events = esker_events::open(&url).await.unwrap();
    events.insert(note(1)).await.unwrap();
    let list = events.live([Filter::default()]).await.unwrap();
    assert_eq!(list.events().len(), 1);
    if url.contains("inotify=false") {
        assert!(wakes_per_second() > 5.0, "a store with a listener polls");
    }

    // The store is idle once it has indexed the note and checkpointed its log.
    drop(list);
    poll_while!(wakes_per_second() > 5.0);

    open(&url).await.insert(note(2)).await.unwrap();
    assert_eq!(
        events.query([Filter::default()]).await.unwrap(),
        [note(2), note(1)]
    );
    events.close().await;
}
