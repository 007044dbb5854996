//! The page that shows operators the work behind the relay.

use std::sync::Arc;

use esker_coord_runtime::{DeadPage, QueueOptions};
use esker_nostr::Keys;
use serde_json::json;

use crate::{
    administration::{OPERATOR, ask, authorization, cookie, coordination, node, send},
    support::{TestRelay, memory},
};

/// Signs in, and gives the header for further requests.
pub(crate) async fn sign_in(relay: &TestRelay, signer: u64) -> String {
    let session = format!("http://{}/admin/session", relay.address);
    let authorization = authorization(signer, &session, "POST", "");
    let (head, _) = send(
        relay,
        &format!("POST /admin/session HTTP/1.1\r\n{authorization}"),
        "",
    )
    .await;
    cookie(&head)
}

#[tokio::test]
async fn relay_10_an_admin_tries_failed_jobs_again() {
    let coordination = coordination();
    let relay = node(&coordination, &(Arc::new(memory()) as _));
    let mails = coordination.queue("mails", QueueOptions::default()).unwrap();
    let outbox = coordination.outbox("hooks").unwrap();
    for queue in [&mails, outbox.queue()] {
        for payload in ["one", "two"] {
            queue.enqueue(payload).await.unwrap();
            let job = queue.claim_one("worker").await.unwrap().unwrap();
            assert!(job.fail(Some("no <route> to host")).await.unwrap());
        }
    }
    let _lock = coordination.try_lock("nightly copy", "cron", 60).await.unwrap();
    let dead = async || {
        let inspection = coordination.inspect().await.unwrap();
        inspection
            .queues
            .iter()
            .map(|queue| queue.dead)
            .collect::<Vec<_>>()
    };
    let admin = sign_in(&relay, OPERATOR).await;
    let get = async |query: &str, cookie: &str| {
        send(
            &relay,
            &format!("GET /admin/work{query} HTTP/1.1\r\n{cookie}"),
            "",
        )
        .await
        .1
    };
    for (query, part) in [
        ("", "?queue=mails"),
        ("", "nightly copy"),
        ("?queue=mails", "no &lt;route&gt; to host"),
        ("?queue=mails", "Retry all"),
        ("?queue=mails&ask=delete", "Dead jobs in mails: <b>2</b>"),
    ] {
        let page = get(query, &admin).await;
        assert!(page.contains(part), "{part}: {page}");
    }
    ask(
        &relay,
        "assignrole",
        json!([Keys::from_seed(7).public().to_string(), "moderator"]),
    )
    .await;
    let moderator = sign_in(&relay, 7).await;
    let page = get("", &moderator).await;
    assert!(
        page.contains("mails") && !page.contains("Pause") && !page.contains("nightly"),
        "{page}"
    );
    assert!(!get("?queue=mails", &moderator).await.contains("to host"));

    let first = mails.dead_jobs(DeadPage::default()).await.unwrap()[0].id;
    let hooks = outbox.queue().name();
    for (cookie, form, status, left) in [
        (&moderator, "queue=mails&action=retry".to_owned(), "403", [2, 2]),
        (
            &admin,
            format!("queue=mails&job={first}&action=retry"),
            "303",
            [2, 1],
        ),
        (&admin, format!("queue={hooks}&job=&action=retry"), "303", [0, 1]),
        (&admin, "queue=mails&job=&action=delete".to_owned(), "303", [0, 0]),
    ] {
        let (head, _) = send(&relay, &format!("POST /admin/jobs HTTP/1.1\r\n{cookie}"), &form).await;
        assert!(head.starts_with(&format!("HTTP/1.1 {status} ")), "{form}: {head}");
        assert_eq!(dead().await, left, "{form}");
    }
}

#[tokio::test]
async fn relay_66_only_an_admin_searches_jobs_and_pauses_a_queue() {
    let coordination = coordination();
    let relay = node(&coordination, &(Arc::new(memory()) as _));
    let mails = coordination.queue("mails", QueueOptions::default()).unwrap();
    mails.enqueue("a private letter").await.unwrap();
    let moderator = 7;
    ask(
        &relay,
        "assignrole",
        json!([crate::support::key(moderator), "moderator"]),
    )
    .await;

    for (operator, is_admin) in [(moderator, false), (OPERATOR, true)] {
        let cookie = sign_in(&relay, operator).await;
        let (_, page) = send(
            &relay,
            &format!("GET /admin/work?search=letter HTTP/1.1\r\n{cookie}"),
            "",
        )
        .await;
        assert_eq!(page.contains("a private letter"), is_admin);

        send(
            &relay,
            &format!("POST /admin/work HTTP/1.1\r\n{cookie}"),
            "action=pause&name=mails",
        )
        .await;
        assert_eq!(mails.settings().await.unwrap().paused, is_admin);
    }
}
