//! The statements of `docs/reference/sql.md`, so that engines' tests run them as a reader would (CJ-04).

use esker_coord_runtime::{Attempt, NewJob, QueueOptions, Store};

const PAGE: &str = include_str!("../../../../docs/reference/sql.md");

/// A statement, and the first value of its answer if the page shows one.
#[derive(Debug)]
pub struct Statement {
    pub sql: String,
    pub answer: Option<&'static str>,
}

/// The page's statements for a database, in order. Their blocks begin with a comment that names it.
pub fn statements(database: &str) -> Vec<Statement> {
    statements_of(PAGE, database)
}

/// Like [`statements`], for another version of the page.
pub fn statements_of(page: &'static str, database: &str) -> Vec<Statement> {
    let blocks = page.split("```sql\n").skip(1);
    let blocks = blocks.filter_map(|block| block.split("```").next()?.strip_prefix("-- ")?.split_once('\n'));
    blocks
        .filter(|(name, _)| *name == database)
        .flat_map(|(_, block)| split(block))
        .collect()
}

/// Checks the page's statement that acknowledges a job, which begins with `start`. `run` runs SQL on a connection of its own.
pub async fn check_ack(store: &Store, start: &str, run: impl AsyncFn(&str) -> Result<(), String>) {
    let documented = PAGE.split('`').find(|code| code.starts_with(start)).unwrap();
    let documented = documented.replace("?, ?", "$1, $2");
    let ack = async |id: i64, token: i64| {
        run(&documented
            .replace("$1", &id.to_string())
            .replace("$2", &token.to_string()))
        .await
    };
    let is_refused = async |id, token| ack(id, token).await.unwrap_err().contains("no valid claim");
    let queue = store.queue("q", QueueOptions::default()).unwrap();
    let jobs = ["COMMIT", "ROLLBACK"].map(|end| NewJob::new(end).serial("key", 1));
    let ids = queue.enqueue_batch(jobs).await.unwrap();
    let handler = async |job: &Attempt| {
        let token = job.leave_ack_to_sql();
        assert!(is_refused(job.id, token ^ 1).await && is_refused(job.id + 1, token).await);
        run("BEGIN").await.unwrap();
        ack(job.id, token).await.unwrap();
        run(str::from_utf8(job.payload.as_bytes())?).await.unwrap();
        Ok(())
    };
    let report = queue.work_ready(handler).await.unwrap();
    assert_eq!((report.acked, report.retried, report.lost), (1, 1, 0));
    assert_eq!(queue.get_job(ids[0]).await.unwrap(), None);
    let undone = queue.get_job(ids[1]).await.unwrap().unwrap();
    assert_eq!(
        undone.last_error.unwrap(),
        "the handler's transaction was not committed"
    );

    let late = store.queue("late", QueueOptions::default()).unwrap();
    let id = late.enqueue("x").await.unwrap();
    let token = late.claim_one("w").await.unwrap().unwrap().token();
    let table = if store.kind() == "sqlite" {
        "esker_jobs"
    } else {
        "esker.jobs"
    };
    run(&format!(
        "UPDATE {table} SET claim_expires_at = 1 WHERE id = {id}"
    ))
    .await
    .unwrap();
    assert!(is_refused(id, token).await);
}

/// A statement ends with a line that ends with a semicolon. Within the body of a function or a trigger, that is its `END`.
fn split(block: &'static str) -> Vec<Statement> {
    let mut statements = Vec::new();
    let mut sql = String::new();
    for line in block.lines() {
        let (code, answer) = line
            .split_once(" -- ")
            .map_or((line, None), |(code, answer)| (code, Some(answer)));
        sql.push_str(code);
        sql.push('\n');
        let in_body =
            sql.lines().any(|line| line == "BEGIN" || line.ends_with("$$")) && !code.starts_with("END");
        if code.ends_with(';') && !in_body {
            statements.push(Statement {
                sql: std::mem::take(&mut sql),
                answer,
            });
        }
    }
    assert_eq!(sql, "", "the last statement of a block does not end");
    statements
}
