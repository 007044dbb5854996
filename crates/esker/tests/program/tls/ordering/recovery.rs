//! Orders that meet a closed port, a restart or a faulty authority (RELAY-189 to 192).

use esker_testing::{
    fault_proxy::{Fault, FaultProxy},
    postgres::Database,
    thorough::scaled,
};
use futures_util::future::join_all;
use rustix::process::Signal;

use super::{HOST, Pebble, Visitor, configure, has_failed, health};
use crate::support::{Relay, free_port, signal, until};

/// The requests of a first order. Those for the order's status may be repeated.
const REQUESTS: [&str; 11] = [
    "GET /dir",
    "HEAD /nonce-plz",
    "POST /sign-me-up",
    "HEAD /nonce-plz",
    "POST /order-plz",
    "POST /authZ/",
    "POST /chalZ/",
    "POST /my-order/",
    "POST /finalize-order/",
    "POST /my-order/",
    "POST /certZ/",
];

impl Pebble {
    fn proxy(&self) -> FaultProxy {
        FaultProxy::start_tls(self.port, &self.own)
    }

    fn orders(&self) -> usize {
        self.log("pebble").matches("POST /order-plz").count()
    }

    fn failed_validations(&self) -> usize {
        self.log("pebble")
            .matches("set INVALID by completed challenge")
            .count()
    }

    fn http_listen(&self) -> String {
        format!("tls.http_listen = '127.0.0.1:{}'", self.http_port)
    }
}

async fn wait_for_certificate(visitor: &Visitor) {
    until(async || visitor.certificate(HOST).await.is_some()).await;
}

/// Kills the relay, and returns its log.
fn final_log(mut relay: Relay) -> String {
    relay.kill();
    std::io::read_to_string(&mut relay.stderr).unwrap()
}

fn assert_no_failure(relay: Relay, case: &str) {
    let log = final_log(relay);
    assert!(
        !log.contains("cannot get a certificate") && !log.contains("panicked"),
        "{case}: {log}"
    );
}

/// Orders a certificate with one fault at a position of `REQUESTS`.
async fn order_with_fault(pebble: &Pebble, position: usize, fault: Fault) {
    let case = format!("{fault:?} at request {position}, {}", REQUESTS[position]);
    let issued = pebble.issued();
    let orders = pebble.orders();
    let proxy = pebble.proxy();
    let mut remaining = REQUESTS.into_iter().take(position + 1).peekable();
    proxy.inject_with(move |request| {
        remaining.next_if(|expected| request.starts_with(*expected))?;
        remaining.peek().is_none().then_some(fault)
    });
    let folder = configure(proxy.port(), "");
    let (relay, visitor) = pebble.serve(&folder, pebble.tls_port);
    wait_for_certificate(&visitor).await;
    assert_no_failure(relay, &case);
    assert_eq!((proxy.injected(), pebble.issued() - issued), (1, 1), "{case}");
    // An order whose URL never arrived cannot be resumed.
    let most_orders = 1 + usize::from(REQUESTS[position] == "POST /order-plz");
    assert!(pebble.orders() - orders <= most_orders, "{case}");
    for request in proxy.requests() {
        // Newer versions of pebble offer renewal information, which the relay asks for after the order.
        let follows_order = request.contains("/renewalInfo/");
        assert!(
            follows_order || REQUESTS.iter().any(|known| request.starts_with(known)),
            "{case}: {request}"
        );
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL, Pebble; slow"]
async fn relay_189_a_reload_of_any_node_retries_a_failed_validation() {
    let pebble = Pebble::start(86_400).await;
    let database = Database::new();
    let folder = pebble.configure(&format!("store = '{}'\nsearch.enabled = false", database.url()));
    let (leader, _) = pebble.serve(&folder, free_port());
    until(async || has_failed(&leader)).await;
    let finding = health(&leader).to_string();
    assert!(
        finding.contains("port 443") && finding.contains("retries at once"),
        "{finding}"
    );
    // A start is a request to retry, too.
    let (other, visitor) = pebble.serve(&folder, free_port());
    until(async || pebble.failed_validations() == 2 && has_failed(&other)).await;
    // The operator forwards the port that the authority connects to.
    let listener = tokio::net::TcpListener::bind(("127.0.0.1", pebble.tls_port))
        .await
        .unwrap();
    let target = ("127.0.0.1", visitor.port);
    tokio::spawn(async move {
        while let Ok((mut outer, _)) = listener.accept().await {
            let mut inner = tokio::net::TcpStream::connect(target).await.unwrap();
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut outer, &mut inner).await });
        }
    });
    signal(&other.process, Signal::HUP);
    wait_for_certificate(&visitor).await;
    assert_eq!((pebble.orders(), pebble.issued()), (3, 1));
    assert_eq!(
        final_log(other)
            .matches("retrying the order of a certificate now")
            .count(),
        2
    );
}

