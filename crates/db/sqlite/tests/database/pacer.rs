//! Several busy writers of one file (DB-53).

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    thread::sleep,
    time::Duration,
};

use esker_db_api::since_epoch;
use esker_db_sqlite::{Database, Error, Options};
use esker_testing::poll_while;

use crate::support::{Fixture, NOTES};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn db_53_competing_writers_all_leave_the_lock_free_at_the_end_of_a_period() {
    let fixture = Fixture::new();
    // For each half second, the millisecond at which its last write began.
    let last_writes = Arc::new(Mutex::new(BTreeMap::new()));

    let writers = [(); 4].map(|()| {
        let db = Database::open(&fixture.path(), Options::default(), &[NOTES]).unwrap();
        let last_writes = Arc::clone(&last_writes);
        tokio::spawn(async move {
            loop {
                let last_writes = Arc::clone(&last_writes);
                let write = db.write(move |_| {
                    let now = since_epoch().as_millis();
                    last_writes.lock().unwrap().insert(now / 500, now % 500);
                    sleep(Duration::from_millis(5));
                    Ok::<_, Error>(())
                });
                write.await.unwrap();
            }
        })
    });

    let gaps = || {
        let last_writes = last_writes.lock().unwrap();
        let past_periods = last_writes.values().rev().skip(1);
        past_periods.filter(|began| (300..400).contains(*began)).count()
    };
    poll_while!(gaps() < 2);
    for writer in writers {
        writer.abort();
    }
}
