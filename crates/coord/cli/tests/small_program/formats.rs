//! What the commands read and print: lines, numbers, JSON and pages.

use std::{
    io::{BufRead as _, Write as _},
    time::Duration,
};

use esker_coord::NewJob;
use serde_json::{Value, json};
use tempfile::tempdir;

use super::{new_store, run, start, words};

#[tokio::test]
async fn cj_31_a_serialised_job_has_the_fields_of_show() {
    let (folder, store) = new_store().await;
    let queue = store.inspected_queue("q").unwrap();
    let job = NewJob::new(b"\xff")
        .priority(7)
        .expires_in(Duration::from_hours(1));
    queue.enqueue_batch([job.clone(), job]).await.unwrap();
    let claims = queue.claim_batch("w", 2).await.unwrap();
    assert!(claims[0].fail(Some("down")).await.unwrap());

    for id in [1, 2] {
        let (_, shown) = run(&folder, None, &words(&format!("queue show q {id} --json")));
        let shown: Value = serde_json::from_str(&shown).unwrap();
        let serialised = json!(queue.get_job(id).await.unwrap());
        for (field, value) in serialised.as_object().unwrap() {
            assert!(
                shown.get(field) == Some(value) || field == "trace_context",
                "{field}"
            );
        }
    }
}

#[test]
fn ci_14_only_the_first_line_is_checked_for_carriage_returns_and_only_ascii_white_space_is_blank() {
    for (input, code, jobs, error) in [
        (&b"a\nb\rc\n\xc2\xa0\n\x0c\n"[..], 0, 3, None),
        (b"\0\0\xfe\xff\0\0\0a", 1, 0, Some("UTF-32")),
    ] {
        let folder = tempdir().unwrap();
        let mut command = start(&folder, &words("queue enqueue q --lines --skip-blank"));
        command.stdin.take().unwrap().write_all(input).unwrap();
        let done = command.wait_with_output().unwrap();

        let errors = String::from_utf8(done.stderr).unwrap();
        assert_eq!(
            (done.status.code(), done.stdout.lines().count()),
            (Some(code), jobs)
        );
        assert!(
            !errors.contains("WARN") && errors.contains(error.unwrap_or_default()),
            "{errors}"
        );
    }
}

#[tokio::test]
async fn ci_22_stream_list_has_pages() {
    let (folder, store) = new_store().await;
    for name in ["a", "b", "c", "d"] {
        store.stream(name).unwrap().publish("x").await.unwrap();
    }

    let (_, page) = run(&folder, None, &words("stream list --after a --limit 2 --json"));
    let streams: Vec<Value> = serde_json::from_str(&page).unwrap();
    assert!(
        streams.iter().map(|stream| &stream["name"]).eq(["b", "c"]),
        "{page}"
    );
}

#[tokio::test]
async fn ci_35_the_command_sends_a_number_with_all_its_digits() {
    const NUMBER: &str = "123456789012345678901234";
    let folder = tempdir().unwrap();
    let store = esker_coord::open(folder.path().join("esker.db").to_str().unwrap())
        .await
        .unwrap();
    let queue = store.inspected_queue("q").unwrap();
    let id = queue.enqueue("x").await.unwrap();
    for command in ["signal", "send"] {
        assert_eq!(
            run(
                &folder,
                Some("esker.db"),
                &["queue", command, "q", "1", command, NUMBER]
            )
            .0,
            0
        );
    }

    let values: Vec<_> = queue
        .steps(id)
        .await
        .unwrap()
        .into_iter()
        .filter_map(|step| step.value)
        .collect();
    assert_eq!(values, [NUMBER.into(), NUMBER.into()]);
}
