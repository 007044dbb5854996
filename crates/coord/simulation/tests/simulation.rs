//! Runs the simulation's histories. `ESKER_MODEL_SEEDS` chooses other seeds, and `ESKER_TEST_TRACE=1` prints each
//! history whole.

#![allow(clippy::unwrap_used)]

use std::{collections::BTreeMap, env, fmt::Write as _, thread};

use esker_coord_api::Store;
use esker_coord_postgres::PostgresEngine;
use esker_coord_simulation::{History, check, run_in_real_time, simulate};
use esker_coord_sqlite::SqliteEngine;
use esker_testing::{histories::seeds, postgres::Database};
use tokio::runtime::Runtime;

/// Fails with the first violation of each rule, and the seeds that break it.
fn assert_kept(histories: impl IntoIterator<Item = History>) {
    let mut broken = BTreeMap::new();
    for history in histories {
        if env::var_os("ESKER_TEST_TRACE").is_some() {
            eprintln!("{history}");
        }
        for violation in check(&history) {
            let (_, seeds) = broken.entry(violation.rule()).or_insert((violation, Vec::new()));
            seeds.push(history.seed());
        }
    }

    let mut report = String::new();
    for (first, seeds) in broken.values() {
        let shown = &seeds[..seeds.len().min(10)];
        writeln!(
            report,
            "{first}{} histories break it, beginning with {shown:?}\n",
            seeds.len()
        )
        .unwrap();
    }
    assert!(broken.is_empty(), "{report}");
}

#[test]
fn cx_19_simulated_workers_keep_their_promises() {
    assert_kept(seeds(0..300).map(simulate));
}

#[test]
fn cx_19_a_seed_always_gives_the_same_history() {
    let texts = || (0..20).map(|seed| simulate(seed).to_string()).collect::<Vec<_>>();

    // Another thread has other hashes, and has run nothing before.
    let first = thread::spawn(texts).join().unwrap();
    simulate(1000);
    for (seed, (first, second)) in first.iter().zip(texts()).enumerate() {
        let difference = first
            .lines()
            .zip(second.lines())
            .find(|(first, second)| first != second);
        assert_eq!((difference, first.len()), (None, second.len()), "seed {seed}");
    }
    assert_ne!(first[0], first[1]);
}

/// Runs a few histories at the same time, because they mostly wait.
fn assert_kept_in_real_time(run: impl Fn(u64, &Runtime) -> History + Sync) {
    let runtime = Runtime::new().unwrap();
    thread::scope(|scope| {
        let start = |seed| {
            let (run, runtime) = (&run, &runtime);
            scope.spawn(move || run(seed, runtime))
        };
        let running: Vec<_> = (0..3).map(start).collect();
        assert_kept(running.into_iter().map(|history| history.join().unwrap()));
    });
}

#[test]
fn cx_19_workers_on_sqlite_keep_their_promises() {
    assert_kept_in_real_time(|seed, runtime| {
        let folder = tempfile::tempdir().unwrap();
        let settings = esker_coord_sqlite::Settings::default;
        let connect = || Store::new(SqliteEngine::open(&folder.path().join("jobs.db"), settings()).unwrap());
        run_in_real_time(seed, runtime.handle(), &connect)
    });
}

#[test]
#[ignore = "needs PostgreSQL"]
fn cx_19_workers_on_postgres_keep_their_promises() {
    assert_kept_in_real_time(|seed, runtime| {
        let database = Database::new();
        let connect = || {
            let options = esker_coord_postgres::Options {
                pool_size: 2,
                ..Default::default()
            };
            Store::new(
                runtime
                    .block_on(PostgresEngine::open(&database.url(), options))
                    .unwrap(),
            )
        };
        run_in_real_time(seed, runtime.handle(), &connect)
    });
}
