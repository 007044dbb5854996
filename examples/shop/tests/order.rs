//! The program as its user starts it, and a script that places an order in its database.

use std::{error::Error, process::Stdio};

use esker_testing::postgres::Database;
use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    process::Command,
};

#[tokio::test]
async fn orders_on_sqlite_get_their_mails_and_reach_the_warehouse() -> Result<(), Box<dyn Error>> {
    let folder = tempfile::tempdir()?;
    let path = folder.path().join("shop.db").display().to_string();
    order(&format!("sqlite:{path}?mode=rwc"), &path).await
}

#[tokio::test]
async fn orders_on_postgres_get_their_mails_and_reach_the_warehouse() -> Result<(), Box<dyn Error>> {
    let database = Database::new();
    order(&database.url(), &database.url()).await
}

async fn order(url: &str, database: &str) -> Result<(), Box<dyn Error>> {
    let mut shop = Command::new(env!("CARGO_BIN_EXE_shop"))
        .env("LISTEN", "127.0.0.1:0")
        .env("DATABASE_URL", url)
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    let mut printed = BufReader::new(shop.stdout.take().ok_or("no output")?).lines();
    let opened = printed.next_line().await?.ok_or("the shop did not open")?;
    let address = opened.rsplit(' ').next().ok_or("no address")?;
    printed.next_line().await?;

    let order = r#"{"item":"tea","email":"ada@example.com"}"#;
    let request = reqwest::Client::new().post(format!("{address}/orders"));
    let answer = request.header("content-type", "application/json").body(order).send().await?;
    let placed = answer.error_for_status()?.text().await?;
    let fulfilment = placed.trim_end_matches('}').rsplit(':').next().ok_or("no job")?;
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../python/order.py");
    let ordered =
        Command::new("python3").args([script, database, "cake", "bob@example.com"]).status().await?;
    assert!(ordered.success());

    let mut lines = Vec::new();
    while lines.len() < 4 {
        lines.push(printed.next_line().await?.ok_or("the shop has ended")?.replace(' ', ""));
    }
    lines.sort();
    assert_eq!(
        lines,
        [
            "mailtoada@example.com:yourteaisonitsway",
            "mailtobob@example.com:yourcakeisonitsway",
            r#"thewarehousepacks{"id":1,"item":"tea","email":"ada@example.com"}"#,
            r#"thewarehousepacks{"id":2,"item":"cake","email":"bob@example.com"}"#,
        ]
    );

    // The live page receives each change of the jobs.
    let mut changes = reqwest::get(format!("{address}/mails")).await?;
    let mut received = String::new();
    while received.matches(r#""state":"done""#).count() < 2 {
        received += str::from_utf8(&changes.chunk().await?.ok_or("the changes have ended")?)?;
    }

    for (job, status) in [(fulfilment, 204), ("999", 409)] {
        let request = reqwest::Client::new().post(format!("{address}/delivered/{job}"));
        assert_eq!(request.body("at the door").send().await?.status(), status);
    }
    for line in ["mail to ada@example.com: your tea is at the door", "order 1 is complete, with 1 more mail"]
    {
        assert_eq!(printed.next_line().await?.as_deref(), Some(line));
    }
    sqlx::any::install_default_drivers();
    let payments = sqlx::query_scalar::<_, i64>("SELECT count(*) FROM payments");
    assert_eq!(payments.fetch_one(&sqlx::AnyPool::connect(url).await?).await?, 1);
    Ok(())
}
