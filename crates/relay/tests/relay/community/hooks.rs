//! Hooks (RELAY-52). `crates/esker/tests` has a bot that is killed.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use esker_coord_runtime::{DeadPage, JobPage, Queue, QueueOptions};
use esker_nostr::{Event, EventFields, Filter, Keys};
use esker_relay::{
    Hook, Server,
    internal::{Change, Subject, Value},
};
use hmac::{Hmac, KeyInit as _, Mac as _};
use serde_json::json;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::TcpListener,
};

use super::{
    nodes::{Engine, Nodes, community},
    person::{sorted, tags},
};
use crate::{
    administration::ask,
    support::{config, id, key, memory, patiently, sign, text, until},
};

on_every_engine! {
    relay_52_an_event_that_is_banned_while_its_job_waits_is_not_delivered,
    relay_52_each_match_becomes_one_job_also_while_the_relay_is_down,
    relay_52_a_hook_gets_private_events_only_if_its_filter_names_them,
    relay_52_a_program_answers_once_and_never_itself,
    relay_52_a_failed_delivery_stores_nothing_and_ends_as_a_dead_job,
    relay_52_a_bot_in_a_room_is_held_to_its_rules,
    relay_52_a_web_hook_is_signed_and_retried,
    relay_52_an_event_that_an_undo_brings_back_is_not_new,
    relay_52_equal_templates_within_a_second_are_separate_answers,
    relay_52_a_corrected_filter_applies_to_new_events_and_loses_none_that_both_match,
    relay_52_an_event_that_goes_before_the_hook_reads_it_gets_no_job,
    relay_52_a_waiting_job_outlives_its_event_unless_a_moderator_deletes_it,
    relay_111_two_bots_stop_answering_each_other,
    relay_112_retry_after_holds_back_the_retry_and_the_other_jobs,
}

fn filter(json: &str) -> Filter {
    Filter::parse(json.as_bytes()).unwrap()
}

