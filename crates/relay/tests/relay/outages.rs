//! A relay whose PostgreSQL server cannot be reached (RELAY-211 to 214).

use std::{sync::Arc, time::Duration};

use esker_db_api::BoxFuture;
use esker_nostr::{Event, EventFields as _, Filter, Keys};
use esker_relay::{Builder, Config, Handled, Handler, HandlerError, Hook, Incoming, Node, Turn};
use esker_testing::{log::Log, postgres::Database, wire::Wire};
use serde_json::json;

use crate::{
    administration::{OPERATOR, authorization, call_as, send},
    authentication::with_keys,
    community::nodes::{database_with_tables, open},
    support::{Raw, TestRelay, add_operator, builder, config, id, note, sign, talkative, until},
};

/// Starts a relay behind a wire. The wire's URL has two hosts, so that errors name them.
async fn start(database: &Database, builder: Builder, check_interval: Duration) -> (TestRelay, Wire) {
    let wire = Wire::to(&database.url());
    let (user, rest) = wire.url().rsplit_once('@').unwrap();
    let (host, _) = rest.split_once('/').unwrap();
    // An attempt to connect through a stalled wire outlasts any request.
    let (events, coordination) = open(&format!("{user}@{host},{rest}?connect_timeout=60")).await;
    let config = Config {
        coordination: Some(coordination),
        ..config()
    };

    let builder = builder.config(config).rules(|rules| rules.has_members = true);
    let mut server = builder.build(Arc::clone(&events)).unwrap();
    server.set_store_check_interval(check_interval);
    (TestRelay::run(server, events), wire)
}

const NEVER: Duration = Duration::from_hours(1);

/// A request to join, which a built-in handler answers.
const JOIN: u16 = 28_934;

