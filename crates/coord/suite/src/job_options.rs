//! One table of valid and invalid options of a job, for every interface that takes them by name (CJ-62), and one of
//! the options that a job takes from its task's declaration (CQ-27).

use esker_coord_runtime::{AppCode, Declarations, QueueOptions, SettingsChange, Store, engine_of};
use serde_json::{Map, Value, json};

/// The time of the store's clock, and of each enqueue.
pub const NOW: i64 = 1000;

/// How an interface takes the options.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Form {
    /// As a JSON object.
    Json,
    /// As the arguments or columns of a statement, whose names and types the database checks in its own way.
    Sql,
}

fn job_without_options() -> Value {
    json!({
        "priority": 0, "run_at": NOW, "expires_at": null, "max_attempts": 3, "visibility_timeout_s": 300,
        "backoff_base_s": 5, "dead_letter_retention_s": null, "unique_key": null, "serial": null, "tenant": null,
        "tenant_limit": null, "attempts_per_step": false, "idempotency": null, "trace_context": null,
    })
}

/// Options, and how their job differs from one without options.
fn valid() -> Vec<(Value, Value)> {
    let same = |options: Value| (options.clone(), options);
    let (longest_key, odd_key) = ("é".repeat(1024), r#"a "b" \ 'c' }"#);
    vec![
        same(json!({})),
        same(json!({ "priority": i64::MIN, "max_attempts": i64::MAX })),
        same(json!({ "visibility_timeout_s": 1, "backoff_base_s": 2, "dead_letter_retention_s": 3 })),
        same(json!({ "run_at": -5 })),
        same(json!({ "run_at": i64::MAX - 1 })),
        same(json!({ "unique_key": longest_key })),
        same(json!({ "tenant": odd_key, "tenant_limit": 2, "attempts_per_step": true })),
        same(json!({ "attempts_per_step": false, "trace_context": "00-ab-cd-01" })),
        (
            json!({ "delay": 60, "expires_after": 5 }),
            json!({ "run_at": 1060, "expires_at": 1065 }),
        ),
        (
            json!({ "delay": -60, "expires_after": 0 }),
            json!({ "run_at": 940, "expires_at": 940 }),
        ),
        (
            json!({ "unique_key": "u", "on_repeat": "postpone" }),
            json!({ "unique_key": "u" }),
        ),
        (json!({ "serial_key": "s" }), json!({ "serial": ["s", 1] })),
        (
            json!({ "serial_key": "s", "serial_limit": 4 }),
            json!({ "serial": ["s", 4] }),
        ),
        (
            json!({ "idempotency_key": odd_key }),
            json!({ "idempotency": [odd_key, 86_400] }),
        ),
        (
            json!({ "idempotency_key": "i", "idempotency_ttl_s": 0.5, "tenant": "t", "tenant_limit": 1 }),
            json!({ "idempotency": ["i", 1], "tenant": "t", "tenant_limit": 1 }),
        ),
        // The option of a key has no effect without the key.
        (json!({ "on_repeat": "replace", "serial_limit": 2 }), json!({})),
        (json!({ "idempotency_ttl_s": 9 }), json!({})),
        // Null selects the default.
        (
            json!({
                "priority": null, "delay": null, "run_at": null, "expires_after": null, "max_attempts": null,
                "visibility_timeout_s": null, "backoff_base_s": null, "dead_letter_retention_s": null,
                "unique_key": null, "on_repeat": null, "serial_key": "s", "serial_limit": null,
            }),
            json!({ "serial": ["s", 1] }),
        ),
        (
            json!({
                "tenant": null, "tenant_limit": null, "attempts_per_step": null, "idempotency_key": null,
                "idempotency_ttl_s": null, "trace_context": null,
            }),
            json!({}),
        ),
        // Seconds are rounded up, and saturate (CX-05).
        (
            json!({ "delay": 0.001, "expires_after": 1.5 }),
            json!({ "run_at": 1001, "expires_at": 1003 }),
        ),
        (json!({ "delay": -1.5 }), json!({ "run_at": 999 })),
        (
            json!({ "visibility_timeout_s": 0.1, "backoff_base_s": 1.1, "dead_letter_retention_s": 2.1 }),
            json!({ "visibility_timeout_s": 1, "backoff_base_s": 2, "dead_letter_retention_s": 3 }),
        ),
        (
            json!({ "delay": i64::MAX, "expires_after": 1 }),
            json!({ "run_at": i64::MAX, "expires_at": i64::MAX }),
        ),
        (json!({ "run_at": 1e30 }), json!({ "run_at": i64::MAX })),
        (json!({ "run_at": -1e30 }), json!({ "run_at": i64::MIN })),
        // Some drivers write every number as a real.
        (
            json!({ "priority": 5.0, "max_attempts": 2.0, "serial_key": "s", "serial_limit": 3.0 }),
            json!({ "priority": 5, "max_attempts": 2, "serial": ["s", 3] }),
        ),
        (
            json!({ "tenant": "t", "tenant_limit": 4.0 }),
            json!({ "tenant": "t", "tenant_limit": 4 }),
        ),
    ]
}

fn invalid() -> Vec<Value> {
    let mut all = vec![
        json!({ "delay": 1, "run_at": 2 }),
        json!({ "priority": 0.5 }),
        json!({ "priority": 1e30 }),
        json!({ "max_attempts": 1.5 }),
        json!({ "serial_key": "s", "serial_limit": 1.5 }),
        json!({ "tenant": "t" }),
        json!({ "tenant_limit": 1 }),
        json!({ "tenant": "t", "tenant_limit": 0 }),
        json!({ "tenant": "t", "tenant_limit": 1.5 }),
        json!({ "unique_key": "u", "on_repeat": "never" }),
        json!({ "on_repeat": "" }),
        json!({ "unique_key": "u", "idempotency_key": "i" }),
        json!({ "trace_context": "x".repeat(201) }),
    ];
    for number in [json!(0), json!(-1), json!(-0.5)] {
        let positive = "max_attempts visibility_timeout_s backoff_base_s dead_letter_retention_s serial_limit \
            idempotency_ttl_s";
        all.extend(positive.split(' ').map(|option| json!({ option: number })));
    }
    for text in ["", " \u{2003}", "a\nb", "__alkstore_a", &"x".repeat(2049)] {
        let texts = ["unique_key", "serial_key", "idempotency_key", "trace_context"];
        all.extend(texts.map(|option| json!({ option: text })));
        all.push(json!({ "tenant": text, "tenant_limit": 1 }));
    }
    all
}

/// Unknown names and wrong types.
fn invalid_in_json() -> Vec<Value> {
    vec![
        json!({ "dealy": 1 }),
        json!({ "priority": "5" }),
        json!({ "priority": true }),
        json!({ "delay": "soon" }),
        json!({ "delay": "60" }),
        json!({ "run_at": [1] }),
        json!({ "unique_key": 7 }),
        json!({ "serial_key": { "id": 7 } }),
        json!({ "tenant": true, "tenant_limit": 1 }),
        json!({ "trace_context": 7 }),
        json!({ "attempts_per_step": 1 }),
        json!({ "attempts_per_step": "true" }),
    ]
}

/// Checks an interface against both tables, in a store whose clock stands at [`NOW`].
///
/// `enqueue` gets a queue's name and options, and returns the job's id or the reason for its refusal. It returns `None`
/// if the interface lacks one of the options.
pub async fn check(
    store: &Store,
    interface: &str,
    form: Form,
    enqueue: impl AsyncFn(&str, &Map<String, Value>) -> Option<Result<i64, String>>,
) {
    let mut differences = Vec::new();
    for (number, (options, changes)) in valid().into_iter().enumerate() {
        let expected = overlay(job_without_options(), &changes);
        let queue = format!("{interface} {number}");
        let found = match enqueue(&queue, options.as_object().unwrap()).await {
            Some(Ok(id)) => stored_job(store, &queue, id).await,
            Some(Err(refusal)) => json!(refusal),
            None => continue,
        };
        if found != expected {
            differences.push(format!("{options} gives {found}"));
        }
    }

    let only_json = invalid_in_json().into_iter().filter(|_| form == Form::Json);
    for options in invalid().into_iter().chain(only_json) {
        if let Some(Ok(_)) = enqueue("refused", options.as_object().unwrap()).await {
            differences.push(format!("{options} is accepted"));
        }
    }
    assert!(differences.is_empty(), "{interface}:\n{}", differences.join("\n"));

    let queues = store.inspect().await.unwrap().queues;
    assert!(queues.iter().all(|queue| queue.name != "refused"), "{interface}");

    Box::pin(check_declared(store, interface, enqueue)).await;
}

/// A task's declaration, the options of an enqueue, and how the job differs from one without options.
struct DeclaredCase {
    declared: Value,
    given: Value,
    changes: Value,
}

fn overlay(mut object: Value, changes: &Value) -> Value {
    for (name, value) in changes.as_object().unwrap() {
        object[name] = value.clone();
    }
    object
}

fn declared_cases() -> Vec<DeclaredCase> {
    let every_option = json!({
        "priority": 7, "delay": 10, "expires_after": 20, "max_attempts": 6, "visibility_timeout_s": 9,
        "backoff_base_s": 2, "dead_letter_retention_s": 4, "unique_key": "u", "serial_key": "s", "serial_limit": 2,
        "tenant": "t", "tenant_limit": 3, "attempts_per_step": true, "idempotency_ttl_s": 8,
    });
    let declared_job = json!({
        "priority": 7, "run_at": 1010, "expires_at": 1030, "max_attempts": 6, "visibility_timeout_s": 9,
        "backoff_base_s": 2, "dead_letter_retention_s": 4, "unique_key": "u", "serial": ["s", 2],
        "tenant": "t", "tenant_limit": 3, "attempts_per_step": true,
    });
    let same = |options: Value| (options.clone(), options);
    let overrides = [
        same(json!({})),
        // A given option wins even if it equals the default.
        same(json!({ "priority": 0, "max_attempts": 3, "visibility_timeout_s": 300, "backoff_base_s": 5 })),
        same(json!({ "dead_letter_retention_s": 5, "unique_key": "own" })),
        same(json!({ "tenant": "own", "tenant_limit": 1 })),
        // False counts as omitted.
        (json!({ "attempts_per_step": false }), json!({})),
        (
            json!({ "delay": 0 }),
            json!({ "run_at": 1000, "expires_at": 1020 }),
        ),
        (
            json!({ "run_at": 2000, "expires_after": 5 }),
            json!({ "run_at": 2000, "expires_at": 2005 }),
        ),
        (json!({ "serial_key": "own" }), json!({ "serial": ["own", 2] })),
        (json!({ "serial_limit": 1 }), json!({ "serial": ["s", 1] })),
        (json!({ "serial_limit": 5 }), json!({ "serial": ["s", 5] })),
        (
            json!({ "serial_key": "own", "serial_limit": 1 }),
            json!({ "serial": ["own", 1] }),
        ),
        (
            json!({ "idempotency_key": "i" }),
            json!({ "unique_key": null, "idempotency": ["i", 8] }),
        ),
        (
            json!({ "idempotency_key": "i", "idempotency_ttl_s": 86_400 }),
            json!({ "unique_key": null, "idempotency": ["i", 86_400] }),
        ),
    ];
    let mut cases = Vec::from(overrides.map(|(given, changes)| DeclaredCase {
        declared: every_option.clone(),
        given,
        changes: overlay(declared_job.clone(), &changes),
    }));

    let others = [
        (json!({ "run_at": 1500 }), json!({}), json!({ "run_at": 1500 })),
        (
            json!({ "run_at": 1500 }),
            json!({ "delay": 5 }),
            json!({ "run_at": 1005 }),
        ),
        (
            json!({ "attempts_per_step": true }),
            json!({}),
            json!({ "attempts_per_step": true }),
        ),
        (
            json!({ "tenant_limit": 3, "serial_limit": 2, "idempotency_key": "i" }),
            json!({}),
            json!({}),
        ),
    ];
    cases.extend(others.map(|(declared, given, changes)| DeclaredCase {
        declared,
        given,
        changes,
    }));
    cases
}

/// Checks how an interface completes a job from its task's declaration. The arguments are those of [`check`].
pub(crate) async fn check_declared(
    store: &Store,
    interface: &str,
    enqueue: impl AsyncFn(&str, &Map<String, Value>) -> Option<Result<i64, String>>,
) {
    let cases = declared_cases();
    let queue_of = |number: usize| format!("{interface} declared {number}");
    let replacing = format!("{interface} replacing");

    let mut code = AppCode::default();
    let mut declare = |name: &str, options: Value| {
        let queue = store.queue(name, QueueOptions::default()).unwrap();
        let options = serde_json::from_value(options).unwrap();
        code.add_queue(queue, SettingsChange::new(), options).unwrap();
    };
    for (number, case) in cases.iter().enumerate() {
        declare(&queue_of(number), case.declared.clone());
    }
    declare(&replacing, json!({ "unique_key": "u", "on_repeat": "replace" }));
    Declarations::store(store, None, code).await.unwrap();

    for (number, case) in cases.iter().enumerate() {
        let queue = queue_of(number);
        let Some(id) = enqueue(&queue, case.given.as_object().unwrap()).await else {
            continue;
        };
        assert_eq!(
            stored_job(store, &queue, id.unwrap()).await,
            overlay(job_without_options(), &case.changes),
            "{interface}: {} over {}",
            case.given,
            case.declared
        );
    }

    let mut ids = Vec::new();
    for given in [
        json!({}),
        json!({}),
        json!({ "unique_key": "u", "on_repeat": "skip" }),
        json!({ "on_repeat": "replace" }),
    ] {
        ids.push(
            enqueue(&replacing, given.as_object().unwrap())
                .await
                .unwrap()
                .unwrap(),
        );
    }
    assert!(ids[0] < ids[1] && ids[1] == ids[2], "{interface}: {ids:?}");
    assert!(ids[2] < ids[3], "{interface}: {ids:?}");
    let stored = store.queue(&replacing, QueueOptions::default()).unwrap();
    assert_eq!(stored.get_job(ids[0]).await.unwrap(), None, "{interface}");
}

async fn stored_job(store: &Store, queue: &str, id: i64) -> Value {
    let queue = store.queue(queue, QueueOptions::default()).unwrap();
    let (engine, name) = engine_of(&queue);
    let details = engine.job_details(name, id).await.unwrap().unwrap();
    let (job, facts) = (details.job, details.facts);
    let extras = facts.options.unwrap_or_default();
    json!({
        "priority": job.priority,
        "run_at": job.run_at,
        "expires_at": job.expires_at,
        "max_attempts": job.options.max_attempts,
        "visibility_timeout_s": job.options.visibility_timeout_s,
        "backoff_base_s": job.options.backoff_base_s,
        "dead_letter_retention_s": job.options.dead_letter_retention_s,
        "unique_key": job.unique_key,
        "serial": job.serial_key.zip(facts.serial_limit),
        "tenant": extras.tenant,
        "tenant_limit": extras.tenant_limit,
        "attempts_per_step": extras.attempts_per_step,
        "idempotency": extras.idempotency_key.zip(extras.idempotency_ttl_s),
        "trace_context": job.trace_context,
    })
}
