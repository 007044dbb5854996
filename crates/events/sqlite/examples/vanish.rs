//! Measures a request to vanish: the CPU time until its last event is removed, and the longest time that another writer
//! waits meanwhile.
//!
//! ```console
//! $ cargo run --release -p esker-events-sqlite --example vanish -- 8000 32000
//! ```

#![allow(clippy::unwrap_used)]

use std::{
    env, fs,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
        mpsc::{Receiver, channel},
    },
    time::{Duration, Instant},
};

use esker_events_api::{Change, EventStore, Options, Outcome};
use esker_events_sqlite::{Settings, SqliteStore};
use esker_nostr::{Event, Keys};

#[tokio::main]
async fn main() {
    println!("events   CPU time   until removed   `OK`   longest wait of another writer");
    for count in env::args().skip(1).map(|count| count.parse().unwrap()) {
        let (cpu, until_removed, answered, _) = measure(count, false).await;
        let (_, _, _, wait) = measure(count, true).await;
        println!("{count:>6}   {cpu:?}   {until_removed:?}   {answered:?}   {wait:?}");
    }
}

/// The CPU time and the time until all events of an author with `count` notes are removed, the time until the request is
/// answered, and the longest wait of another writer, if there is one.
async fn measure(count: usize, with_another: bool) -> (Duration, Duration, Duration, Duration) {
    let folder = tempfile::tempdir().unwrap();
    let store = SqliteStore::open(
        &folder.path().join("events.db"),
        Options::default(),
        Settings::default(),
    )
    .unwrap();
    fill(&store, count).await;
    let removed = removals(&store);
    let ended = Arc::new(AtomicBool::new(false));
    let another = with_another.then(|| tokio::spawn(write(store.clone(), Arc::clone(&ended))));

    let request = Keys::from_seed(0).sign(62, i64::MAX, &[vec!["relay", "ALL_RELAYS"]], "");
    let began = Instant::now();
    let cpu = cpu_time();
    assert_eq!(store.insert(Arc::new(request)).await, Outcome::Stored);
    let answered = began.elapsed();
    tokio::task::spawn_blocking(move || assert_eq!(removed.iter().take(count).count(), count))
        .await
        .unwrap();
    let until_removed = began.elapsed();
    let cpu = cpu_time().saturating_sub(cpu);
    ended.store(true, Relaxed);
    let wait = match another {
        Some(another) => another.await.unwrap(),
        None => Duration::ZERO,
    };
    store.close().await;
    (cpu, until_removed, answered, wait)
}

/// Stores `count` notes of one author, and as many of others.
async fn fill(store: &SqliteStore, count: usize) {
    let notes: Vec<Arc<Event>> = (0..2 * count).map(|n| note(n % 2 * (1 + n % 50), n)).collect();
    for batch in notes.chunks(500) {
        let outcomes = store.insert_batch(batch.to_vec()).await;
        assert!(outcomes.iter().all(|outcome| *outcome == Outcome::Stored));
    }
}

fn note(author: usize, n: usize) -> Arc<Event> {
    let tags = [
        vec!["e".to_owned(), format!("{:064x}", n / 7)],
        vec![
            "p".to_owned(),
            Keys::from_seed(n as u64 % 50).public().to_string(),
        ],
        vec!["t".to_owned(), format!("topic {}", n % 100)],
    ];
    let created_at = i64::try_from(n).unwrap();
    Arc::new(Keys::from_seed(author as u64).sign(
        1,
        created_at,
        &tags,
        "A note of ordinary length, more or less.",
    ))
}

/// Receives a message for each removed event.
fn removals(store: &SqliteStore) -> Receiver<()> {
    let (sender, receiver) = channel();
    store.observe(Arc::new(move |changes| {
        for change in changes {
            if matches!(change, Change::Removed(_)) {
                let _ = sender.send(());
            }
        }
    }));
    receiver
}

/// Inserts events one after the other until the end, and gives the longest time that one took.
async fn write(store: SqliteStore, ended: Arc<AtomicBool>) -> Duration {
    let mut longest = Duration::ZERO;
    for n in 0.. {
        if ended.load(Relaxed) {
            break;
        }
        let event = note(60, n);
        let began = Instant::now();
        store.insert(event).await;
        longest = longest.max(began.elapsed());
    }
    longest
}

/// The CPU time of this process.
fn cpu_time() -> Duration {
    const TICK: Duration = Duration::from_millis(10);
    let stat = fs::read_to_string("/proc/self/stat").unwrap();
    let after_name = stat.rsplit_once(") ").unwrap().1;
    let ticks = after_name.split(' ').skip(11).take(2);
    TICK * ticks.map(|ticks| ticks.parse::<u32>().unwrap()).sum()
}
