//! The order of policies, their reasons, and the cost of those that decide at once.

use std::{
    future::ready,
    net::Ipv4Addr,
    sync::{Arc, Mutex},
    task::{Context, Poll, Waker},
};

use esker_events_memory::MemoryStore;
use esker_nostr::{Event, Keys, kind};

use super::{
    Answer, MaxAge, NoWords, OfferedEvent, Policies, Policy, PolicyProgress, Rate, Stage, Verdict,
    rate::AuthorRate,
};
use crate::{
    client::Client,
    counters::Refusal,
    limits::Limits,
    node::Node,
    settings::{FixedSettings, Rules, Settings},
};

const NOW: i64 = 1_700_000_000;

fn node(limits: &Limits, rules: Rules) -> Arc<Node> {
    let fixed = FixedSettings {
        indexes: esker_events_api::Indexes::default(),
        limits: limits.clone(),
        ..FixedSettings::default()
    };
    let store = MemoryStore::open(esker_events_api::Options::default());
    Node::in_memory(Arc::new(store), Settings::new(fixed, rules))
}

/// The policies of a relay without demands or lists, and some added ones.
fn policies(limits: &Limits, url_is_known: bool, added: Vec<Arc<dyn Policy>>) -> Policies {
    let mut rules = Rules::default();
    if url_is_known {
        rules.info.url = "wss://relay.example".into();
    }
    Policies::new(&node(limits, rules), added)
}

fn client() -> Arc<Client> {
    Arc::new(Client::new(Ipv4Addr::LOCALHOST.into()))
}

fn offered<'a>(client: &'a Arc<Client>, event: &'a Event, size: usize) -> OfferedEvent<'a> {
    OfferedEvent {
        client: Some(client),
        event,
        size,
        now: NOW,
    }
}

#[test]
fn relay_02_each_policy_refuses_with_its_reason() {
    let limits = Limits {
        event_bytes: 2000,
        event_tags: 2,
        created_at_ahead_secs: 900,
        ..Limits::default()
    };
    let (policies, client) = (policies(&limits, true, Vec::new()), client());
    let now = NOW;
    let check = |kind, created_at, tags: &[Vec<&str>], size| {
        let event = Keys::from_seed(1).sign(kind, created_at, tags, "");
        match policies.check(Stage::BeforeSignature, &offered(&client, &event, size)) {
            PolicyProgress::Decided(Verdict::Refuse { reason, .. }) => Some(reason),
            PolicyProgress::Decided(Verdict::Accept) => None,
            PolicyProgress::Pending(_) => panic!("the form needs no lookup"),
        }
    };
    let tag = vec!["t", "x"];
    assert_eq!(check(1, now + 900, &[tag.clone(), tag.clone()], 2000), None);
    assert_eq!(check(1, 0, &[], 2000), None);
    assert_eq!(check(1, i64::MAX, &[], 2000), Some(Refusal::Future));
    assert_eq!(check(1, now + 901, &[], 2000), Some(Refusal::Future));
    assert_eq!(
        check(1, now, &[tag.clone(), tag.clone(), tag], 2000),
        Some(Refusal::Tags)
    );
    assert_eq!(check(1, now, &[], 2001), Some(Refusal::Size));
    assert_eq!(check(kind::AUTH, now, &[], 2000), Some(Refusal::Kind));
}

/// Notes its name when it is asked, then answers at once or after a lookup.
#[derive(Debug)]
struct Noting {
    name: &'static str,
    stage: Stage,
    looks_up: bool,
    accepts: bool,
    asked: Arc<Mutex<Vec<&'static str>>>,
}

impl Policy for Noting {
    fn stage(&self) -> Stage {
        self.stage
    }

    fn check(&self, _: &OfferedEvent<'_>) -> Answer {
        self.asked.lock().unwrap().push(self.name);
        let verdict = if self.accepts {
            Verdict::Accept
        } else {
            Verdict::Refuse {
                reason: Refusal::Policy,
                message: self.name.into(),
            }
        };
        if self.looks_up {
            Answer::Pending(Box::pin(ready(verdict)))
        } else {
            Answer::Decided(verdict)
        }
    }
}

