//! The traits that other libraries expect: `Stream`, `Serialize` and `Display`.

use std::time::Duration;

use esker_coord::{JobError, JobState, NewJob, Start};
use esker_coord_simulation::Fault;
use futures_util::{FutureExt as _, StreamExt as _};
use serde_json::json;

use crate::world::{START, World, run, run_ready_tasks};

#[test]
fn cs_11_a_stream_yields_stored_and_new_events_until_the_store_closes() {
    run(async {
        let world = World::new();
        let orders = world.store.stream("orders").unwrap();
        orders.publish_batch(["a", "b"]).await.unwrap();
        orders.save_offset("billing", 1).await.unwrap();

        let events = orders.subscribe("billing").await.unwrap().into_stream();
        let mut offsets = events.map(|event| event.unwrap().offset);
        assert_eq!(offsets.next().await, Some(2));
        assert_eq!(offsets.next().now_or_never(), None);

        let waiting = tokio::spawn(offsets.into_future());
        run_ready_tasks().await;
        orders.publish("c").await.unwrap();
        let (offset, mut offsets) = waiting.await.unwrap();
        assert_eq!(offset, Some(3));
        assert_eq!(orders.get_offset("billing").await.unwrap(), 1);

        world.store.close().await;
        assert_eq!(offsets.next().await, None);
        assert_eq!(offsets.next().await, None);
    });
}

#[test]
fn cs_11_a_stream_continues_after_an_error() {
    run(async {
        let world = World::new();
        let orders = world.store.stream("orders").unwrap();
        orders.publish("a").await.unwrap();
        let mut events = orders.subscribe_after(0).await.unwrap().into_stream();

        world.script.fail("read", [Fault::Aborted]);
        assert!(events.next().await.unwrap().is_err());
        assert_eq!(events.next().await.unwrap().unwrap().offset, 1);
    });
}

#[test]
fn cw_09_a_stream_yields_wakes_until_the_store_closes() {
    run(async {
        let world = World::new();
        let mut wakes = world.store.listen("prices").await.unwrap();
        assert_eq!(wakes.next().now_or_never(), None);

        let waiting = tokio::spawn(wakes.into_future());
        run_ready_tasks().await;
        world.store.notify("prices", "").await.unwrap();
        let (wake, mut wakes) = waiting.await.unwrap();
        assert_eq!(wake.unwrap().channel, "prices");

        world.store.close().await;
        assert_eq!(wakes.next().await, None);
    });
}

#[test]
fn cj_31_a_job_is_serialised_with_all_its_fields() {
    run(async {
        let world = World::new();
        let queue = world.queue();
        let job = NewJob::new(r#"{"to": "zoë"}"#)
            .priority(7)
            .start(Start::After(10));
        let id = queue.enqueue(job).await.unwrap();
        world.clock.advance(20);
        let _claim = queue.claim_one("w").await.unwrap();

        let expected = json!({
            "id": id,
            "queue": "q",
            "state": "processing",
            "payload": r#"{"to": "zoë"}"#,
            "priority": 7,
            "run_at": START + 10,
            "attempts": 1,
            "max_attempts": 3,
            "visibility_timeout_s": 300,
            "backoff_base_s": 5,
            "dead_letter_retention_s": null,
            "worker": "w",
            "claimed_at": START + 20,
            "claim_expires_at": START + 320,
            "created_at": START,
            "expires_at": null,
            "boundary": null,
            "last_error": null,
            "died_at": null,
            "trace_context": null,
            "tenant": null,
            "serial_key": null,
            "unique_key": null,
        });
        assert_eq!(json!(queue.get_job(id).await.unwrap()), expected);
    });
}

#[test]
fn cj_31_each_optional_field_of_a_job_has_its_own_name() {
    run(async {
        let queue = World::new().queue();
        let id = queue.enqueue("x").await.unwrap();
        let mut job = queue.get_job(id).await.unwrap().unwrap();
        job.state = JobState::Dead;
        job.options.dead_letter_retention_s = Some(1);
        job.expires_at = Some(2);
        job.boundary = Some(3);
        job.died_at = Some(4);
        job.last_error = Some("down".into());
        job.trace_context = Some("00-ab".into());
        job.tenant = Some("acme".into());
        job.serial_key = Some("user 7".into());
        job.unique_key = Some("once".into());

        let found = json!(job);
        for (field, value) in [
            ("state", json!("dead")),
            ("tenant", json!("acme")),
            ("serial_key", json!("user 7")),
            ("unique_key", json!("once")),
            ("dead_letter_retention_s", json!(1)),
            ("expires_at", json!(2)),
            ("boundary", json!(3)),
            ("died_at", json!(4)),
            ("last_error", json!("down")),
            ("trace_context", json!("00-ab")),
        ] {
            assert_eq!(found[field], value, "{field}");
        }
    });
}

#[test]
fn cj_31_a_binary_payload_is_serialised_without_loss() {
    run(async {
        let world = World::new();
        let queue = world.queue();
        let id = queue.enqueue(b"\xff\x00").await.unwrap();

        let job = json!(queue.get_job(id).await.unwrap());
        assert_eq!(job["payload"], json!({ "hex": "ff00" }));
        assert_eq!(job["state"], "pending");
    });
}

#[test]
fn cj_31_each_job_error_can_be_printed() {
    for (error, text) in [
        (JobError::fail("declined"), "declined"),
        (JobError::retry_in("busy", Duration::from_secs(30)), "busy"),
        (std::io::Error::other("no route").into(), "no route"),
        (
            JobError::snooze_for(Duration::from_secs(30)),
            "the job snoozes for 30 s",
        ),
        (JobError::snooze_for(Duration::ZERO), "the job snoozes for 1 s"),
        (JobError::release(), "the job is released"),
    ] {
        assert_eq!(error.to_string(), text);
    }
}
