//! TLS without a proxy (RELAY-130 to 135, 189 to 192).
//!
//! - `certificate.rs` reads a certificate, and makes the one that answers a challenge.
//! - `ports.rs` has the handshakes, and the port for plain HTTP.
//! - `ordering.rs` gets certificates from an authority (ACME). `state.rs` has what the nodes share about that,
//!   and decides when.
//! - `rate_limits.rs` counts what the authority limits, and `failure.rs` explains why an order has failed.
//!
//! Only the leader orders. It saves the challenge and the certificate in a [`CertificateEntry`], from which every node
//! reads them. This file has [`Identity`], which holds a node's current certificate, replaces it when a new one
//! appears, and reports on its health.

mod certificate;
mod failure;
mod ordering;
mod ports;
mod rate_limits;
mod state;

use std::{
    io::ErrorKind,
    path::PathBuf,
    sync::{Arc, OnceLock},
    time::Duration,
};

use arc_swap::ArcSwapOption;
use esker_events_api::Clock;
use esker_external::Connector;
use parking_lot::Mutex;
use tokio::{task::spawn_blocking, time::sleep};

pub use self::ports::Ports;
pub(crate) use self::state::CertificateState;
use self::{
    certificate::Certificate,
    state::{CertificateEntry, Challenge},
};
use crate::{
    finding::{Finding, Level},
    node::Node,
    services::{Service, ServiceError},
    text::duration,
    url::Url,
};

/// The name of the health check, and of the service that reloads the certificate.
const CHECK: &str = "certificate";

/// The end of the error message for a file that the relay lacks the permission to read.
const ACCESS_REMEDY: &str =
    "; let a group read it, and add the relay to that group (under systemd, with `SupplementaryGroups`)";

/// The general remedy if the certificate comes from files.
const FILES_REMEDY: &str = "put valid, readable files at `tls.certificate_file` and `tls.key_file`; the relay reads them within a minute";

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

/// A failure as the health report shows it.
#[derive(Clone, PartialEq, Eq)]
struct Diagnosis {
    error: String,
    /// Replaces the general remedy for the certificate's source.
    remedy: Option<String>,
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
        let follow = Service::on_every_node(CHECK, move |node| Arc::clone(&for_updates).follow(node))
            .prepared(move |node| {
                let identity = Arc::clone(&for_first_load);
                async move {
                    let node = identity.node.get_or_init(|| node);
                    identity.request_retry(node).await;
                    identity.update(node).await
                }
            })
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

    /// Reads the files again. If they are unusable, the present certificate stays.
    async fn reload_files(self: &Arc<Self>) {
        let identity = Arc::clone(self);
        let failure = spawn_blocking(move || identity.install_from_files().err()).await;
        let failure = failure
            .unwrap_or_default()
            .map(|error| Diagnosis { error, remedy: None });

        let before = std::mem::replace(&mut *self.failure.lock(), failure.clone());
        if let Some(Diagnosis { error, .. }) = failure.filter(|failure| before.as_ref() != Some(failure)) {
            tracing::error!(
                error,
                "cannot use the certificate's files; keeping the current one"
            );
        }
    }

