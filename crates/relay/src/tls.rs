//! TLS without a proxy (RELAY-130 to 135, 189 to 192).
//!
//! An [`Identity`] holds the certificate that a node serves for one relay. The node polls the certificate's source, and
//! replaces it when a new one appears. There are two sources:
//!
//! - Files that another program renews (`files.rs`).
//! - An authority (ACME). Only the leader orders from it (`ordering.rs`). It saves the challenge and the certificate in
//!   a [`CertificateEntry`] (`state.rs`), from which every node reads them. `rate_limits.rs` counts what the authority
//!   limits, and `failure.rs` explains why an order has failed.
//!
//! `certificate.rs` parses a certificate, and makes the one that answers a challenge. `ports.rs` has the handshakes and
//! the port for plain HTTP, and `health.rs` the certificate's line of the health report.

mod certificate;
mod failure;
mod files;
mod health;
mod ordering;
mod ports;
mod rate_limits;
mod state;

use std::{
    path::PathBuf,
    sync::{Arc, OnceLock},
    time::Duration,
};

use arc_swap::ArcSwapOption;
use esker_events_api::Clock;
use esker_external::Connector;
use parking_lot::Mutex;
use tokio::time::sleep;

pub use self::ports::Ports;
pub(crate) use self::state::CertificateState;
use self::{
    certificate::Certificate,
    health::Diagnosis,
    state::{CertificateEntry, Challenge},
};
use crate::{
    node::Node,
    services::{Service, ServiceError},
    text::duration,
    url::Url,
};

/// The name of the health check, and of the service that reloads the certificate.
const CHECK: &str = "certificate";

/// The most seconds between two checks for a new certificate.
const RECHECK_SECS: i64 = 60;

/// The source of a relay's certificate.
#[derive(Debug, Clone)]
pub enum CertificateSource {
    /// Files in the PEM format.
    Files {
        /// The certificate, followed by those of its issuers.
        certificate: PathBuf,
        /// Its private key.
        key: PathBuf,
    },
    /// An authority, whose terms the operator has accepted.
    Authority(Authority),
}

/// A certificate authority that speaks ACME.
#[derive(Debug, Clone)]
pub struct Authority {
    /// The URL of its directory.
    pub directory: String,
    /// The operator's address, for a new account.
    pub email: Option<String>,
    /// The way to reach it.
    pub connector: Connector,
    /// True if the relay has a port for plain HTTP, where it can answer a challenge too.
    pub has_http_port: bool,
}

/// The certificate of one relay, which is kept up to date.
pub struct Identity {
    url: Url,
    source: CertificateSource,
    /// The certificate for new handshakes. It is empty until the first one is loaded.
    current: ArcSwapOption<Certificate>,
    /// The reason why the last attempt to get a new certificate has failed.
    failure: Mutex<Option<Diagnosis>>,
    /// The relay's node, which is set just before the relay serves clients.
    node: OnceLock<Arc<Node>>,
}

impl Identity {
    /// Reads the certificate's files, if the source has any. The error says what is wrong with them.
    pub fn new(url: Url, source: CertificateSource) -> Result<Arc<Self>, String> {
        let identity = Self {
            url,
            source,
            current: ArcSwapOption::empty(),
            failure: Mutex::default(),
            node: OnceLock::new(),
        };
        identity.install_from_files()?;
        Ok(Arc::new(identity))
    }

    /// The URL of its relay.
    pub fn url(&self) -> &Url {
        &self.url
    }

    /// Returns the services that the relay must run. One runs on every node, and loads new certificates. With an
    /// authority, a second one runs on the leader, and orders them.
    pub fn services(self: &Arc<Self>) -> Vec<Service> {
        let for_first_load = Arc::clone(self);
        let for_updates = Arc::clone(self);
        let for_status = Arc::clone(self);
        let follow = Service::on_every_node(CHECK, move |node| Arc::clone(&for_updates).poll_source(node))
            .prepared(move |node| Arc::clone(&for_first_load).attach(node))
            .status(move || for_status.check().found);

        let mut services = vec![follow];
        if let CertificateSource::Authority(authority) = self.source.clone() {
            let identity = Arc::clone(self);
            services.push(Service::on_leader("certificate orders", move |node| {
                ordering::keep_valid(node, Arc::clone(&identity), authority.clone())
            }));
        }
        services
    }