#[test]
fn relay_02_policies_are_asked_in_order_until_one_refuses_also_after_lookups() {
    let asked = Arc::new(Mutex::new(Vec::new()));
    let policy = |name, stage, looks_up, accepts| -> Arc<dyn Policy> {
        Arc::new(Noting {
            name,
            stage,
            looks_up,
            accepts,
            asked: Arc::clone(&asked),
        })
    };
    let (before, after) = (Stage::BeforeSignature, Stage::AfterSignature);
    let added = vec![
        policy("a1", after, true, true),
        policy("b1", before, false, true),
        policy("b2", before, true, true),
        policy("a2", after, false, false),
        policy("b3", before, true, true),
        policy("a3", after, false, true),
        policy("b4", before, false, true),
    ];
    let (policies, client) = (policies(&Limits::default(), true, added), client());
    let event = Keys::from_seed(1).sign(1, NOW, &[] as &[Vec<&str>], "");
    let decide = |stage| {
        let offered = offered(&client, &event, 100);
        let PolicyProgress::Pending(lookup) = policies.check(stage, &offered) else {
            panic!("a lookup was due");
        };
        let finishing = std::pin::pin!(policies.finish(lookup, offered));
        let Poll::Ready(verdict) = finishing.poll(&mut Context::from_waker(Waker::noop())) else {
            panic!("the lookups are done");
        };
        (verdict, std::mem::take(&mut *asked.lock().unwrap()))
    };
    assert_eq!(decide(before), (Verdict::Accept, vec!["b1", "b2", "b3", "b4"]));
    let refused = Verdict::Refuse {
        reason: Refusal::Policy,
        message: "a2".into(),
    };
    assert_eq!(decide(after), (refused, vec!["a1", "a2"]));
}

#[derive(Debug)]
struct Panics;

impl Policy for Panics {
    fn stage(&self) -> Stage {
        Stage::BeforeSignature
    }

    fn check(&self, _: &OfferedEvent<'_>) -> Answer {
        panic!("a policy that panics, on purpose");
    }
}

#[test]
fn relay_02_a_policy_that_panics_refuses_the_event() {
    let (policies, client) = (
        policies(&Limits::default(), true, vec![Arc::new(Panics)]),
        client(),
    );
    let event = Keys::from_seed(1).sign(1, NOW, &[] as &[Vec<&str>], "");
    let progress = policies.check(Stage::BeforeSignature, &offered(&client, &event, 100));
    let PolicyProgress::Decided(Verdict::Refuse { reason, message }) = progress else {
        panic!("the event was not refused");
    };
    assert_eq!(reason, Refusal::Policy);
    assert!(message.starts_with("error: "));
}

/// Refuses one author.
#[derive(Debug)]
struct Blocked(esker_nostr::PublicKey);

impl Policy for Blocked {
    fn stage(&self) -> Stage {
        Stage::AfterSignature
    }

    fn check(&self, offered: &OfferedEvent<'_>) -> Answer {
        use esker_nostr::EventFields;
        if offered.event.pubkey() == self.0 {
            Answer::refuse(Refusal::Policy, "blocked: this key may not write here")
        } else {
            Answer::ACCEPT
        }
    }
}

#[test]
fn relay_02_policies_that_decide_at_once_allocate_nothing() {
    let added: Vec<Arc<dyn Policy>> = vec![Arc::new(Blocked(Keys::from_seed(2).public()))];
    let (policies, client) = (policies(&Limits::default(), true, added), client());
    let decide = |author| {
        let event = Keys::from_seed(author).sign(1, NOW, &[vec!["t", "x"]], "hello");
        let mut accepted = 0;
        let allocations = allocation_counter::measure(|| {
            for stage in [Stage::BeforeSignature, Stage::AfterSignature] {
                let progress = policies.check(stage, &offered(&client, &event, 300));
                accepted += usize::from(matches!(progress, PolicyProgress::Decided(Verdict::Accept)));
            }
        });
        (accepted, allocations.count_total)
    };
    // A thread's first look at the settings allocates its slot.
    decide(1);
    assert_eq!(decide(1), (2, 0));
    // A refusal with a fixed text is as cheap.
    assert_eq!(decide(2), (1, 0));
}

/// The refusal of an event by the relay's own policies, with its text.
fn refusal(url_is_known: bool, event: &Event) -> Option<(Refusal, String)> {
    refusal_of(&client(), url_is_known, event)
}

fn refusal_of(client: &Arc<Client>, url_is_known: bool, event: &Event) -> Option<(Refusal, String)> {
    let policies = policies(&Limits::default(), url_is_known, Vec::new());
    match policies.check(Stage::BeforeSignature, &offered(client, event, 0)) {
        PolicyProgress::Decided(Verdict::Refuse { reason, message }) => Some((reason, message.into_owned())),
        PolicyProgress::Decided(Verdict::Accept) => None,
        PolicyProgress::Pending(_) => panic!("the form needs no lookup"),
    }
}