#[tokio::test]
#[ignore = "needs Pebble; slow"]
async fn relay_190_twenty_restarts_fail_only_five_validations() {
    let pebble = Pebble::start(86_400).await;
    let folder = pebble.configure(&format!("tls.http_listen = '127.0.0.1:{}'", free_port()));
    let elsewhere = free_port();
    for start in 1..=21_usize {
        let (relay, _) = pebble.serve(&folder, elsewhere);
        until(async || has_failed(&relay)).await;
        let finding = health(&relay).to_string();
        assert!(
            finding.contains("TLS-ALPN-01 failed") && finding.contains("the next attempt is in"),
            "{finding}"
        );
        assert_eq!(finding.contains("HTTP-01 failed"), start < 3, "{finding}");
        assert_eq!(finding.contains("allow no attempt"), start >= 3, "{finding}");
        assert!(relay.stop().success());
        assert_eq!(pebble.orders(), (2 * start).min(5));
    }
}

#[tokio::test]
#[ignore = "needs Pebble"]
async fn relay_133_http_follows_a_failed_tls_challenge_in_the_same_attempt() {
    let pebble = Pebble::start(86_400).await;
    let proxy = pebble.proxy();
    let folder = configure(proxy.port(), &pebble.http_listen());
    let (relay, visitor) = pebble.serve(&folder, free_port());
    wait_for_certificate(&visitor).await;
    assert_no_failure(relay, "HTTP-01");
    assert_eq!((pebble.failed_validations(), pebble.orders()), (1, 2));
    assert!(
        proxy.connections() * 2 < proxy.requests().len(),
        "connections are reused"
    );
}

#[tokio::test]
#[ignore = "needs Pebble"]
async fn relay_191_a_lost_answer_to_the_signing_request_loses_no_certificate() {
    let position = REQUESTS
        .iter()
        .position(|request| request.contains("finalize"))
        .unwrap();
    order_with_fault(&Pebble::start(86_400).await, position, Fault::LostAnswer).await;
}

#[tokio::test]
#[ignore = "needs Pebble; slow"]
async fn relay_191_a_lasting_outage_shows_in_health_and_a_restart_downloads_the_issued_certificate() {
    let pebble = Pebble::start(86_400).await;
    let proxy = pebble.proxy();
    proxy.inject_with(|request| request.starts_with("POST /certZ/").then_some(Fault::Status(503)));
    let folder = configure(proxy.port(), "");
    let (relay, _) = pebble.serve(&folder, pebble.tls_port);
    until(async || has_failed(&relay)).await;
    let finding = health(&relay);
    assert_eq!(finding["status"], "problem");
    assert!(
        finding["found"]
            .as_str()
            .unwrap()
            .contains("the authority answers 503"),
        "{finding}"
    );
    assert!(
        finding["remedy"]
            .as_str()
            .unwrap()
            .starts_with("wait until the authority"),
        "{finding}"
    );
    assert!(relay.stop().success());
    proxy.repair();
    let (_relay, visitor) = pebble.serve(&folder, pebble.tls_port);
    wait_for_certificate(&visitor).await;
    assert_eq!((pebble.orders(), pebble.issued()), (1, 1));
}

#[tokio::test]
#[ignore = "needs Pebble; slow"]
async fn relay_191_an_order_survives_a_fault_at_each_request() {
    let all = [&Fault::ALL[..], &[Fault::Busy(1)]].concat();
    let faults = &scaled(vec![Fault::Busy(1)], all);
    // A stall takes 30 seconds, so the positions run side by side.
    join_all((0..REQUESTS.len()).map(|position| async move {
        let pebble = Pebble::start(86_400).await;
        for &fault in faults {
            order_with_fault(&pebble, position, fault).await;
        }
    }))
    .await;
}
