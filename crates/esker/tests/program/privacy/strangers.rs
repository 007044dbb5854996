//! The limits of strangers on a relay that limits only its writers (RELAY-99).

use super::{OWNER, STRANGER, folder, key, offer, only_members, sign, stored};
use crate::support::{Client, Folder, Relay, lines, until};

fn inbox(more: &str) -> Folder {
    folder(&format!(
        "{}policy.accept_replies = true\n{more}",
        only_members("writers")
    ))
}

#[tokio::test]
async fn relay_99_an_address_gets_a_tenth_of_twenty_megabytes_by_default() {
    let folder = inbox("limits.event_bytes = 500000\nlimits.message_bytes = 600000");
    let relay = Relay::start(&folder, &[]);
    let mut client = Client::connect(&relay).await;
    for number in 0..6 {
        let content = number.to_string().repeat(400_000);
        let answer = client
            .offer(&sign(STRANGER, 1, &[&format!("p {}", key(OWNER))], &content))
            .await;
        assert_eq!(answer.is_ok(), number < 5, "{answer:?}");
    }
}

#[tokio::test]
async fn relay_99_strangers_are_refused_while_messages_fill_the_size_limit() {
    let owner = format!("p {}", key(OWNER));
    let wrap = |number: u32| sign(9, 1059, &[&owner], &format!("wrap {number}"));
    let folder = inbox("events.kept_bytes = 2000");
    folder.pipe(&["import", "-"], &lines(&(0..10).map(wrap).collect::<Vec<_>>()));

    let relay = Relay::start(&folder, &[]);
    until(async || relay.has_metric("esker_health{check=\"strangers\"} 1")).await;
    let refusal = Client::connect(&relay).await.offer(&wrap(10)).await.unwrap_err();
    assert!(
        refusal.starts_with("rate-limited: this relay has no space"),
        "{refusal}"
    );
    offer(&relay, OWNER, &[sign(OWNER, 1, &[], "note")]).await;
    assert_eq!(stored(&folder).len(), 11);
}
