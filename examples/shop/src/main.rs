//! The shop's program: it opens the database, serves the pages, and does the work in the background.

mod background;
mod fulfilment;
mod live;
mod shop;

use std::{env, error::Error, fmt::Display};

use axum::{
    Json, Router,
    extract::{Path, State},
    http::StatusCode,
    routing::{get, post},
};
use esker_coord::CancellationToken;
use esker_dashboard::{SignIn, pages};
use shop::{Mail, NewOrder, Order, Placed, Shop};
use sqlx::AnyPool;
use tokio::net::TcpListener;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let url = env::var("DATABASE_URL").unwrap_or("sqlite:shop.db?mode=rwc".into());
    sqlx::any::install_default_drivers();
    let database = AnyPool::connect(&url).await?;
    let migrations = if url.starts_with("postgres") {
        sqlx::migrate!("migrations/postgres")
    } else {
        sqlx::migrate!("migrations/sqlite")
    };
    migrations.run(&database).await?;

    let listener = TcpListener::bind(env::var("LISTEN").unwrap_or("127.0.0.1:3000".into())).await?;
    let address = format!("http://{}", listener.local_addr()?);
    let stop = CancellationToken::new();
    let shop = Shop {
        database,
        store: esker_coord::adopt(&url).await?,
        warehouse: env::var("WAREHOUSE").unwrap_or(format!("{address}/warehouse")),
        stop: stop.clone(),
    };
    // The live page follows the journal, which has the mails that are ordered from now on.
    shop.store.tasks::<Mail>()?.queue().keep_journal(true).await?;
    let sign_in = SignIn::new()?;
    let routes = Router::new()
        .route("/", get(live::page))
        .route("/mails", get(live::changes))
        .route("/orders", post(order))
        .route("/warehouse", post(receive))
        .route("/delivered/{fulfilment}", post(delivered))
        .nest("/jobs", sign_in.guard(pages(shop.store.clone())))
        .with_state(shop.clone());
    println!("the shop is open at {address}");
    println!("its jobs are at {address}/jobs{}", sign_in.query());

    let serving = axum::serve(listener, routes).with_graceful_shutdown(stop.clone().cancelled_owned());
    let working = background::work(&shop);
    let stopping = async {
        tokio::signal::ctrl_c().await?;
        stop.cancel();
        Ok(())
    };
    tokio::try_join!(serving, async { working.await.map_err(std::io::Error::other) }, stopping)?;
    shop.store.close().await;
    Ok(())
}

async fn order(
    State(shop): State<Shop>,
    Json(new): Json<NewOrder>,
) -> Result<Json<Placed>, (StatusCode, String)> {
    shop.order(new).await.map(Json).map_err(failure)
}

/// The carrier says where it has left a parcel.
async fn delivered(
    State(shop): State<Shop>,
    Path(job): Path<i64>,
    place: String,
) -> Result<StatusCode, (StatusCode, String)> {
    let orders = shop.store.tasks::<Order>().map_err(failure)?;
    // If the order is dead at the moment, it gets the signal after its redrive.
    let is_kept = orders.queue().send(job, "delivered", &place).await.map_err(failure)?;
    Ok(if is_kept { StatusCode::NO_CONTENT } else { StatusCode::CONFLICT })
}

fn failure(error: impl Display) -> (StatusCode, String) {
    (StatusCode::INTERNAL_SERVER_ERROR, error.to_string())
}

/// Stands for the warehouse, which is another company's server.
async fn receive(order: String) {
    println!("the warehouse packs {order}");
}
