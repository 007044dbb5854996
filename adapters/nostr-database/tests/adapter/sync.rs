//! The SDK's client with Esker's database, against a relay of Esker.

use std::future;

use esker_nostr_database::EskerDatabase;
use esker_relay::{Config, Server};
use nostr_sdk::prelude::*;

use crate::{
    comparison::Answer,
    databases::{Databases, event},
};

pub(crate) async fn a_client_and_a_relay_synchronise_in_both_directions(databases: &Databases) {
    let events = esker_events::open("memory:").await.unwrap();
    let config = Config {
        listen: ([127, 0, 0, 1], 0).into(),
        ..Config::default()
    };
    let server = Server::builder()
        .config(config)
        .build(events.store().clone())
        .unwrap();
    let url = format!("ws://{}", server.local_addr());
    let relay = EskerDatabase::from(&events);
    let serving = tokio::spawn(server.run(future::pending()));

    // Each side has notes of its own and an old version of a list, and the client has deleted a note that the relay has.
    for n in 0..300 {
        let note = event(1, 1, 1000 + n, &[], "");
        if n < 200 {
            relay.save_event(&note).await.unwrap();
        }
        if n >= 100 {
            databases.esker.save_event(&note).await.unwrap();
        }
    }
    let deleted = event(1, 1, 1000, &[], "").id;
    for (database, event) in [
        (&relay, event(1, 3, 1001, &[], "")),
        (&databases.esker, event(1, 3, 1000, &[], "")),
        (&relay, event(1, 10_002, 1000, &[], "")),
        (&databases.esker, event(1, 10_002, 1001, &[], "")),
        (
            &databases.esker,
            event(1, 5, 1001, &[&["e", &deleted.to_hex()]], ""),
        ),
    ] {
        database.save_event(&event).await.unwrap();
    }

    let client = Client::builder().database(databases.esker.clone()).build();
    client.add_relay(&url).await.unwrap();
    client.connect().await;
    let options = SyncOptions::default().direction(SyncDirection::Both);
    let output = client.sync(Filter::new(), &options).await.unwrap();
    assert!(output.failed.is_empty(), "{output:?}");

    let answer = Answer::of(&databases.esker, &Filter::new()).await;
    assert_eq!(answer, Answer::of(&relay, &Filter::new()).await);
    assert_eq!(answer.events.len(), 299 + 3);
    client.shutdown().await;
    serving.abort();
}