async fn get(relay: &TestRelay, path: &str) -> String {
    let request = format!(
        "GET {path} HTTP/1.1\r\nHost: {}\r\nConnection: close\r\n\r\n",
        relay.address
    );
    let mut raw = Raw::open(relay).await;
    let mut answer = raw.request(&request).await;
    tokio::io::AsyncReadExt::read_to_string(&mut raw.0, &mut answer)
        .await
        .unwrap();
    answer
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn relay_211_a_relay_that_is_cut_off_closes_its_subscribers() {
    let database = database_with_tables();
    for fault in [Wire::cut, Wire::stall] {
        let (relay, wire) = start(&database, talkative(), Duration::from_millis(100)).await;
        let mut client = relay.connect().await;
        assert!(client.req("live", r#"{"kinds":[1]}"#).await.is_empty());
        let mut without_subscription = relay.connect().await;

        fault(&wire);
        let close = client.closed().await;
        assert_eq!(
            (u16::from(close.code), &*close.reason),
            (1013, "the relay cannot reach its store")
        );
        assert_eq!(u16::from(without_subscription.closed().await.code), 1013);

        wire.cut();
        wire.mend();
        let metrics = get(&relay, "/metrics").await;
        assert!(
            metrics.contains("\nesker_clients_disconnected_store_total 2\n"),
            "{metrics}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn relay_09_the_first_request_for_the_document_does_not_need_the_database() {
    let database = database_with_tables();
    for fault in [Wire::cut, Wire::stall] {
        let (relay, wire) = start(&database, talkative(), NEVER).await;
        let epoch = relay.store.log().end().await.unwrap().epoch();
        // A client is served only once the relay has started.
        relay.connect().await;

        fault(&wire);
        // The relay asks the store again only after a second.
        tokio::time::sleep(Duration::from_secs(1)).await;
        let (_, document) = send(&relay, "GET / HTTP/1.1\r\nAccept: application/nostr+json", "").await;
        assert!(
            document.contains(&format!(r#""epoch":"{epoch:016x}""#)),
            "{document}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn relay_212_strangers_do_not_learn_the_databases_hosts() {
    let database = database_with_tables();
    let (relay, wire) = start(
        &database,
        talkative().rules(|rules| rules.has_rooms = true),
        NEVER,
    )
    .await;
    let mut client = relay.connect().await;
    wire.cut();
    let cause = async || relay.store.log().end().await.unwrap_err().to_string();
    until(async || cause().await.contains("127.0.0.1:")).await;

    let mut answers = vec![client.publish(&sign(1, JOIN, &[vec!["claim", "x"]], "")).await.1];
    for (request, verb) in [
        (json!(["REQ", "a", {"kinds": [1]}]), "CLOSED"),
        (json!(["COUNT", "b", {"kinds": [1]}]), "CLOSED"),
        (json!(["NEG-OPEN", "c", {"kinds": [1]}, "6100000200"]), "NEG-ERR"),
        (json!(["CHANGES", "d", {"kinds": [1]}]), "CHANGES"),
    ] {
        client.send(&request).await;
        answers.push(client.skip_to(verb).await.to_string());
    }
    answers.push(get(&relay, "/changes").await);
    answers.push(
        call_as(7, &relay, "supportedmethods", json!([]))
            .await
            .1
            .to_string(),
    );
    for answer in answers {
        assert!(
            answer.contains("the relay's store has failed; try again later"),
            "{answer}"
        );
    }

    let signature = authorization(7, &format!("http://{}/admin/session", relay.address), "POST", "");
    for request in [
        "GET /admin/session?token=x HTTP/1.1".to_owned(),
        "GET /admin HTTP/1.1\r\nCookie: esker_session=x".to_owned(),
        format!("POST /admin/session HTTP/1.1\r\n{signature}"),
    ] {
        let (_, sign_in) = send(&relay, &request, "").await;
        assert!(
            sign_in.contains("names the cause") && !sign_in.contains("Postgres"),
            "{request}: {sign_in}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn relay_212_the_checks_of_rooms_invites_and_deletions_hide_the_databases_errors() {
    let database = database_with_tables();
    let builder = talkative().rules(|rules| {
        rules.has_rooms = true;
        rules.lists.only_allowed = true;
        rules.operators.push(Keys::from_seed(OPERATOR).public());
    });
    let (relay, wire) = start(&database, builder, NEVER).await;
    let mut stranger = relay.connect().await;
    let mut operator = with_keys(&relay, &[OPERATOR]).await;
    let in_room = |kind, tag: &[&str]| sign(OPERATOR, kind, &[vec!["h", "room"], tag.to_vec()], "");
    assert!(operator.publish(&in_room(9007, &["name", "Room"])).await.0);

    // This makes queries fail, but the check for duplicates, which comes before these policies, still works.
    let hide_log = "ALTER TABLE esker.event_log RENAME TO hidden";
    database.client().await.batch_execute(hide_log).await.unwrap();
    let hidden = "error: the relay's store has failed; try again later";
    let missing = id(&note(1, 0, "missing"));
    assert_eq!(
        stranger.publish(&sign(1, 5, &[vec!["e", &missing]], "")).await.1,
        hidden
    );
    for event in [
        in_room(9, &["previous", &missing[..8]]),
        sign(OPERATOR, 7, &[vec!["e", &missing]], "+"),
    ] {
        assert_eq!(operator.publish(&event).await.1, hidden, "{}", event.kind());
    }

    wire.cut();
    let closed = json!(["CLOSED", "s", hidden]);
    assert_eq!(stranger.ask(r##"["REQ","s",{"#h":["unknown"]}]"##).await, closed);
    assert_eq!(operator.ask(r#"["REQ","s",{"kinds":[28935]}]"#).await, closed);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn relay_212_operators_and_the_log_get_the_databases_error() {
    let database = database_with_tables();
    let wire = Wire::to(&database.url());
    // The settings are in memory, so the operator is still known during the outage.
    let (log, _collecting) = Log::of_thread();
    let relay = TestRelay::on(builder().rules(add_operator), open(wire.url()).await.0);
    let mut client = relay.connect().await;
    let signature = authorization(
        OPERATOR,
        &format!("http://{}/admin/session", relay.address),
        "POST",
        "",
    );
    let (head, _) = send(
        &relay,
        &format!("POST /admin/session HTTP/1.1\r\n{signature}"),
        "",
    )
    .await;
    let cookie = head
        .split([' ', ';'])
        .find(|word| word.starts_with("esker_session="))
        .unwrap();
    wire.cut();

    let (_, answer) = call_as(OPERATOR, &relay, "listeventsneedingmoderation", json!([])).await;
    assert!(answer["error"].as_str().unwrap().contains("Postgres"), "{answer}");
    let (_, page) = send(
        &relay,
        &format!("GET /admin/reports HTTP/1.1\r\nCookie: {cookie}"),
        "",
    )
    .await;
    assert!(page.contains("Postgres"), "{page}");

    assert_eq!(client.ask(r#"["REQ","s",{}]"#).await[0], "CLOSED");
    let text = log.text();
    for message in ["a query failed", "an admin page failed"] {
        assert!(
            text.lines()
                .any(|line| line.contains(message) && line.contains("Postgres")),
            "{message}: {text}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn relay_212_a_failed_insert_tells_its_client_nothing_about_the_database() {
    let database = database_with_tables();
    let wire = Wire::to(&database.url());
    let relay = TestRelay::with_config(config(), open(wire.url()).await.0);
    let mut client = relay.connect().await;
    let refuse = "ALTER TABLE esker.events ADD CHECK (kind <> 1)";
    database.client().await.batch_execute(refuse).await.unwrap();

    let hidden = "error: the relay's store has failed; try again later";
    assert_eq!(
        client.publish(&note(1, 0, "refused")).await,
        (false, hidden.into())
    );
    wire.cut();
    assert_eq!(
        client.publish(&note(1, 0, "cut off")).await,
        (false, hidden.into())
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn relay_213_a_metric_says_which_node_leads() {
    let database = database_with_tables();
    let has = async |relay: &TestRelay, value: u8| {
        get(relay, "/metrics")
            .await
            .contains(&format!("\nesker_leader {value}\n"))
    };

    let (mut first, _wire) = start(&database, talkative(), NEVER).await;
    until(async || has(&first, 1).await).await;
    let (second, _other_wire) = start(&database, talkative(), NEVER).await;
    assert!(has(&second, 0).await);
    first.stop();
    until(async || has(&second, 1).await).await;
}

/// An application's handler.
struct Tickets;

const TICKET: u16 = 7_777;

impl Handler for Tickets {
    fn wants(&self, _: &Node, event: &Event) -> bool {
        event.kind() == TICKET
    }

    fn handle<'a>(
        &'a self,
        _: &'a Node,
        _: &'a mut Turn<'_>,
        _: &'a [Incoming],
    ) -> BoxFuture<'a, Result<Vec<Handled>, HandlerError>> {
        Box::pin(async { Ok(vec![Handled::Accepted("".into())]) })
    }
}

/// Counts the turns that have got the long limit since the last call. A transaction's first limit is part of its `BEGIN`,
/// and a longer one follows as a request of its own.
fn take_long_turns(wire: &Wire) -> usize {
    let sent = wire.take_round_trips().concat();
    let requests = sent.split('\0').filter(|request| !request.contains("BEGIN"));
    requests
        .filter(|request| request.contains("idle_in_transaction_session_timeout = 30000"))
        .count()
}

#[cfg(unix)]
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn relay_214_the_answers_of_a_hook_have_the_long_limit_only_beside_an_applications_handler() {
    for (builder, expected) in [(talkative(), 0), (talkative().handler(Tickets), 1)] {
        let database = database_with_tables();
        let hook = Hook::program("answer", Filter::default().kinds([1]), r#"echo '{"kind":7}'"#);
        let (relay, wire) = start(&database, builder.hook(hook), NEVER).await;
        let mut client = relay.connect().await;
        assert!(client.req("answers", r#"{"kinds":[7]}"#).await.is_empty());
        take_long_turns(&wire);

        relay.store(&[note(1, 0, "question")]).await;
        assert_eq!(client.hear().await[0], "EVENT");
        assert_eq!(take_long_turns(&wire), expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn relay_214_only_the_turns_of_an_application_have_the_long_limit() {
    let database = database_with_tables();
    let wire = Wire::to(&database.url());
    let (events, coordination) = open(wire.url()).await;
    let config = Config {
        coordination: Some(coordination),
        ..config()
    };
    let builder = talkative().config(config).handler(Tickets);
    let server = builder
        .rules(|rules| rules.has_rooms = true)
        .build(Arc::clone(&events))
        .unwrap();
    let node = Arc::clone(server.node());
    let relay = TestRelay::run(server, events);
    let mut client = relay.connect().await;

    let lengthened = || take_long_turns(&wire);
    lengthened();

    assert_eq!(
        client.publish(&sign(1, 9007, &[vec!["h", "room"]], "")).await,
        (true, String::new())
    );
    assert_eq!(lengthened(), 0);
    assert!(client.publish(&sign(1, TICKET, &[], "")).await.0);
    assert_eq!(lengthened(), 1);
    node.begin().await.unwrap().commit().await.unwrap();
    assert_eq!(lengthened(), 1);
}
