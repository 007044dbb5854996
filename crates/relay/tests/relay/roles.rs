//! Operators with different rights, by calls of NIP-86 and on the pages.

use std::sync::Arc;

use serde_json::{Value, json};

use crate::{
    administration::{OPERATOR, alone, ask, authorization, call_as, cookie, coordination, node, send},
    support::{TestRelay, id, key, memory, note, sign, until},
    work::sign_in,
};

const MODERATOR: u64 = 101;

/// The error of a call, or nothing if it succeeds.
async fn refusal(signer: u64, relay: &TestRelay, method: &str, params: Value) -> Option<String> {
    let (_, answer) = call_as(signer, relay, method, params).await;
    answer["error"].as_str().map(str::to_owned)
}

#[tokio::test]
async fn relay_32_a_moderator_decides_about_authors_and_nothing_else() {
    let (coordination, events) = (coordination(), Arc::new(memory()) as _);
    let (one, two) = (node(&coordination, &events), node(&coordination, &events));
    assert_eq!(
        call_as(MODERATOR, &one, "supportedmethods", json!([])).await.0,
        403
    );
    ask(&one, "assignrole", json!([key(MODERATOR), "moderator"])).await;
    // The role counts on every node.
    until(async || call_as(MODERATOR, &two, "supportedmethods", json!([])).await.0 == 200).await;
    let (_, methods) = call_as(MODERATOR, &two, "supportedmethods", json!([])).await;
    let has = |method: &str| methods["result"].as_array().unwrap().contains(&json!(method));
    assert!(has("banpubkey") && has("blockip") && has("listallowedkinds"));
    assert!(!has("changerelayname") && !has("allowkind") && !has("assignrole"));

    assert_eq!(refusal(MODERATOR, &two, "banpubkey", json!([key(1)])).await, None);
    assert_eq!(
        refusal(MODERATOR, &two, "unbanpubkey", json!([key(1)])).await,
        None
    );
    for (method, params, reason) in [
        ("changerelayname", json!(["Mine"]), "`changerelayname`"),
        ("disallowkind", json!([1]), "`disallowkind`"),
        ("assignrole", json!([key(MODERATOR), "admin"]), "admins"),
        ("assignmethod", json!([key(MODERATOR), "allowkind"]), "admins"),
        ("createrole", json!(["chief"]), "admins"),
        ("banpubkey", json!([key(OPERATOR)]), "operator"),
    ] {
        let refused = refusal(MODERATOR, &two, method, params).await.unwrap();
        assert!(refused.contains(reason), "{method}: {refused}");
    }
    ask(&two, "unassignrole", json!([key(MODERATOR), "moderator"])).await;
    assert_eq!(
        call_as(MODERATOR, &two, "supportedmethods", json!([])).await.0,
        403
    );
}

#[tokio::test]
async fn relay_32_methods_are_given_to_keys_and_roles() {
    let relay = alone();
    ask(&relay, "assignmethod", json!([key(1), "allowkind"])).await;
    let given = json!([{ "pubkey": key(1), "methods": ["allowkind"] }]);
    assert_eq!(ask(&relay, "listmethodassignees", json!([])).await, given);
    assert_eq!(refusal(1, &relay, "allowkind", json!([1])).await, None);
    assert!(refusal(1, &relay, "disallowkind", json!([1])).await.is_some());

    // A role without methods opens nothing.
    ask(
        &relay,
        "createrole",
        json!(["scribe", "Scribe", "Names things", 120, 1]),
    )
    .await;
    ask(&relay, "assignrole", json!([key(2), "scribe"])).await;
    assert_eq!(call_as(2, &relay, "supportedmethods", json!([])).await.0, 403);
    ask(&relay, "assignmethod", json!(["scribe", "changerelayname"])).await;
    assert_eq!(
        refusal(2, &relay, "changerelayname", json!(["Harbour"])).await,
        None
    );
    // Another role with the same id has none of its rights, and nobody has it.
    ask(&relay, "deleterole", json!(["scribe"])).await;
    ask(&relay, "createrole", json!(["scribe"])).await;
    assert_eq!(call_as(2, &relay, "supportedmethods", json!([])).await.0, 403);

    for (method, params, reason) in [
        ("assignrole", json!([key(1), "chief"]), "`chief`"),
        ("assignrole", json!([key(1)]), "2 parameters"),
        ("assignmethod", json!([key(1), "assignrole"]), "`assignrole`"),
        ("assignmethod", json!(["moderator", "allowkind"]), "`moderator`"),
        ("assignrole", json!(["scribe", "admin"]), "`admin`"),
        ("createrole", json!(["admin"]), "`admin`"),
        ("deleterole", json!(["admin"]), "`admin`"),
        ("createrole", json!(["two words"]), "a single word"),
    ] {
        let refused = refusal(OPERATOR, &relay, method, params).await.unwrap();
        assert!(refused.contains(reason), "{method}: {refused}");
    }
}

