//! The certificate's line of the health report (RELAY-135).

use super::{Authority, CHECK, CertificateSource, Identity, state::CertificateEntry};
use crate::{
    finding::{Finding, Level},
    text::duration,
};

/// The general remedy if the certificate comes from files.
const FILES_REMEDY: &str = "put valid, readable files at `tls.certificate_file` and `tls.key_file`; the relay reads them within a minute";

/// A failure as the health report shows it.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Diagnosis {
    pub(super) error: String,
    /// Replaces the general remedy for the certificate's source.
    remedy: Option<String>,
}

impl Diagnosis {
    /// A failure to which the general remedy applies.
    pub(super) fn new(error: String) -> Self {
        Self { error, remedy: None }
    }
}

impl Identity {
    /// Explains the last failed order, if there is one.
    pub(super) fn diagnose(&self, entry: &CertificateEntry, authority: &Authority) -> Option<Diagnosis> {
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
    use super::{Level, expiry_level};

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