#[test]
fn relay_07_protected_events_and_their_reposts_need_their_author() {
    let keys = Keys::from_seed(1);
    let sign = |kind, tags: &[Vec<&str>], content: &str| keys.sign(kind, NOW, tags, content);
    let text = |event: &Event| String::from_utf8(event.json().to_vec()).unwrap();
    let open = sign(1, &[vec!["t", "-"], vec!["--"], vec![""]], "-");
    let protected = sign(1, &[vec!["t", "x"], vec!["-"]], "");
    assert_eq!(refusal(true, &open), None);
    for kind in [0, 1, 20_001, 30_000] {
        for tag in [vec!["-"], vec!["-", "x"]] {
            let (reason, message) = refusal(true, &sign(kind, &[tag], "")).unwrap();
            assert_eq!(reason, Refusal::Protected);
            assert!(message.starts_with("auth-required: "), "{message}");
        }
    }
    for kind in [kind::REPOST, kind::GENERIC_REPOST] {
        for content in [
            text(&protected),
            text(&protected).replace("\"-\"", " \"\\u002d\" "),
        ] {
            let (reason, message) = refusal(true, &sign(kind, &[], &content)).unwrap();
            assert_eq!(reason, Refusal::Protected);
            assert!(message.starts_with("auth-required: "), "{message}");
        }
        for content in ["", "-", "[\"-\"]", "{\"tags\":\"-\"}", &text(&open)] {
            assert_eq!(refusal(true, &sign(kind, &[], content)), None, "{content}");
        }
    }
    assert_eq!(refusal(true, &sign(1, &[], &text(&protected))), None, "no repost");
    let author = client();
    assert!(author.add_key(keys.public()));
    assert_eq!(refusal_of(&author, true, &protected), None);
    let no_author = sign(kind::REPOST, &[], "{\"tags\":[[\"-\"]]}");
    let (_, message) = refusal_of(&author, true, &no_author).unwrap();
    assert!(message.starts_with("restricted: "), "{message}");
}

#[test]
fn relay_16_a_request_to_vanish_is_refused_if_it_could_not_be_honoured() {
    let refused = |url_is_known, relays: &[&[&str]]| {
        let tags: Vec<_> = relays
            .iter()
            .map(|values| [&["relay"], *values].concat())
            .collect();
        let request = Keys::from_seed(1).sign(kind::VANISH, NOW, &tags, "");
        refusal(url_is_known, &request).map(|(reason, message)| {
            assert_eq!(reason, Refusal::Vanish);
            message
        })
    };
    let url: &[&str] = &["wss://relay.example"];
    let all: &[&str] = &["ALL_RELAYS"];
    for url_is_known in [true, false] {
        assert_eq!(refused(url_is_known, &[all]), None);
        assert_eq!(refused(url_is_known, &[url, all]), None);
        for none in [&[][..], &[&[][..]], &[&[""]]] {
            let message = refused(url_is_known, none).unwrap();
            assert!(message.starts_with("invalid: "), "{message}");
        }
    }
    assert_eq!(refused(true, &[url]), None);
    let message = refused(false, &[url]).unwrap();
    assert!(
        message.starts_with("error: ") && message.contains("`relay.url`"),
        "{message}"
    );
}

