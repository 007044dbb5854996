//! The commands that move, pause and version a consumer.

use esker_coord::{LocalName, Name};
use esker_coord_runtime::engine;

use super::{new_store, run, words};

#[tokio::test]
async fn cs_27_the_commands_refuse_only_what_would_cost_a_consumer_an_event() {
    let (folder, store) = new_store().await;
    let stream = store.stream("s").unwrap();
    stream.publish_batch(["x"; 5]).await.unwrap();
    stream.save_offset("c", 1).await.unwrap();
    stream.trim_to(3).await.unwrap();

    for (line, code) in [
        // These events are gone already.
        ("stream trim s 3", 0),
        ("stream trim s 4", 1),
        // Inside a gap, a consumer moves only forward.
        ("stream seek s c --after 2", 0),
        ("stream seek s c --after 1", 1),
        ("stream seek s new --new --after 2", 1),
        ("stream seek s c --end", 0),
        ("stream seek s c --after 2", 1),
        ("stream seek s c --after 3", 0),
        ("stream seek s c --end", 0),
        ("stream trim s 99", 0),
    ] {
        let (found, output) = run(&folder, None, &words(line));
        assert_eq!(found, code, "{line}: {output}");
    }
    assert_eq!(stream.read_since(0, 9).await.unwrap(), []);
}

#[tokio::test]
async fn cs_29_the_commands_set_a_version_with_or_without_a_rewind_and_pause_a_consumer() {
    let (folder, store) = new_store().await;
    let stream = store.stream("s").unwrap();
    stream.publish_batch(["x"; 3]).await.unwrap();
    stream.save_offset("c", 2).await.unwrap();
    // Returns the exit code, and the consumer's offset, version and pause.
    let after = async |line: &str| {
        let (code, _) = run(&folder, None, &words(line));
        let reading = engine(&store).consumer(Name::new("s").unwrap(), LocalName::new("c").unwrap());
        let stored = reading.await.unwrap().unwrap();
        (code, stored.offset, stored.version, stored.is_paused)
    };

    assert_eq!(
        after("stream set-version s c 3 --keep-offset").await,
        (0, 2, 3, false)
    );
    assert_eq!(after("stream pause s c").await, (0, 2, 3, true));
    assert_eq!(after("stream set-version s c 2").await, (0, 0, 2, true));
    assert_eq!(after("stream resume s c").await, (0, 0, 2, false));
    assert_ne!(after("stream pause s typo").await.0, 0);

    stream.trim_to(1).await.unwrap();
    assert_eq!(after("stream set-version s c 1").await, (1, 0, 2, false));
}

#[tokio::test]
async fn cs_27_the_commands_take_no_unhandled_event_from_a_consumer_unless_they_are_forced() {
    let (folder, store) = new_store().await;
    let stream = store.stream("s").unwrap();
    stream.publish_batch(["x"; 5]).await.unwrap();
    stream.save_offset("c", 2).await.unwrap();

    for (line, code) in [
        ("stream trim s 3", 1),
        ("stream trim s 2", 0),
        ("stream seek s c --start", 1),
        ("stream trim s 3 --force", 0),
        ("stream seek s c --start --force", 0),
    ] {
        let (found, output) = run(&folder, None, &words(line));
        assert_eq!(found, code, "{line}: {output}");
    }
    assert!(
        run(&folder, None, &words("stream skip s c 1"))
            .1
            .ends_with("to pass them, skip 3\n")
    );
    assert_eq!(stream.read_since(0, 9).await.unwrap().len(), 2);
}
