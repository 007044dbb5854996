//! The console guards against slips, and against the texts of strangers.

use serde_json::json;

use crate::{
    administration::{OPERATOR, alone, ask, send},
    support::{id, key, note, sign},
    work::sign_in,
};

#[tokio::test]
async fn relay_35_the_console_asks_before_it_hides_or_deletes_events() {
    let relay = alone();
    relay.store(&[note(1, 1, ""), note(1, 2, "")]).await;
    let cookie = sign_in(&relay, OPERATOR).await;
    let post = async |form: &str| {
        send(&relay, &format!("POST /admin/change HTTP/1.1\r\n{cookie}"), form)
            .await
            .1
    };
    let quarantine = relay.store.quarantine().unwrap();
    let counts = async || {
        (
            relay.store.stats().await.unwrap().events,
            quarantine.cases().await.unwrap().len(),
        )
    };
    let author = format!("subject=author&ask=yes&entry={}&reason=my+sister", key(1));
    assert!(
        post(&format!("{author}&decision="))
            .await
            .contains("Nothing was changed")
    );
    assert!(
        post(&format!("{author}&decision=deny"))
            .await
            .contains("Ban and hide 2 events")
    );
    assert_eq!(ask(&relay, "listbannedpubkeys", json!([])).await, json!([]));
    post(&format!("{author}&decision=deny&confirmed=yes")).await;
    crate::support::until(async || counts().await == (0, 1)).await;

    let purge = format!(
        "subject=quarantine&decision=deny&entry={}",
        quarantine.cases().await.unwrap()[0].number
    );
    assert!(post(&purge).await.contains("Delete 2 events forever"));
    assert_eq!(counts().await, (0, 1));
    post(&format!("{purge}&confirmed=yes")).await;
    crate::support::until(async || counts().await == (0, 0)).await;
}

#[tokio::test]
async fn relay_42_no_text_reverses_what_stands_beside_it() {
    let relay = alone();
    let name = "Eve\u{2069}\u{202e}";
    let event = note(1, 1, name);
    relay
        .store(&[
            sign(1, 0, &[], &json!({ "name": name }).to_string()),
            event.clone(),
        ])
        .await;
    ask(&relay, "allowpubkey", json!([key(1), name])).await;
    let cookie = sign_in(&relay, OPERATOR).await;
    let (author, event) = (format!("/author/{}", key(1)), format!("/event/{}", id(&event)));
    for path in ["", "/settings", "/changes", &author, &event] {
        let (_, page) = send(&relay, &format!("GET /admin{path} HTTP/1.1\r\n{cookie}"), "").await;
        assert!(
            page.contains("<bdi>Eve") && !page.contains(['\u{2069}', '\u{202e}']),
            "{path}: {page}"
        );
    }
}