/// A program that answers each event with a template that has these further fields.
fn answering(kind: u16, tag: &str) -> String {
    format!(r#"printf '{{"kind":{kind},"tags":[["e","%s"]{tag}]}}\n' "$(cut -c8-71)""#)
}

/// Takes the jobs of a queue, up to that of the last event.
pub(super) async fn jobs_before(nodes: &Nodes, queue: &str, last: &Event) -> Vec<String> {
    let queue = nodes
        .node(1)
        .coordination()
        .queue(queue, QueueOptions::default())
        .unwrap();
    let mut ids = Vec::new();
    until(async || {
        for job in queue.claim_batch("test", 100).await.unwrap() {
            ids.push(id(&Event::parse(job.job().payload.as_bytes()).unwrap()));
        }
        ids.last() == Some(&id(last))
    })
    .await;
    ids.pop();
    ids
}

async fn dead(nodes: &Nodes, queue: &str, count: usize) -> Vec<String> {
    let queue = nodes
        .node(1)
        .coordination()
        .queue(queue, QueueOptions::default())
        .unwrap();
    until(async || queue.dead_jobs(DeadPage::default()).await.unwrap().len() == count).await;
    let jobs = queue.dead_jobs(DeadPage::default()).await.unwrap();
    jobs.into_iter().map(|job| job.last_error.unwrap()).collect()
}

async fn relay_52_each_match_becomes_one_job_also_while_the_relay_is_down(engine: Engine) {
    let hook = || Hook::queue("topic", filter(r##"{"#t":["a"]}"##), "mine");
    let mut nodes = Nodes::start(engine, move |builder| builder.hook(hook())).await;
    let mut expected = Vec::new();
    for number in 0..20 {
        let mut person = nodes.person(number % 2, 1).await;
        person.does(1, &["t b"]).await;
        expected.push(id(&person.does(1, &["t a"]).await));
    }
    nodes.stop(1).await;
    // The store outlives this node's relay, as it does an import.
    let running = &mut nodes.all[0].relay;
    running.stop();
    (&mut running.running).await.unwrap();
    let imported = sign(2, 1, &[vec!["t", "a"]], "imported");
    running.store(std::slice::from_ref(&imported)).await;
    expected.push(id(&imported));

    nodes.resume(1).await;
    let last = nodes.person(1, 1).await.does(1, &["t a"]).await;
    assert_eq!(jobs_before(&nodes, "mine", &last).await, expected);
}

async fn relay_52_an_event_that_an_undo_brings_back_is_not_new(engine: Engine) {
    let nodes = Nodes::start(engine, |builder| {
        builder.hook(Hook::queue("notes", filter(r#"{"kinds":[1]}"#), "mine"))
    })
    .await;
    let first = nodes.person(0, 1).await.does(1, &[]).await;
    assert_eq!(jobs_before(&nodes, "mine", &first).await, [""; 0]);
    let commands = nodes.commands().await;
    let ban = Change::new(Subject::Author, key(1), Some(Value::Denied(String::new())));
    let ban = commands.change(ban).await.unwrap();
    commands.carry_out(ban).await.unwrap();
    commands
        .carry_out(commands.undo(ban).await.unwrap())
        .await
        .unwrap();

    let mut other = nodes.person(1, 2).await;
    assert_eq!(other.count(json!({ "kinds": [1] })).await["count"], 1);
    let last = other.does(1, &[]).await;
    assert_eq!(jobs_before(&nodes, "mine", &last).await, [""; 0]);
}

async fn relay_52_a_hook_gets_private_events_only_if_its_filter_names_them(engine: Engine) {
    let nodes = Nodes::start(engine, |builder| {
        let hooks = [
            ("all", r##"{"#t":["x"]}"##),
            ("kinds", r##"{"#t":["x"],"kinds":[4,9]}"##),
            ("room", r##"{"#t":["x"],"#h":["secret","open"]}"##),
        ];
        let hooks = hooks.map(|(name, json)| Hook::queue(name, filter(json), name));
        hooks
            .into_iter()
            .fold(community(builder), esker_relay::Builder::hook)
    })
    .await;
    let mut ada = nodes.person(0, 1).await;
    ada.does(9007, &["h secret", "private"]).await;
    ada.does(9007, &["h open"]).await;
    let message = ada.does(4, &["t x"]).await;
    let chat = ada.does(9, &["h secret", "t x"]).await;
    ada.does(9009, &["h open", "code 1234", "t x"]).await;
    let last = ada.does(9, &["h open", "t x"]).await;
    assert_eq!(jobs_before(&nodes, "all", &last).await, [""; 0]);
    assert_eq!(jobs_before(&nodes, "kinds", &last).await, [id(&message)]);
    assert_eq!(jobs_before(&nodes, "room", &last).await, [id(&chat)]);
}

async fn relay_52_a_program_answers_once_and_never_itself(engine: Engine) {
    let signed = sign(7, 1, &[], "signed by the program");
    let command = format!("{}; echo '{}'", answering(1, ""), text(&signed));
    let hook = move || Hook::program("bot", filter(r#"{"kinds":[1]}"#), command.clone());
    let nodes = Nodes::start(engine, move |builder| builder.hook(hook())).await;
    let mut ada = nodes.person(0, 1).await;

    let mut asked = Vec::new();
    for _ in 0..5 {
        let question = id(&ada.does(1, &[]).await);
        until(async || ada.count(json!({ "#e": [question] })).await["count"] != 0).await;
        asked.push(question);
    }

    // Jobs for the earlier answers would have come before that of the last question.
    until(async || {
        nodes
            .node(0)
            .coordination()
            .inspect()
            .await
            .unwrap()
            .queues
            .iter()
            .all(|queue| queue.ready + queue.running == 0)
    })
    .await;

    let stored = ada.find(json!({ "kinds": [1] })).await.unwrap();
    assert!(stored.contains(&signed));
    assert_eq!(
        sorted(stored.iter().flat_map(|event| tags(event, "e"))),
        sorted(asked)
    );
}

async fn relay_52_a_failed_delivery_stores_nothing_and_ends_as_a_dead_job(engine: Engine) {
    let cases = [
        (
            "exit",
            "echo '{\"kind\":7}'; echo 'no luck' >&2; exit 3",
            "exit status: 3: no luck",
        ),
        ("text", "echo '{\"kind\":7}'; echo hello", "not an event"),
        (
            "typo",
            "echo '{\"kind\":7,\"contents\":\"x\"}'",
            "unknown field `contents`",
        ),
        ("slow", "sleep 600", "took longer than 1 s"),
        ("flood", "yes", "printed more than"),
        (
            "late",
            "echo '{\"kind\":7}'; echo '{\"kind\":7,\"tags\":[[\"expiration\",\"1\"]]}'",
            "none was stored: invalid: this event has expired",
        ),
    ];

    let nodes = Nodes::start(engine, move |builder| {
        cases.iter().fold(builder, |builder, (name, command, _)| {
            let seconds = if *name == "slow" { 1 } else { 60 };
            builder.hook(
                Hook::program(*name, filter("{}"), *command)
                    .attempts(1)
                    .timeout(Duration::from_secs(seconds)),
            )
        })
    })
    .await;

    let mut ada = nodes.person(0, 1).await;
    let note = ada.does(1, &[]).await;
    for (name, _, words) in cases {
        let errors = dead(&nodes, &format!("hook.{name}"), 1).await;
        assert!(errors[0].contains(words), "{name}: {errors:?}");
    }
    assert_eq!(ada.find(json!({})).await.unwrap(), [note]);
}

async fn relay_52_a_bot_in_a_room_is_held_to_its_rules(engine: Engine) {
    let hook = || {
        Hook::program(
            "bot",
            filter(r#"{"kinds":[9]}"#),
            answering(9, r#",["h","lounge"]"#),
        )
        .signing(Keys::from_seed(7))
    };
    let nodes = Nodes::start(engine, move |builder| community(builder).hook(hook())).await;
    let mut ada = nodes.person(0, 1).await;
    ada.does(9007, &["h lounge", "restricted"]).await;
    let first = ada.does(9, &["h lounge"]).await;
    assert!(dead(&nodes, "hook.bot", 1).await[0].contains("only members may write"));

    ada.does(9002, &["h lounge", "restricted", "private"]).await;
    ada.does(9000, &["h lounge", &format!("p {}", key(7))]).await;
    let second = ada.does(9, &["h lounge"]).await;
    let queue = nodes.node(0).coordination().inspected_queue("hook.bot").unwrap();
    assert_eq!(queue.redrive_all().await.unwrap(), 1);
    let answers = json!({ "authors": [key(7)] });
    until(async || ada.count(answers.clone()).await["count"] == 2).await;
    let answered = ada.find(answers).await.unwrap();
    assert_eq!(
        sorted(answered.iter().flat_map(|answer| tags(answer, "e"))),
        sorted([id(&first), id(&second)])
    );
}

/// Answers one request with a status. Returns its first line, its headers and its body.
async fn serve(listener: &TcpListener, status: u16) -> (String, HashMap<String, String>, String) {
    serve_with(listener, status, "location: /other").await
}

pub(super) async fn serve_with(
    listener: &TcpListener,
    status: u16,
    header: &str,
) -> (String, HashMap<String, String>, String) {
    let mut stream = BufReader::new(patiently(listener.accept()).await.unwrap().0);
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        assert!(stream.read_line(&mut head).await.unwrap() > 0);
    }
    let headers: HashMap<_, _> = head
        .lines()
        .filter_map(|line| line.split_once(": "))
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect();

    let mut body = vec![0; headers["content-length"].parse().unwrap()];
    stream.read_exact(&mut body).await.unwrap();

    let response = format!("HTTP/1.1 {status} X\r\n{header}\r\ncontent-length: 0\r\n\r\n");
    stream.write_all(response.as_bytes()).await.unwrap();
    (
        head.lines().next().unwrap().to_owned(),
        headers,
        String::from_utf8(body).unwrap(),
    )
}

async fn relay_52_a_web_hook_is_signed_and_retried(engine: Engine) {
    let (listener, secret) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), [9; 32]);
    let url = format!("http://{}/in?x=1", listener.local_addr().unwrap());
    let hook = move || {
        Hook::web(
            "web",
            filter("{}"),
            &url,
            &format!("whsec_{}", STANDARD.encode(secret)),
        )
        .attempts(2)
    };
    let nodes = Nodes::start(engine, move |builder| builder.hook(hook())).await;
    let mut ada = nodes.person(0, 1).await;
    let note = ada.does(1, &[]).await;

    for status in [302, 204] {
        let (line, headers, body) = serve(&listener, status).await;
        assert_eq!(
            (&*line, &body, &headers["webhook-id"]),
            ("POST /in?x=1 HTTP/1.1", &text(&note), &id(&note))
        );
        let signed = format!("{}.{}.{body}", note.id(), headers["webhook-timestamp"]);
        let mac = Hmac::<sha2::Sha256>::new_from_slice(&secret)
            .unwrap()
            .chain_update(signed);
        assert_eq!(
            headers["webhook-signature"],
            format!("v1,{}", STANDARD.encode(mac.finalize().into_bytes()))
        );
    }

    ada.does(1, &[]).await;
    serve(&listener, 410).await;
    assert_eq!(
        dead(&nodes, "hook.web", 1).await,
        ["the server answered 410 Gone"]
    );
}

#[tokio::test]
async fn relay_52_an_invalid_hook_keeps_the_relay_from_starting() {
    let (all, secret) = (Filter::default, format!("whsec_{}", STANDARD.encode([9; 32])));
    for (hooks, words) in [
        (vec![Hook::queue("a b", all(), "q")], "its name must"),
        (vec![Hook::queue("a", all(), "")], "blank"),
        (vec![Hook::queue("a", all().kinds([]), "q")], "matches no event"),
        (vec![Hook::queue("a", all().kinds([20001]), "q")], "never stored"),
        (
            vec![Hook::web("a", all(), "ftp://localhost/", &secret)],
            "its URL must",
        ),
        (
            vec![Hook::web("a", all(), "http://localhost/", "whsec_c2hvcnQ=")],
            "its secret must",
        ),
        (
            vec![Hook::queue("a", all(), "q"), Hook::program("a", all(), "true")],
            "the same name",
        ),
    ] {
        let builder = hooks
            .into_iter()
            .fold(Server::builder().config(config()), esker_relay::Builder::hook);
        let error = builder.build(Arc::new(memory())).err().unwrap().to_string();
        assert!(error.contains(words), "{error}");
    }
}

async fn relay_52_an_event_that_is_banned_while_its_job_waits_is_not_delivered(engine: Engine) {
    let hook = || Hook::program("bot", filter(r#"{"kinds":[1]}"#), answering(7, ""));
    let mut nodes = Nodes::start(engine, move |builder| builder.hook(hook())).await;
    let queue = nodes
        .node(0)
        .coordination()
        .queue("hook.bot", QueueOptions::default())
        .unwrap();
    queue.pause().await.unwrap();

    nodes.person(0, 1).await.does(1, &[]).await;
    let mut ben = nodes.person(0, 2).await;
    let wanted = id(&ben.does(1, &[]).await);
    until(async || {
        let queues = nodes.node(0).coordination().inspect().await.unwrap().queues;
        queues.iter().any(|queue| queue.ready == 2)
    })
    .await;

    // Each node knows of the ban before the queue goes on.
    nodes.stop(1).await;
    ask(nodes.relay(0), "banpubkey", json!([key(1)])).await;
    nodes.resume(1).await;
    queue.resume().await.unwrap();

    assert_eq!(
        dead(&nodes, "hook.bot", 1).await,
        ["the event or its author was banned before the delivery"]
    );
    until(async || ben.count(json!({ "#e": [wanted] })).await["count"] == 1).await;
    assert_eq!(ben.count(json!({ "kinds": [7] })).await["count"], 1);
}

fn queue_of(nodes: &Nodes, name: &str) -> Queue {
    nodes
        .node(1)
        .coordination()
        .queue(name, QueueOptions::default())
        .unwrap()
}

async fn relay_52_equal_templates_within_a_second_are_separate_answers(engine: Engine) {
    let command = r#"echo '{"kind":7,"content":"pong"}'; echo '{"kind":7,"content":"pong"}'
        echo '{"kind":8,"created_at":1700000000}'
        printf '{"kind":30000,"tags":[["d","last"],["e","%s"]]}\n{"kind":30000,"tags":[["d","other"]]}\n' "$(cut -c8-71)""#;
    let hook = move || Hook::program("bot", filter(r#"{"kinds":[1]}"#), command);
    let nodes = Nodes::start(engine, move |builder| builder.hook(hook())).await;
    let mut ada = nodes.person(0, 1).await;
    for pings in 1..=36 {
        let ping = id(&ada.does(1, &[]).await);
        until(async || ada.count(json!({ "kinds": [7] })).await["count"] == 2 * pings).await;
        assert_eq!(tags(&ada.list(30000, "last").await, "e"), [ping]);
    }
    assert_eq!(ada.count(json!({ "kinds": [8] })).await["count"], 1);
    assert_eq!(ada.list(30000, "last").await.created_at(), nodes.clock.now() + 30);
    let pongs = ada.find(json!({ "kinds": [7], "limit": 100 })).await.unwrap();
    assert_eq!(pongs.iter().filter(|pong| pong.tags().len() == 0).count(), 1);
    assert!(pongs.iter().all(|pong| pong.created_at() == nodes.clock.now()));
}

/// Stops both nodes, stores events as an import does, and starts the nodes again.
async fn while_down(nodes: &mut Nodes, events: &[Event]) {
    nodes.stop(1).await;
    let running = &mut nodes.all[0].relay;
    running.stop();
    (&mut running.running).await.unwrap();
    for event in events {
        running.store(std::slice::from_ref(event)).await;
    }
    nodes.resume(1).await;
}

async fn relay_52_a_corrected_filter_applies_to_new_events_and_loses_none_that_both_match(engine: Engine) {
    let json = Arc::new(Mutex::new(r##"{"#t":["tpyo","kept"]}"##));
    let own = Arc::clone(&json);
    let hook = move || Hook::queue("topic", filter(&own.lock().unwrap()), "mine");
    let mut nodes = Nodes::start(engine, move |builder| builder.hook(hook())).await;
    nodes.person(0, 1).await.does(1, &["t typo"]).await;
    *json.lock().unwrap() = r##"{"#t":["typo","kept"],"kinds":[1,4]}"##;
    let kept = sign(2, 1, &[vec!["t", "kept"]], "");
    let private = sign(2, 4, &[vec!["t", "kept"]], "");
    while_down(
        &mut nodes,
        &[kept.clone(), private, sign(2, 1, &[vec!["t", "typo"]], "")],
    )
    .await;
    let last = nodes.person(1, 1).await.does(1, &["t typo"]).await;
    assert_eq!(jobs_before(&nodes, "mine", &last).await, [id(&kept)]);
}

async fn relay_52_an_event_that_goes_before_the_hook_reads_it_gets_no_job(engine: Engine) {
    let hook = || Hook::queue("all", filter(r#"{"kinds":[1,30000]}"#), "mine");
    let mut nodes = Nodes::start(engine, move |builder| builder.hook(hook())).await;
    let ada = nodes.person(0, 1).await;
    let mut events: Vec<_> = (0..100)
        .rev()
        .map(|ago| ada.sign_ago(ago, 30000, &["d a"]))
        .collect();
    let newest = id(&events[99]);
    let deleted = ada.sign(1, &[]);
    events.extend([deleted.clone(), ada.sign(5, &[&format!("e {}", deleted.id())])]);
    drop(ada);
    while_down(&mut nodes, &events).await;
    let last = nodes.person(1, 1).await.does(1, &[]).await;
    assert_eq!(jobs_before(&nodes, "mine", &last).await, [newest]);
}

async fn relay_52_a_waiting_job_outlives_its_event_unless_a_moderator_deletes_it(engine: Engine) {
    let hook = || Hook::program("bot", filter(r#"{"kinds":[1,9,30000]}"#), answering(7, ""));
    let nodes = Nodes::start(engine, move |builder| community(builder).hook(hook())).await;
    let queue = queue_of(&nodes, "hook.bot");
    queue.pause().await.unwrap();

    let mut ada = nodes.person(0, 1).await;
    ada.does(9007, &["h pond"]).await;
    let replaced = ada.sign_ago(1, 30000, &["d a"]);
    ada.send(&replaced).await.unwrap();
    let withdrawn = ada.does(1, &[]).await;
    let pruned = ada.does(1, &[]).await;
    let erased = ada.does(9, &["h pond"]).await;
    until(async || queue.jobs(JobPage::default()).await.unwrap().len() == 4).await;

    let newest = ada.does(30000, &["d a"]).await;
    ada.does(5, &[&format!("e {}", withdrawn.id())]).await;
    let store = nodes.node(0).store();
    store
        .delete([Filter::default().ids([pruned.id()])].into())
        .await
        .unwrap();
    ada.does(9005, &["h pond", &format!("e {}", erased.id())]).await;

    // Each node knows of the deletion when it has answered a query.
    nodes.person(1, 1).await.find(json!({})).await.unwrap();
    queue.resume().await.unwrap();

    assert!(dead(&nodes, "hook.bot", 1).await[0].contains("a moderator deleted the event"));
    until(async || ada.count(json!({ "kinds": [7] })).await["count"] == 4).await;
    let answers = ada.find(json!({ "kinds": [7] })).await.unwrap();
    assert_eq!(
        sorted(answers.iter().flat_map(|answer| tags(answer, "e"))),
        sorted([replaced, withdrawn, pruned, newest].iter().map(id))
    );
}

async fn relay_111_two_bots_stop_answering_each_other(engine: Engine) {
    let hook =
        |name, from, to| Hook::program(name, Filter::default().kinds([from]), answering(to, "")).max_chain(5);
    let build =
        move |builder: esker_relay::Builder| builder.hook(hook("ping", 1, 7)).hook(hook("pong", 7, 1));
    let nodes = Nodes::start(engine, build).await;
    let mut ada = nodes.person(0, 1).await;
    for round in 1..=2 {
        ada.does(1, &[]).await;
        assert!(dead(&nodes, "hook.pong", round).await[0].contains("a chain of 5 answers"));
        assert_eq!(ada.count(json!({})).await["count"], 6 * round);
    }
    // In memory, a turn's jobs are visible a moment before its blobs.
    until(async || {
        let depths = nodes
            .node(0)
            .store()
            .log()
            .state_of("relay.hooks.depths".into())
            .await;
        depths.unwrap().is_none()
    })
    .await;
}

async fn relay_112_retry_after_holds_back_the_retry_and_the_other_jobs(engine: Engine) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/", listener.local_addr().unwrap());
    let hook = move || {
        Hook::web(
            "web",
            filter("{}"),
            &url,
            &format!("whsec_{}", STANDARD.encode([9; 32])),
        )
    };

    let mut nodes = Nodes::start(engine, move |builder| builder.hook(hook())).await;
    nodes.stop(0).await;
    let mut ada = nodes.person(1, 1).await;
    let queue = queue_of(&nodes, "hook.web");

    ada.does(1, &[]).await;
    ada.does(1, &[]).await;
    serve_with(&listener, 429, "retry-after: 7200").await;

    let mut jobs = Vec::new();
    until(async || {
        jobs = queue.jobs(JobPage::default()).await.unwrap();
        jobs.iter()
            .filter(|job| job.run_at > job.created_at + 7000)
            .count()
            == 2
    })
    .await;
    assert_eq!(jobs.iter().map(|job| job.attempts).collect::<Vec<_>>(), [1, 0]);
}
