//! A relay with rules, a service and a route of its own: `cargo run -p esker-relay --example custom_relay`.

use std::{sync::Arc, time::Duration};

use esker_events_api::Options;
use esker_events_memory::MemoryStore;
use esker_relay::{
    Node, Refusal, Server, Service,
    axum::{Router, extract::State, routing::get},
    policy::{self, Answer, ReadRequest, ReadVerdict, Stage},
};

#[tokio::main]
async fn main() -> Result<(), esker_relay::Error> {
    let short_notes = policy::from_fn(Stage::BeforeSignature, |offered| {
        if offered.event.content().chars().count() > 140 {
            return Answer::refuse(Refusal::Policy, "blocked: at most 140 characters, please");
        }
        Answer::ACCEPT
    });

    let no_searches = |request: ReadRequest<'_>| {
        if request.keys.is_empty() && request.filters.iter().any(|filter| filter.search.is_some()) {
            return ReadVerdict::Refuse("auth-required: sign in to search".into());
        }
        ReadVerdict::Accept
    };

    let chime = Service::on_leader("chime", async |node| {
        loop {
            let note = node.signer().await?.sign(1, &[vec!["t", "chime"]], "Bong.");
            node.store().insert(Arc::new(note)).await;
            tokio::time::sleep(Duration::from_hours(1)).await;
        }
    });

    let size = async |State(node): State<Arc<Node>>| match node.store().stats().await {
        Ok(stats) => format!("{} events\n", stats.events),
        Err(error) => format!("{error}\n"),
    };

    let server = Server::builder()
        .rules(|rules| rules.info.name = "Short notes".into())
        .write_policy(short_notes)
        .read_policy(no_searches)
        .service(chime)
        .routes(Router::new().route("/size", get(size)))
        .build(Arc::new(MemoryStore::open(Options::default())))?;
    println!("listening on {}", server.local_url());
    server.run(std::future::pending()).await;
    Ok(())
}
