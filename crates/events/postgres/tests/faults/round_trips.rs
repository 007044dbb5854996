//! The round trips of a write.

use std::{
    io,
    sync::{Arc, Mutex},
};

use esker_events_api::{EventStore, Outcome};
use esker_nostr::{EventFields, Keys};
use esker_testing::postgres::Database;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};

use crate::open_behind;

type RoundTrips = Arc<Mutex<Vec<Vec<u8>>>>;

/// Records what clients send.
///
/// It shares the driver's thread, so it forwards nothing until the driver has sent all that it can. On another thread,
/// an early answer would split a round trip that the driver writes in several pieces.
struct RecordingProxy {
    url: String,
    round_trips: RoundTrips,
}

impl RecordingProxy {
    async fn to(url: &str) -> Self {
        let (user, rest) = url.rsplit_once('@').unwrap();
        let (server, database) = rest.split_once('/').unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("{user}@{}/{database}", listener.local_addr().unwrap());

        let round_trips = RoundTrips::default();
        let server = server.to_owned();
        let recorded = round_trips.clone();
        tokio::spawn(async move {
            loop {
                let (client, _) = listener.accept().await.unwrap();
                let server = TcpStream::connect(&server).await.unwrap();
                tokio::spawn(forward(client, server, recorded.clone()));
            }
        });
        Self { url, round_trips }
    }

    fn take_round_trips(&self) -> Vec<String> {
        let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
        self.round_trips.lock().unwrap().drain(..).map(text).collect()
    }
}

async fn forward(mut client: TcpStream, mut server: TcpStream, round_trips: RoundTrips) -> io::Result<()> {
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let mut request = vec![0; 1 << 20];
    let mut answer = vec![0; 1 << 20];
    let mut is_answered = true;
    loop {
        tokio::select! {
            biased;
            read = client.read(&mut request) => {
                let sent @ [_, ..] = &request[..read?] else { return Ok(()) };
                match &mut *round_trips.lock().unwrap() {
                    trips if is_answered || trips.is_empty() => trips.push(sent.to_vec()),
                    trips => trips.last_mut().unwrap().extend(sent),
                }
                is_answered = false;
                server.write_all(sent).await?;
            }
            read = server.read(&mut answer) => {
                let received @ [_, ..] = &answer[..read?] else { return Ok(()) };
                is_answered = true;
                client.write_all(received).await?;
            }
        }
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn store_w16_a_new_event_takes_three_round_trips_and_holds_the_lock_over_one() {
    let database = Database::new();
    let proxy = RecordingProxy::to(&database.url()).await;
    let store = open_behind(&proxy.url, &database, "1h").await;
    let is_wake = |trip: &String| trip.contains("pg_notify") || trip.contains(store.database().origin());

    // The last two are just below the limits of 32 events and 64 KiB.
    for (kind, count, bytes) in [(1, 1, 0), (0, 1, 0), (7, 31, 0), (6, 1, 65_000)] {
        // The first events prepare the statements.
        let mut fewest: Option<Vec<String>> = None;
        for round in 1..=12_i64 {
            let sign =
                |at: i64| Keys::from_seed(1).sign::<&str>(kind, 100 * round + at, &[], &"x".repeat(bytes));
            let events: Vec<_> = (0..count).map(sign).map(Arc::new).collect();
            let ids = events.iter().map(|event| event.id()).collect();

            proxy.take_round_trips();
            assert!(!store.contains(ids).await.unwrap().contains(&true));
            let outcomes = store.insert_batch(events).await;
            assert!(outcomes.iter().all(|outcome| *outcome == Outcome::Stored));

            let mut trips = proxy.take_round_trips();
            trips.retain(|trip| !is_wake(trip));
            fewest = [fewest, Some(trips)].into_iter().flatten().min_by_key(Vec::len);
        }

        let fewest = fewest.unwrap();
        let marks: Vec<_> = fewest
            .iter()
            .map(|trip| (trip.contains("BEGIN"), trip.contains("COMMIT\0")))
            .collect();
        assert_eq!(
            marks,
            [(false, false), (true, false), (false, true)],
            "kind {kind}: {:?} bytes",
            fewest.iter().map(String::len).collect::<Vec<_>>()
        );
    }
}
