//! Generated histories of clients and operators on two nodes, compared with a model of the settings (RELAY-45).
//!
//! `ESKER_MODEL_SEEDS=10000` runs more of them.

mod cluster;
mod expected;
mod history;
mod reading;
mod run;

use esker_testing::{
    histories::{compare, seeds},
    postgres::Database,
    thorough::sample,
};

use self::cluster::Engine;

const STEPS: usize = 30;

#[tokio::test]
async fn relay_45_histories_agree_with_the_model_in_memory() {
    compare(seeds(sample(0..60)), STEPS, |history| {
        run::run(Engine::Memory, history)
    })
    .await
    .unwrap();
}

#[tokio::test]
#[ignore = "needs PostgreSQL; slow"]
async fn relay_45_histories_agree_with_the_model_on_sqlite() {
    let database = Database::new();
    compare(seeds(sample(100..120)), STEPS, |history| {
        run::run(Engine::Sqlite(&database), history)
    })
    .await
    .unwrap();
}

#[tokio::test]
#[ignore = "needs PostgreSQL; slow"]
async fn relay_45_histories_agree_with_the_model_on_postgres() {
    let database = Database::new();
    compare(seeds(sample(200..210)), STEPS, |history| {
        run::run(Engine::Postgres(&database), history)
    })
    .await
    .unwrap();
}