    /// Sets the node, and loads the certificate before the node serves clients. Starting a node also retries a failed
    /// order.
    async fn attach(self: Arc<Self>, node: Arc<Node>) -> Result<(), ServiceError> {
        let node = self.node.get_or_init(|| node);
        self.request_retry(node).await;
        self.install_latest(node).await
    }

    /// Reads the files again, or retries a failed order as soon as the rate limits allow.
    pub async fn reload(self: &Arc<Self>) {
        if matches!(self.source, CertificateSource::Files { .. }) {
            self.reload_files().await;
        } else if let Some(node) = self.node.get() {
            self.request_retry(node).await;
        }
    }

    /// Asks the leader to retry a failed order. An error is only logged, because a read-only store must not
    /// keep the relay from starting.
    async fn request_retry(&self, node: &Node) {
        let CertificateSource::Authority(authority) = &self.source else {
            return;
        };
        match CertificateEntry::request_retry(node, &self.entry_name(authority)).await {
            Ok(None) => {}
            Ok(Some(0)) => tracing::info!("retrying the order of a certificate now"),
            Ok(Some(wait)) => tracing::info!(
                "retrying the order of a certificate in {}, when the authority's limits allow it",
                duration(wait)
            ),
            Err(error) => tracing::warn!(%error, "cannot ask the leader to retry the order of a certificate"),
        }
    }

    /// Serves the certificate and the private key in `pem` from now on. It fails if the new certificate has a
    /// [fault](Certificate::fault) and the present one has none. Open connections are not affected.
    fn install(&self, pem: &str) -> Result<(), String> {
        let current = self.current.load_full();
        let host = self.url.host();
        if current.as_ref().is_some_and(|current| current.pem == pem) {
            return Ok(());
        }

        let new = Certificate::parse(pem)?;
        let now = self.now();
        match new.fault(&host, now) {
            Some(fault) if current.is_some_and(|current| current.fault(&host, now).is_none()) => {
                return Err(fault);
            }
            Some(fault) => tracing::warn!(host, "clients will refuse the certificate: {fault}"),
            None => tracing::info!(host, "loaded a certificate"),
        }
        self.current.store(Some(Arc::new(new)));
        Ok(())
    }

    /// Returns the node's time in unix seconds, or the system's time until the node is set.
    fn now(&self) -> i64 {
        let clock = self.node.get().map(|node| node.clock.clone());
        clock.unwrap_or_else(Clock::system).now()
    }

    /// Installs the latest certificate from the files or from the leader's entry, and notes any failure to get one.
    async fn install_latest(self: &Arc<Self>, node: &Node) -> Result<(), ServiceError> {
        let CertificateSource::Authority(authority) = &self.source else {
            self.reload_files().await;
            return Ok(());
        };
        let entry = CertificateEntry::load(node, &self.entry_name(authority)).await?;
        let unusable = entry.pem.as_ref().and_then(|pem| self.install(pem).err());
        *self.failure.lock() = self.diagnose(&entry, authority).or(unusable.map(Diagnosis::new));
        Ok(())
    }

    /// Checks for a new certificate without end, more often as the present one nears its expiry.
    async fn poll_source(self: Arc<Self>, node: Arc<Node>) -> Result<(), ServiceError> {
        loop {
            let left = self
                .current
                .load_full()
                .map_or(0, |current| current.not_after - node.clock.now());
            // The pause is a twentieth of the remaining life, so that a short-lived certificate is replaced in
            // time too.
            let pause = (left / 20).clamp(1, RECHECK_SECS);
            sleep(Duration::from_secs(pause.unsigned_abs())).await;
            self.install_latest(&node).await?;
        }
    }

