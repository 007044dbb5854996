//! Files in a bucket that fails (RELAY-186 to 188).

use std::{io::Read as _, thread, time::Duration};

use esker_db_sqlite::rusqlite::Connection;
use esker_testing::{
    fault_proxy::{Fault, FaultProxy},
    mock_bucket::MockBucket,
    poll_while,
};

use super::{
    ANN, PICTURE, ask, delete, get, hash, noise,
    seaweed::{Seaweed, bucket_config},
    serve, token, upload,
    uploads::{begin_chunked, end_chunks},
};
use crate::support::{Folder, Relay};

const HEALTHY: &str = "esker_health{check=\"files\"} 0";
const FAILING: &str = "esker_health{check=\"files\"} 2";

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Too large for the relay's cache, so each download reaches the bucket.
const FILE_SIZE: usize = 200_000;

/// Starts a relay, and waits until it has tested the bucket.
fn serve_through(proxy: &FaultProxy) -> (Folder, Relay) {
    let served = serve(&bucket_config(proxy.port()));
    poll_while!(
        !proxy
            .requests()
            .iter()
            .any(|request| request.starts_with("DELETE"))
    );
    served
}

fn health(relay: &Relay) -> String {
    relay.request("GET /admin/health HTTP/1.1", "")
}

/// Waits until no reservation, no leftover object and no alarm remains. Then checks the log for a panic.
fn assert_settles(folder: &Folder, mut relay: Relay) {
    let database = Connection::open(folder.path("esker.db")).unwrap();
    let sql = "SELECT count(*) FROM esker_event_reader_states WHERE name = 'media.loose' AND CAST(state AS TEXT) <> '{}'";
    poll_while!(database.query_row(sql, [], |row| row.get::<_, i64>(0)).unwrap() > 0);
    poll_while!(!relay.has_metric(HEALTHY), thread::sleep(POLL_INTERVAL));
    relay.kill();
    let mut log = String::new();
    relay.stderr.read_to_string(&mut log).unwrap();
    assert!(!log.contains("panicked"), "{log}");
}

/// Runs each operation that uses the bucket.
fn use_bucket(proxy: &FaultProxy) {
    let (folder, relay) = serve_through(proxy);
    let content = noise(FILE_SIZE);
    assert_eq!(upload(&relay, ANN, &content).status, 201);
    assert_eq!(upload(&relay, ANN, &content).status, 200);
    assert!(get(&relay, None, &content).body == content);
    assert!(folder.ok(&["check"]).starts_with("checked 1 uploaded file\n"));
    assert_eq!(delete(&relay, ANN, &content), 204);
    assert_settles(&folder, relay);
}

#[test]
fn relay_186_uploads_downloads_checks_and_deletions_survive_routine_errors() {
    let bucket = MockBucket::start();
    let faults = [Fault::Status(503), Fault::Status(520), Fault::ResetInBody];
    for nth in 1..10 {
        bucket.proxy.inject(2 * nth, faults[nth % 3]);
    }
    use_bucket(&bucket.proxy);
    assert!(bucket.proxy.injected() >= 6);
    assert!(bucket.state().objects.is_empty());
}

#[test]
#[ignore = "`.ci/full s3` installs seaweedfs"]
fn relay_186_files_in_a_bucket_survive_each_fault_at_each_request() {
    let seaweed = Seaweed::start();
    // The requests are counted on a mock, because a real server's own errors would add retries.
    let undisturbed = MockBucket::start();
    use_bucket(&undisturbed.proxy);
    // The leader sometimes repeats a deletion, so each counts once.
    let mut requests = undisturbed.proxy.requests();
    requests.sort_unstable();
    requests.dedup_by(|one, other| one == other && one.starts_with("DELETE"));
    for fault in Fault::ALL {
        // A stall takes 15 seconds, so the cases run side by side.
        thread::scope(|scope| {
            for nth in 0..requests.len() {
                let proxy = FaultProxy::start(seaweed.port);
                proxy.inject(nth, fault);
                let case = thread::Builder::new().name(format!("{fault:?} at request {nth}"));
                let run = move || {
                    use_bucket(&proxy);
                    assert_eq!(proxy.injected(), 1, "{:#?}", proxy.requests());
                };
                case.spawn_scoped(scope, run).unwrap();
            }
        });
    }
}

#[test]
#[ignore = "it waits for two stalls; `.ci/full s3` runs it"]
fn relay_187_files_in_a_bucket_that_never_answers_get_a_clear_error() {
    outlasts(Fault::Stall, "the server does not answer");
}

