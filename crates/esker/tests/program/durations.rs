//! Every flag reads durations in the same way (RELAY-92).

use esker_coord::QueueOptions;

use crate::support::{Folder, with_store};

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

#[test]
fn relay_92_flags_take_units_or_seconds() {
    let folder = Folder::new();
    for delay in ["300", "5m", "4min60s"] {
        folder.ok(&[
            "queue",
            "enqueue",
            "q",
            "job",
            "--delay",
            delay,
            "--expires",
            "1h",
        ]);
    }
    folder.ok(&["schedule", "add", "s", "@every 5min", "q", "job"]);
    with_store(&folder, async |store| {
        let queue = store.queue("q", QueueOptions::default()).unwrap();
        for id in 1..=3 {
            let job = queue.get_job(id).await.unwrap().unwrap();
            assert_eq!(job.run_at - job.created_at, 300);
        }
        assert_eq!(store.inspect().await.unwrap().schedules[0].spec, "@every 5m");
    });
    for (line, code) in [
        ("lock run l --wait 1m --ttl 1d -- true", 0),
        ("lock run l --ttl 1d1s -- true", 2),
        ("lock run l --ttl 1s -- true", 2),
        ("queue work q --timeout 0s --exec true", 2),
        ("queue enqueue q job --delay soon", 2),
        ("invite create --expires 60 --set members.enabled=true", 0),
        ("stats --store sqlite:esker.db?busy_timeout_ms=5s", 0),
    ] {
        let done = folder.run(&words(line));
        assert_eq!(done.code, Some(code), "{line}: {done:?}");
    }
}
