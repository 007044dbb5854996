//! A private certificate authority, for tests of TLS.

use std::ops::Range;

use rcgen::{BasicConstraints, Certificate, CertificateParams, DnType, IsCa, Issuer, KeyPair};

/// An authority with a new key.
pub struct Authority {
    pem: String,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    /// Generates its key and certificate.
    pub fn generate() -> Self {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, "authority");
        let key = KeyPair::generate().unwrap();
        Self {
            pem: params.self_signed(&key).unwrap().pem(),
            issuer: Issuer::new(params, key),
        }
    }

    /// Its own certificate, which clients must trust.
    pub fn pem(&self) -> &str {
        &self.pem
    }

    /// Issues a server's certificate for these host names, and returns it with its key.
    pub fn issue(&self, hosts: &[&str]) -> (Certificate, KeyPair) {
        self.issue_for(hosts, 2000..4000)
    }

    /// Like [`issue`](Self::issue), for a certificate that is valid only in these years.
    pub fn issue_for(&self, hosts: &[&str], years: Range<i32>) -> (Certificate, KeyPair) {
        let hosts: Vec<String> = hosts.iter().map(ToString::to_string).collect();
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(hosts).unwrap();
        params.not_before = rcgen::date_time_ymd(years.start, 1, 1);
        params.not_after = rcgen::date_time_ymd(years.end, 1, 1);
        (params.signed_by(&key, &self.issuer).unwrap(), key)
    }
}