#[test]
fn relay_187_an_outage_gets_a_clear_error_and_shows_in_health_until_it_ends() {
    outlasts(Fault::Status(503), "the server answers 503");
}

fn outlasts(fault: Fault, cause: &str) {
    let bucket = MockBucket::start();
    let (folder, relay) = serve_through(&bucket.proxy);
    let content = noise(FILE_SIZE);
    assert_eq!(upload(&relay, ANN, &content).status, 201);

    bucket.proxy.inject_with(move |_| Some(fault));
    thread::scope(|scope| {
        scope.spawn(|| assert_eq!(upload(&relay, ANN, PICTURE).status, 503));
        scope.spawn(|| assert_eq!(get(&relay, None, &content).status, 503));
        let check = folder.run(&["check"]);
        assert!(check.code != Some(0) && check.stderr.contains(cause), "{check:?}");
    });
    let report = health(&relay);
    assert!(relay.has_metric(FAILING) && report.contains(cause), "{report}");
    assert!(!report.contains("X-Amz"), "{report}");
    assert!(report.contains("is up and reachable"), "{report}");

    bucket.proxy.repair();
    assert!(get(&relay, None, &content).body == content);
    assert_eq!(upload(&relay, ANN, PICTURE).status, 201);
    assert_settles(&folder, relay);
}

#[test]
fn relay_187_uploads_that_the_bucket_refuses_early_leave_no_reservation() {
    let bucket = MockBucket::start();
    let (folder, relay) = serve_through(&bucket.proxy);
    bucket
        .proxy
        .inject_with(|request| request.starts_with("PUT").then_some(Fault::Status(403)));
    let large = vec![7; 8 << 20];
    assert_eq!(upload(&relay, ANN, &large).status, 503);
    // An author can have 32 reservations.
    for _ in 0..32 {
        assert_eq!(upload(&relay, ANN, PICTURE).status, 503);
    }
    assert!(relay.has_metric(FAILING));

    bucket.proxy.repair();
    assert_eq!(upload(&relay, ANN, PICTURE).status, 201);
    assert_settles(&folder, relay);
}

#[test]
fn relay_187_a_lost_file_is_found_and_uploaded_again_without_the_right_to_list() {
    let bucket = MockBucket::start();
    bucket.state().denies_listing = true;
    let (folder, relay) = serve_through(&bucket.proxy);
    assert_eq!(upload(&relay, ANN, PICTURE).status, 201);
    bucket.state().objects.clear();
    let check = format!("{:?}", folder.run(&["check"]));
    assert!(check.contains("is missing from"), "{check}");
    assert_eq!(upload(&relay, ANN, PICTURE).status, 200);
    assert_eq!(get(&relay, None, PICTURE).body, PICTURE);
}

#[test]
fn relay_188_a_node_without_a_writable_folder_still_takes_uploads_with_a_length() {
    let bucket = MockBucket::start();
    let config = bucket_config(bucket.proxy.port());
    let (_folder, relay) = serve(&format!("{config}\nmedia.spool_folder = 'esker.toml/spool'"));
    let large = vec![7; 1 << 20];
    for content in [&b""[..], PICTURE, large.as_slice()] {
        assert_eq!(upload(&relay, ANN, content).status, 201);
        assert!(get(&relay, None, content).body == content);
    }
    let signed = token(ANN, "upload", &[&hash(b"another file")]);
    assert_eq!(ask(&relay, "PUT /upload", &signed, &large).status, 409);
    assert_eq!(
        bucket
            .state()
            .objects
            .values()
            .filter(|object| !object.is_empty())
            .count(),
        2
    );

    // Primal on the web uses the first path whose `HEAD` succeeds.
    let announced = format!("{signed}\r\nX-Content-Length: 12");
    assert_eq!(ask(&relay, "HEAD /media", &announced, b"").status, 507);
    assert_eq!(ask(&relay, "HEAD /upload", &announced, b"").status, 200);
    assert_eq!(
        end_chunks(begin_chunked(&relay, "/upload", ANN, b"x")).status,
        507
    );
    let report = health(&relay);
    assert!(
        report.contains("esker.toml/spool") && !relay.has_metric(FAILING),
        "{report}"
    );

    bucket
        .proxy
        .inject_with(|request| request.starts_with("PUT").then_some(Fault::Status(403)));
    assert_eq!(upload(&relay, ANN, &large).status, 503);
    poll_while!(!relay.has_metric(FAILING), thread::sleep(POLL_INTERVAL));
}
