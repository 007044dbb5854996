//! What `doctor` says of workers and failing queues, and the command for a consumer's version.

use esker_coord_runtime::{Activity, Name, engine};

use super::{new_store, run, words};

#[tokio::test]
async fn ci_12_doctor_does_not_count_the_entry_for_the_schedules_of_a_worker() {
    let (folder, store) = new_store().await;
    for (id, entry) in [
        (1, r#"{"name":"w","queues":["q"],"slots":1}"#),
        (2, r#"{"name":"w","queues":[],"slots":0,"schedules":["nightly"]}"#),
    ] {
        engine(&store).register_worker(id, entry.into()).await.unwrap();
    }

    let (_, report) = run(&folder, None, &["doctor"]);
    assert!(report.contains("1 live worker"), "{report}");
}

#[tokio::test]
async fn ci_33_doctor_warns_of_a_failing_queue_with_an_error_if_a_job_has_one() {
    let (folder, store) = new_store().await;
    for (name, done, error) in [
        ("failing", 9, Some("no truck")),
        ("fine", 10, Some("no truck")),
        ("recovered", 9, None),
    ] {
        let queue = store.inspected_queue(name).unwrap();
        queue.enqueue("x").await.unwrap();
        if error.is_some() {
            let held = queue.claim_one("w").await.unwrap().unwrap();
            assert!(held.fail(error).await.unwrap());
        }
        let activity = Activity::new(done, 1, 0);
        engine(&store)
            .add_activity(Name::trusted(name), activity)
            .await
            .unwrap();
    }

    let (_, report) = run(&folder, None, &["doctor", "--json"]);
    let warnings = [
        "`failing` is failing; job 1: no truck",
        "`fine` is failing",
        "many recent runs in `recovered` have failed",
    ];
    assert_eq!(
        warnings.map(|warning| report.contains(warning)),
        [true, false, true],
        "{report}"
    );
}

#[tokio::test]
async fn cs_28_the_command_changes_a_version_after_a_trim_only_if_it_keeps_the_offset() {
    let (folder, store) = new_store().await;
    let stream = store.stream("s").unwrap();
    stream.publish_batch(["x"; 3]).await.unwrap();
    stream.save_offset("c", 2).await.unwrap();
    stream.trim_to(1).await.unwrap();

    for (line, code, text) in [
        ("stream set-version s c 2", 1, "add --keep-offset"),
        ("stream set-version s c 2 --keep-offset", 0, "from version 1 to 2"),
        (
            "stream set-version s c 2 --keep-offset",
            0,
            "has version 2 already",
        ),
    ] {
        let (found, output) = run(&folder, None, &words(line));
        assert!(found == code && output.contains(text), "{line}: {output}");
        assert_eq!(stream.get_offset("c").await.unwrap(), 2, "{line}");
    }
}