    /// Does nothing if the certificate comes from an authority.
    fn install_from_files(&self) -> Result<(), String> {
        let CertificateSource::Files { certificate, key } = &self.source else {
            return Ok(());
        };
        let read = |path: &PathBuf| {
            std::fs::read(path).map_err(|error| {
                let remedy = if error.kind() == ErrorKind::PermissionDenied {
                    ACCESS_REMEDY
                } else {
                    ""
                };
                format!("cannot read {}: {error}{remedy}", path.display())
            })
        };

        let pem = [read(certificate)?, b"\n".to_vec(), read(key)?].concat();
        self.install(&String::from_utf8_lossy(&pem)).map_err(|why| {
            format!(
                "cannot use {} with {}: {why}",
                certificate.display(),
                key.display()
            )
        })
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

    /// Takes the latest certificate from the files, or from the state that the leader has stored.
    async fn update(self: &Arc<Self>, node: &Node) -> Result<(), ServiceError> {
        let CertificateSource::Authority(authority) = &self.source else {
            self.reload_files().await;
            return Ok(());
        };
        let entry = CertificateEntry::load(node, &self.entry_name(authority)).await?;
        let unusable = entry.pem.as_ref().and_then(|pem| self.install(pem).err());
        let unusable = unusable.map(|error| Diagnosis { error, remedy: None });
        *self.failure.lock() = self.diagnose(&entry, authority).or(unusable);
        Ok(())
    }

    /// Explains the last failed order, if there is one.
    fn diagnose(&self, entry: &CertificateEntry, authority: &Authority) -> Option<Diagnosis> {
        let error = entry.error.as_ref()?;
        let now = self.now();
        // The leader retries by itself at `due_at`, which includes a back-off. The operator can skip that back-off, but
        // only from `allowed_at` on.
        let next = duration((entry.due_at() - now).max(0));
        let remedy = entry.cause.remedy(&self.url.host(), authority.has_http_port);
        let retry = match entry.allowed_at() - now {
            ..=0 => "a reload or a restart of the relay retries at once".to_owned(),
            wait => format!(
                "the authority's limits allow no attempt for {}, even after a reload",
                duration(wait)
            ),
        };
        Some(Diagnosis {
            error: format!("{error}; the next attempt is in {next}"),
            remedy: Some(format!("{remedy}; {retry}")),
        })
    }

    /// Checks for a new certificate without end, more often as the present one nears its expiry.
    async fn follow(self: Arc<Self>, node: Arc<Node>) -> Result<(), ServiceError> {
        loop {
            let left = self
                .current
                .load_full()
                .map_or(0, |current| current.not_after - node.clock.now());
            // The pause is a twentieth of the remaining life, so that a short-lived certificate is replaced in
            // time too.
            let pause = (left / 20).clamp(1, RECHECK_SECS);
            sleep(Duration::from_secs(pause.unsigned_abs())).await;
            self.update(&node).await?;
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

    /// Returns the certificate's line of the health report, with a remedy if it needs attention, and a metric for its
    /// expiry.
    pub fn check(&self) -> Finding {
        let current = self.current.load_full();
        let failure = self.failure.lock().clone();
        let host = self.url.host();
        let now = self.now();

        let (level, found) = match &current {
            None if failure.is_none() => (Level::Warning, "the first one is being ordered".to_owned()),
            None => (Level::Problem, "there is none".to_owned()),
            Some(current) => match current.fault(&host, now) {
                Some(fault) => (Level::Problem, fault),
                None => expiry_level(current.not_before, current.not_after, now, failure.is_some()),
            },
        };

        let error = failure.as_ref().map_or_else(String::new, |failure| {
            format!("; the last attempt to get one failed: {}", failure.error)
        });
        let mut finding = level.of(CHECK, found + &error);
        if finding.needs_attention() {
            let general = match self.source {
                CertificateSource::Files { .. } => FILES_REMEDY,
                CertificateSource::Authority(_) if current.is_none() => "wait for the authority's answer",
                CertificateSource::Authority(_) => {
                    "check this machine's clock; the leader renews the certificate by itself"
                }
            };
            let specific = failure.and_then(|failure| failure.remedy);
            finding = finding.remedy(specific.as_deref().unwrap_or(general));
        }

        finding.gauge(
            "esker_certificate_expiry_timestamp_seconds",
            "The time at which the relay's certificate expires, or 0.",
            current.map_or(0, |current| current.not_after.unsigned_abs()),
        )
    }
}

/// Returns the health level and the description of a valid certificate. The level is a warning if the last attempt to
/// renew it `has_failed`, or if the renewal is overdue: less than a sixth of its life and less than two weeks remain.
fn expiry_level(not_before: i64, not_after: i64, now: i64, has_failed: bool) -> (Level, String) {
    let left = not_after - now;
    let is_overdue = left < ((not_after - not_before) / 6).min(14 * 86_400);
    let level = if is_overdue || has_failed {
        Level::Warning
    } else {
        Level::Ok
    };
    (level, format!("it expires in {}", duration(left)))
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
                .update(identity.node.get_or_init(|| Arc::clone(&node)))
                .await
                .unwrap();
            let for_updates = tokio::spawn(Arc::clone(&identity).follow(Arc::clone(&node)));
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

    #[test]
    fn relay_135_a_certificate_needs_attention_when_its_renewal_is_overdue() {
        let level = |days: i64, left: i64, has_failed| {
            expiry_level(0, days * 86_400, days * 86_400 - left, has_failed).0
        };
        assert_eq!(
            [86_400, 86_399, 0].map(|left| level(6, left, false)),
            [Level::Ok, Level::Warning, Level::Warning]
        );
        assert_eq!(
            [0, 1].map(|less| level(365, 14 * 86_400 - less, false)),
            [Level::Ok, Level::Warning]
        );
        assert_eq!(level(90, 80 * 86_400, true), Level::Warning);
    }
}
