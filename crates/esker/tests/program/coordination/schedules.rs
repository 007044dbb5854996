//! Schedules are added, run and removed.

use crate::support::{Folder, RunningProgram, with_store};

#[test]
fn schedules_are_added_run_and_removed() {
    let folder = Folder::new();
    folder.ok(&[
        "schedule",
        "add",
        "tick",
        "@every 1s",
        "ticks",
        "now",
        "--attempts",
        "7",
    ]);
    let schedules = folder.json(&["schedule", "list"]);
    assert_eq!(
        (&schedules[0]["spec"], &schedules[0]["queue"]),
        (&"@every 1s".into(), &"ticks".into())
    );
    let unrun = folder.run(&["schedule", "list"]);
    assert!(
        unrun.stdout.contains("@every 1s") && unrun.stderr.contains("no process is running these schedules"),
        "{unrun:?}"
    );

    let running = RunningProgram::start(&folder, &["schedule", "run"]);
    let job = with_store(&folder, async |store| {
        let queue = store
            .queue("ticks", esker_coord::QueueOptions::default())
            .unwrap();
        let mut wakes = queue.listen().await.unwrap();
        loop {
            if let Some(handle) = queue.claim_one("w").await.unwrap() {
                break handle.job().clone();
            }
            wakes.recv().await.unwrap();
        }
    });
    assert_eq!(
        (job.payload.as_bytes(), job.options.max_attempts),
        (&b"now"[..], 7)
    );
    assert_eq!(job.boundary, Some(job.run_at));
    assert_eq!(folder.run(&["schedule", "list"]).stderr, "");
    assert_eq!(running.stop(), Some(0));
    // The leader released its lock.
    assert_eq!(folder.json(&["lock", "list"]), serde_json::json!([]));

    assert_eq!(folder.ok(&["schedule", "remove", "tick"]), "removed tick\n");
    assert_eq!(folder.run(&["schedule", "remove", "tick"]).code, Some(1));
}
