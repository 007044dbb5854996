//! Groups of authors with rights and limits of their own.

use esker_nostr::Keys;
use esker_relay::{Config, Group, Limits, Refusal};

use crate::{
    authentication::with_keys,
    support::{NOW, TestRelay, builder, config, configured, note, until},
};

#[tokio::test(flavor = "multi_thread")]
async fn relay_27_a_group_has_rights_and_limits_of_its_own() {
    let [ada, ben, eve] = [1, 2, 3].map(Keys::from_seed);
    let group = |name: &str, group: Group| Group {
        name: name.to_owned(),
        ..group
    };
    let groups = vec![
        group(
            "banned",
            Group {
                authors: [eve.public()].into_iter().collect(),
                writes: Some(false),
                ..Group::default()
            },
        ),
        group(
            "friends",
            Group {
                authors: [ada.public()].into_iter().collect(),
                follows_of: [ada.public()].into_iter().collect(),
                steps: 1,
                writes: Some(true),
                events_per_minute: Some(3),
                ..Group::default()
            },
        ),
    ];
    let relay = TestRelay::in_memory(builder().rules(|rules| {
        rules.lists.only_allowed = true;
        rules.groups = groups;
    }));
    let mut client = relay.connect().await;
    assert!(!client.publish(&note(2, 1, "nobody knows me yet")).await.0);
    let follows = [ben.public(), eve.public()].map(|key| vec!["p".to_owned(), key.to_string()]);
    assert!(client.publish(&ada.sign(3, NOW, &follows, "")).await.0);
    // The list takes effect a moment later.
    let mut at = 1;
    until(async || {
        at += 1;
        client.publish(&note(2, at, "")).await.0
    })
    .await;
    assert!(client.publish(&note(3, 1, "")).await.1.starts_with("blocked: "));
    assert!(client.publish(&note(4, 1, "")).await.1.starts_with("blocked: "));
    assert!(client.publish(&note(1, 1, "")).await.0 && client.publish(&note(1, 2, "")).await.0);
    let (_, reason) = client.publish(&note(1, 3, "")).await;
    assert!(
        reason.starts_with("rate-limited: ") && reason.contains('3'),
        "{reason}"
    );
}

#[tokio::test]
async fn relay_27_a_group_has_its_own_kinds_sizes_and_subscriptions() {
    let member = Group {
        authors: [Keys::from_seed(1).public()].into_iter().collect(),
        events_per_minute: Some(10),
        event_bytes: Some(2000),
        kinds: [1, 7].into_iter().collect(),
        subscriptions: Some(3),
        limit_max: Some(4),
        ..Group::default()
    };
    let config = Config {
        limits: Limits {
            event_bytes: 1000,
            subscriptions: 1,
            limit_max: 2,
            limit_extra: 0,
            ..Limits::default()
        },
        ..config()
    };
    let relay = TestRelay::in_memory(configured(config).rules(|rules| {
        rules.demands.events_per_minute = 5;
        rules.groups = vec![member];
    }));
    let mut client = relay.connect().await;
    let long = "x".repeat(1000);
    assert!(client.publish(&note(1, 1, &long)).await.0);
    let sized = |seed| Keys::from_seed(seed).sign(1, NOW, &[] as &[Vec<&str>], &long.repeat(2));
    for (event, most) in [(note(2, 1, &long), "1000"), (sized(1), "2000")] {
        let (_, reason) = client.publish(&event).await;
        let size = event.json().len().to_string();
        assert!(reason.contains(most) && reason.contains(&size), "{reason}");
    }
    let sign = |seed, kind| Keys::from_seed(seed).sign(kind, NOW, &[] as &[Vec<&str>], "");
    assert!(client.publish(&sign(2, 30023)).await.0 && client.publish(&sign(1, 7)).await.0);
    let (_, reason) = client.publish(&sign(1, 30023)).await;
    assert!(
        reason.contains("30023") && reason.ends_with("allowed kinds: 1, 7"),
        "{reason}"
    );
    assert_eq!(
        [Refusal::Size, Refusal::DeniedKind].map(|reason| relay.counters.refused(reason).get()),
        [2, 1]
    );

    relay.store(&[2, 3, 4, 5].map(|ago| note(3, ago, ""))).await;
    for (mut client, subscriptions, events) in [
        (relay.connect().await, 1, 2),
        // One key in the group is enough.
        (with_keys(&relay, &[2, 1]).await, 3, 4),
    ] {
        for id in 0..subscriptions {
            assert_eq!(
                client.req(&id.to_string(), r#"{"kinds":[1]}"#).await.len(),
                events
            );
        }
        let refused = client.ask(r#"["REQ","more",{}]"#).await;
        let reason = refused[2].as_str().unwrap();
        assert!(reason.contains(&format!("{subscriptions} are open")), "{reason}");
    }
    assert_eq!(relay.counters.messages_refused.get(), 2);
}