#[test]
fn relay_26_demands_refuse_with_their_reason() {
    let sign = |seed, created_at| Keys::from_seed(seed).sign(1, created_at, &[] as &[Vec<&str>], "");
    let ask = |policy: &dyn Policy, event: &Event, now| {
        let client = client();
        let offered = OfferedEvent {
            now,
            ..offered(&client, event, 0)
        };
        match policy.check(&offered) {
            Answer::Decided(Verdict::Refuse { message, .. }) => message.into_owned(),
            Answer::Decided(Verdict::Accept) => String::new(),
            Answer::Pending(_) => panic!("it needs no lookup"),
        }
    };
    assert_eq!(ask(&MaxAge(60), &sign(1, NOW - 60), NOW), "");
    assert!(ask(&MaxAge(60), &sign(1, NOW - 61), NOW).starts_with("invalid: "));

    let words = NoWords::new(["Buy now".to_owned(), "ass".to_owned()]);
    let say = |content| Keys::from_seed(1).sign(1, NOW, &[] as &[Vec<&str>], content);
    for (content, is_taken) in [
        ("first class, buy nowhere", true),
        ("BUY NOW!", false),
        ("you ass", false),
        ("", true),
    ] {
        assert_eq!(ask(&words, &say(content), NOW).is_empty(), is_taken, "{content}");
    }

    let mut rules = Rules::default();
    rules.demands.events_per_minute = 2;
    let (by_address, by_author) = (
        Rate::per_address(2),
        AuthorRate::new(node(&Limits::default(), rules)),
    );
    for policy in [&by_address as &dyn Policy, &by_author] {
        let mut taken = Vec::new();
        // Each half minute allows one more.
        for (seconds, author) in [
            (0, 1),
            (0, 1),
            (0, 1),
            (29, 1),
            (30, 1),
            (30, 1),
            (30, 2),
            (500, 1),
            (500, 1),
            (500, 1),
        ] {
            let refusal = ask(policy, &sign(author, NOW), NOW + seconds);
            assert!(
                refusal.is_empty() || refusal.starts_with("rate-limited: "),
                "{refusal}"
            );
            taken.push(refusal.is_empty());
        }
        let of_another = policy.stage() == Stage::AfterSignature;
        assert_eq!(
            taken,
            [
                true, true, false, false, true, false, of_another, true, true, false
            ]
        );
    }
}

#[test]
fn relay_26_the_rate_counts_ipv6_networks_and_says_when_to_retry() {
    let (rate, event) = (
        Rate::per_address(2),
        Keys::from_seed(1).sign(1, NOW, &[] as &[Vec<&str>], ""),
    );
    let ask = |address: &str| {
        let client = Arc::new(Client::new(address.parse().unwrap()));
        match rate.check(&offered(&client, &event, 0)) {
            Answer::Decided(Verdict::Refuse { message, .. }) => message.into_owned(),
            _ => String::new(),
        }
    };
    assert_eq!(
        ["2001:db8::1", "2001:db8::2", "2001:db8:0:1::1"].map(ask),
        ["", "", ""]
    );
    let refusal = ask("2001:db8::ffff:3");
    assert!(refusal.ends_with("; retry in 30000 ms"), "{refusal}");
}

#[cfg(unix)]
#[tokio::test(start_paused = true)]
async fn relay_23_only_a_changed_program_gets_a_new_timeout_for_the_waiting_events() {
    use std::{
        fs,
        process::Command,
        time::{Duration, SystemTime},
    };

    use super::plugin::{EventSource, Plugin};

    let event = Keys::from_seed(1).sign(1, NOW, &[] as &[Vec<&str>], "");
    for (is_changed, seconds_until_refusal) in [(false, 10), (true, 19)] {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("silent");
        // A child writes the file. Another test's fork could inherit this process's descriptor, and block the start.
        let create = r#"printf '#!/bin/sh\nwhile read -r _; do :; done\n' >"$0" && chmod +x "$0""#;
        let created = Command::new("sh").args(["-c", create]).arg(&path).status();
        assert!(created.unwrap().success());
        let plugin = Plugin::start(path.to_str().unwrap(), Duration::from_secs(10));

        // The clock is paused, so these times are exact.
        let began = tokio::time::Instant::now();
        let first = plugin.ask(&event, &EventSource::Stored);
        tokio::time::sleep(Duration::from_secs(9)).await;
        if is_changed {
            fs::File::open(&path)
                .unwrap()
                .set_modified(SystemTime::UNIX_EPOCH)
                .unwrap();
        }
        let _second = plugin.ask(&event, &EventSource::Stored);

        assert!(!matches!(first.await, Verdict::Accept));
        assert_eq!(began.elapsed().as_secs(), seconds_until_refusal);
    }
}

#[cfg(unix)]
#[tokio::test]
async fn relay_23_a_reply_may_have_a_null_msg_and_a_fractional_ttl() {
    use esker_nostr::EventFields as _;

    use super::plugin::{EventSource, Plugin};

    let event = Keys::from_seed(1).sign(1, NOW, &[] as &[Vec<&str>], "");
    for fields in [r#""msg":null"#, r#""ttl":60.0"#] {
        let reply = format!(r#"{{"id":"{}","action":"accept",{fields}}}"#, event.id());
        let command = format!("read -r _; echo '{reply}'");
        let plugin = Plugin::start(&command, esker_testing::polling::MAX_WAIT);

        let verdict = plugin.ask(&event, &EventSource::Stored).await;
        assert!(matches!(verdict, Verdict::Accept), "{fields}");
    }
}
