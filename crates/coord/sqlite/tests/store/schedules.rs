//! Schedules that this host cannot read.

use esker_coord_runtime::{Clock, Firing, Name, NextTime, ScheduleEngine as _};
use esker_coord_sqlite::{Settings, rusqlite::Connection};

use crate::support::{Fixture, engine, queue};

const NOW: i64 = 1_700_000_000;

#[tokio::test]
async fn cj_13_schedules_in_unknown_time_zones_do_not_block_the_others() {
    let clock = Clock::manual(NOW);
    let fixture = Fixture::with(Settings {
        clock: clock.clone(),
        ..Settings::default()
    });
    let store = &fixture.store;
    for (name, spec) in [("unknown", "@every 5s"), ("known", "@every 10s")] {
        store.schedule(name, spec, "jobs", name).await.unwrap();
    }
    let conn = Connection::open(fixture.folder.path().join("coord.db")).unwrap();
    let change = "UPDATE esker_schedules SET spec = '0 3 * * * Europe/Atlantis' WHERE name = 'unknown'";
    conn.execute(change, []).unwrap();

    clock.set(NOW + 10);
    let lock = store.try_lock("l", "runner", 1000).await.unwrap().unwrap();
    let fired = engine(store).fire_schedules(Name::new("l").unwrap(), lock.fence());
    let expected = Firing::Fired {
        jobs: 1,
        next: Some(NextTime::new(NOW + 20, NOW + 10)),
        unknown: vec!["unknown".to_owned()],
    };
    assert_eq!(fired.await.unwrap(), expected);
    let job = queue(store).claim_one("w").await.unwrap().unwrap();
    assert_eq!(job.job().payload.as_bytes(), b"known");
}
