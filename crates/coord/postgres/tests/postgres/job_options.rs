//! The functions against the suite's table of a job's options.

use esker_coord_postgres::Options;
use esker_coord_runtime::Clock;
use esker_coord_suite::job_options::{Form, NOW, check};
use serde_json::{Value, json};
use tokio_postgres::error::SqlState;

use crate::support::Database;

/// The options that `enqueue_job` has no argument for.
const ONLY_IN_JSON: [&str; 6] = [
    "tenant",
    "tenant_limit",
    "attempts_per_step",
    "idempotency_key",
    "idempotency_ttl_s",
    "trace_context",
];

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn cj_62_the_functions_take_the_options_of_the_table() {
    let database = Database::with_tables();
    let options = Options {
        clock: Some(Clock::manual(NOW)),
        ..Options::default()
    };
    let (store, client) = (database.open_with(options).await, database.client().await);
    let select = async |call: String| {
        Some(match client.query_one(&format!("SELECT {call}"), &[]).await {
            Ok(row) => Ok(row.get(0)),
            Err(error) => {
                assert_eq!(
                    error.code(),
                    Some(&SqlState::INVALID_PARAMETER_VALUE),
                    "{call}: {error:?}"
                );
                Err(format!("{error:?}"))
            }
        })
    };

    check(&store, "arguments", Form::Sql, async |queue, options| {
        if ONLY_IN_JSON.iter().any(|name| options.contains_key(*name)) {
            return None;
        }
        let mut arguments = vec![format!("given_now => {NOW}")];
        arguments.extend(options.iter().map(|(name, value)| match value {
            Value::String(text) => format!("{name} => $${text}$$"),
            other => format!("{name} => {other}"),
        }));
        select(format!(
            "esker.enqueue_job('{queue}', 'x', {})",
            arguments.join(", ")
        ))
        .await
    })
    .await;

    for (interface, call) in [
        ("single", "esker.enqueue_job_with('QUEUE', 'x', $$OPTIONS$$, NOW)"),
        (
            "found",
            "id FROM esker.enqueue_or_find_job('QUEUE', 'x', $$OPTIONS$$, NOW)",
        ),
        (
            "object",
            "(esker.enqueue_jobs('QUEUE', ARRAY['x'], $$OPTIONS$$, NOW))[1]",
        ),
        (
            "array",
            "(esker.enqueue_jobs('QUEUE', ARRAY['x'], $$[OPTIONS]$$, NOW))[1]",
        ),
    ] {
        let call = call.replace("NOW", &NOW.to_string());
        check(&store, interface, Form::Json, async |queue, options| {
            select(
                call.replace("QUEUE", queue)
                    .replace("OPTIONS", &json!(options).to_string()),
            )
            .await
        })
        .await;
    }
}