    /// Returns the name under which the `CertificateEntry` is stored. It includes the authority, so one authority's
    /// certificate is never served for another.
    fn entry_name(&self, authority: &Authority) -> String {
        format!("{} {}", authority.directory, self.url.host())
    }

    /// The open challenge, which the leader may have stored a moment ago.
    async fn challenge(&self) -> Option<Challenge> {
        let CertificateSource::Authority(authority) = &self.source else {
            return None;
        };
        CertificateEntry::load(self.node.get()?, &self.entry_name(authority))
            .await
            .ok()?
            .challenge
    }
}

#[cfg(test)]
mod tests {
    use esker_events_api::Options;
    use esker_events_memory::MemoryStore;
    use rcgen::{CertificateParams, KeyPair};

    use super::*;
    use crate::settings::tests::{DAY, NOW, settings};

    /// Puts a new certificate where a source has it, as a renewal does.
    async fn renew(node: &Node, source: &CertificateSource, not_after: i64) {
        let mut params = CertificateParams::new(["relay.test".to_owned()]).unwrap();
        params.not_after = rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(not_after.unsigned_abs());
        let key_pair = KeyPair::generate().unwrap();
        let pem = params.self_signed(&key_pair).unwrap().pem();
        match source {
            CertificateSource::Files { certificate, key } => {
                std::fs::write(certificate, pem).unwrap();
                std::fs::write(key, key_pair.serialize_pem()).unwrap();
            }
            CertificateSource::Authority(authority) => {
                let mut entry = CertificateEntry::default();
                entry.pem = Some(pem + &key_pair.serialize_pem());
                let name = format!("{} relay.test", authority.directory);
                entry.save(node, &name).await.unwrap();
            }
        }
    }

    /// Checks on tokio's paused clock how soon a node serves each renewed certificate.
    async fn assert_renewals_are_served(source: CertificateSource) {
        for (seconds_left, interval) in [(90 * DAY, 60), (200, 10), (-10, 1)] {
            let node = Node::in_memory(Arc::new(MemoryStore::open(Options::default())), settings(|_| {}));
            let first_expiry = NOW + seconds_left;
            renew(&node, &source, first_expiry).await;
            let identity = Identity::new(Url::parse("wss://relay.test").unwrap(), source.clone()).unwrap();
            let served_expiry = || identity.current.load_full().unwrap().not_after;
            identity
                .install_latest(identity.node.get_or_init(|| Arc::clone(&node)))
                .await
                .unwrap();
            let for_updates = tokio::spawn(Arc::clone(&identity).poll_source(Arc::clone(&node)));
            // Each renewal comes just after the node has looked for one.
            sleep(Duration::from_millis(100)).await;
            for expiry in [first_expiry + 1, first_expiry + 2] {
                renew(&node, &source, expiry).await;
                sleep(Duration::from_millis(interval * 1000 - 200)).await;
                assert_eq!(served_expiry(), expiry - 1, "before {interval} s");
                sleep(Duration::from_millis(200)).await;
                assert_eq!(served_expiry(), expiry, "after {interval} s");
            }
            for_updates.abort();
        }
    }

    #[tokio::test(start_paused = true)]
    async fn relay_130_renewed_files_are_served_within_a_minute_and_sooner_near_the_expiry() {
        let folder = tempfile::tempdir().unwrap();
        assert_renewals_are_served(CertificateSource::Files {
            certificate: folder.path().join("relay.pem"),
            key: folder.path().join("relay.key"),
        })
        .await;
    }

    #[tokio::test(start_paused = true)]
    async fn relay_132_every_node_serves_the_leaders_new_certificate_within_a_minute() {
        // Only the leader's service connects to the authority, and it does not run here.
        assert_renewals_are_served(CertificateSource::Authority(Authority {
            directory: "https://authority.test".to_owned(),
            email: None,
            connector: Connector::default(),
            has_http_port: false,
        }))
        .await;
    }
}