#[tokio::test]
async fn relay_32_the_pages_have_the_same_rights() {
    let relay = alone();
    let session = format!("http://{}/admin/session", relay.address);
    let sign_in = async |signer| {
        let signed = authorization(signer, &session, "POST", "");
        let (head, _) = send(&relay, &format!("POST /admin/session HTTP/1.1\r\n{signed}"), "").await;
        head
    };
    let post = async |cookie: &str, path: &str, form: &str| {
        let head = format!("POST {path} HTTP/1.1\r\n{cookie}");
        let (head, body) = send(&relay, &head, form).await;
        (head.starts_with("HTTP/1.1 303 "), body)
    };
    let settings = async |cookie: &str| {
        let head = format!("GET /admin/settings HTTP/1.1\r\n{cookie}");
        send(&relay, &head, "").await.1
    };
    let admin = cookie(&sign_in(OPERATOR).await);
    assert!(sign_in(MODERATOR).await.starts_with("HTTP/1.1 403 "));
    let role = format!(
        "subject=right&entry={}&right=moderator&decision=allow",
        key(MODERATOR)
    );
    assert!(post(&admin, "/admin/change", &role).await.0);
    let page = settings(&admin).await;
    assert!(
        page.contains("as <b><bdi>moderator</bdi></b>") && page.contains("Let only members"),
        "{page}"
    );

    let moderator = cookie(&sign_in(MODERATOR).await);
    let page = settings(&moderator).await;
    assert!(page.contains("Authors") && !page.contains("Let only members") && !page.contains("Permission"));
    let ban = format!("subject=author&entry={}&decision=deny", key(1));
    assert!(post(&moderator, "/admin/change", &ban).await.0);
    assert!(!relay.connect().await.publish(&note(1, 1, "")).await.0);
    for form in [
        "subject=relay&entry=writers&decision=text&reason=allowed",
        "subject=kind&entry=1&decision=deny",
        &role.replace("moderator", "admin"),
    ] {
        let (done, page) = post(&moderator, "/admin/change", form).await;
        assert!(!done && page.contains("Nothing was changed"), "{form}: {page}");
    }
    // Each sign-in takes a number, so the role is the second change and the ban the fourth.
    assert!(!post(&moderator, "/admin/undo", "change=2").await.0);
    assert!(post(&moderator, "/admin/undo", "change=4").await.0);
    assert!(post(&admin, "/admin/undo", "change=2").await.0);
    // Whoever loses the role is out at once.
    assert!(settings(&moderator).await.contains("Sign in"));
}

#[tokio::test]
async fn relay_32_an_edited_role_keeps_its_methods_until_they_are_taken() {
    let relay = alone();
    ask(&relay, "createrole", json!(["scribe", "Scribe"])).await;
    ask(&relay, "assignrole", json!([key(1), "scribe"])).await;
    for holder in ["scribe".to_owned(), key(1)] {
        ask(&relay, "assignmethod", json!([holder, "allowkind"])).await;
        ask(&relay, "editrole", json!(["scribe", "Clerk", "Sorts kinds"])).await;
        assert_eq!(refusal(1, &relay, "allowkind", json!([1])).await, None);
        ask(&relay, "unassignmethod", json!([holder, "allowkind"])).await;
        assert!(refusal(1, &relay, "allowkind", json!([1])).await.is_some());
    }
    let admin = sign_in(&relay, OPERATOR).await;
    let (_, page) = send(&relay, &format!("GET /admin/settings HTTP/1.1\r\n{admin}"), "").await;
    assert!(page.contains("Clerk: Sorts kinds"), "{page}");
}

#[tokio::test]
async fn relay_32_operators_see_no_private_events_of_others_and_only_admins_remove_those_of_operators() {
    let relay = alone();
    let message = |to| sign(1, 4, &[vec!["p", &key(to)]], &format!("whisper-{to}"));
    let (own, foreign, owners) = (message(MODERATOR), message(2), note(OPERATOR, 0, "welcome"));
    relay.store(&[own.clone(), foreign.clone(), owners.clone()]).await;
    ask(&relay, "assignrole", json!([key(MODERATOR), "moderator"])).await;
    let cookie = sign_in(&relay, MODERATOR).await;
    let page = async |path: &str| {
        send(&relay, &format!("GET /admin{path} HTTP/1.1\r\n{cookie}"), "")
            .await
            .1
    };
    assert!(
        page(&format!("/event/{}", id(&own)))
            .await
            .contains("whisper-101")
    );
    for path in [
        String::new(),
        format!("/event/{}", id(&foreign)),
        format!("/author/{}", key(1)),
    ] {
        assert!(!page(&path).await.contains("whisper-2"), "{path}");
    }
    ask(&relay, "banpubkey", json!([key(1)])).await;
    until(async || page("/changes").await.contains("whisper-101")).await;
    assert!(!page("/changes").await.contains("whisper-2"));

    let refused = refusal(MODERATOR, &relay, "banevent", json!([id(&owners)]))
        .await
        .unwrap();
    assert!(refused.contains("only an admin"), "{refused}");
    ask(&relay, "banevent", json!([id(&owners)])).await;
    until(async || relay.store.stats().await.unwrap().events == 0).await;
}
