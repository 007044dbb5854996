//! The memory that clients make the relay hold: it is bounded in all, and in time.

use esker_relay::Limits;

use tokio::io::AsyncWriteExt;

use crate::{
    gated::Gated,
    support::{Raw, TestRelay, masked, note, text, until},
};

/// A text message without its last byte.
fn incomplete(len: usize) -> Vec<u8> {
    let mut frame = masked(0x81, &vec![b' '; len]);
    frame.pop();
    frame
}

#[tokio::test]
async fn relay_18_the_largest_holders_are_disconnected_when_all_together_hold_too_much() {
    let relay = TestRelay::with_limits(Limits {
        memory_bytes: 1 << 20,
        ..Limits::default()
    });
    let mut modest = relay.connect().await;
    modest.req("s", "{}").await;
    let mut small = Raw::upgrade(&relay).await;
    small.send(&incomplete(100_000)).await;
    let mut large = Raw::upgrade(&relay).await;
    // More than the budget together with the others, so the relay may stop reading before the end.
    let _ = large.0.write_all(&incomplete(1_000_000)).await;
    until(async || relay.counters.over_memory.get() == 1).await;
    let (code, reason) = large.closed().await;
    assert_eq!(code, 1013);
    assert!(reason.contains("memory"), "{reason}");
    modest.lives().await;
    // The others keep what they have begun.
    small.send(b" ").await;
    assert_eq!(small.hear().await[0], "NOTICE");
    assert_eq!(relay.counters.over_memory.get(), 1);
}

#[tokio::test]
async fn relay_18_filters_counts_and_unanswered_events_count_for_their_connection() {
    let ids: Vec<_> = (0..5000).map(|id| format!("\"{id:064x}\"")).collect();
    let filter = format!("{{\"ids\":[{}]}}", ids.join(","));
    let event = |number| format!("[\"EVENT\",{}]", text(&note(1, number, &"x".repeat(100_000))));
    for messages in [
        (0..4).map(|id| format!("[\"REQ\",\"{id}\",{filter}]")).collect(),
        (0..4)
            .map(|id| format!("[\"COUNT\",\"{id}\",{filter}]"))
            .collect(),
        (0..20).map(event).collect::<Vec<_>>(),
    ] {
        let store = Gated::new();
        let limits = Limits {
            memory_bytes: 1 << 20,
            ..Limits::default()
        };
        let relay = TestRelay::with_store(limits, store.clone());
        // Nothing is answered.
        store.before_page.close();
        store.after_insert.close();
        let mut client = Raw::upgrade(&relay).await;
        client.frame(0x81, b"[\"REQ\",\"first\",{}]").await;
        for message in messages {
            // An error is a connection that was closed already.
            let _ = client.0.write_all(&masked(0x81, message.as_bytes())).await;
        }
        until(async || relay.counters.over_memory.get() == 1).await;
    }
}

#[tokio::test]
async fn relay_18_a_message_has_a_time_limit_but_no_pause_between_messages_does() {
    let relay = TestRelay::with_limits(Limits {
        message_timeout_ms: 50,
        ..Limits::default()
    });
    let mut idle = relay.connect().await;
    let whole = masked(0x81, b"[\"CLOSE\",\"s\"]");
    // In the header, in the payload, and between two fragments.
    for beginning in [&whole[..1], &whole[..10], &masked(0x01, b"[\"CLOSE\"")] {
        let mut client = Raw::upgrade(&relay).await;
        client.send(&whole).await;
        client.send(beginning).await;
        let (code, reason) = client.closed().await;
        assert_eq!(
            (code, reason.as_str()),
            (1008, "timed out waiting for the rest of a message")
        );
    }
    assert_eq!(relay.counters.violations.get(), 3);
    idle.lives().await;
}
