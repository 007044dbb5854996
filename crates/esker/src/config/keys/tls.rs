//! The keys of `[tls]`.

use super::{bool, checks, fields, section, text};

section! {
    /// `[tls]`
    #[cfg_attr(not(feature = "serve-tls"), expect(dead_code, reason = "every build reads the same configuration"))]
    struct Tls(prefix = "tls.") {
        /// Serve `relay.url` without a proxy, with a certificate that the relay gets and renews by itself.
        /// Setting this accepts the terms of the certificate authority.
        acme: bool = bool(false);

        /// The directory of the certificate authority (ACME).
        acme_directory: String = text("https://acme-v02.api.letsencrypt.org/directory", checks::https_url);

        /// The address that the authority gets with a new account.
        #[serde(deserialize_with = "fields::optional")]
        acme_email: Option<String> = text("", checks::email);

        /// Serve `relay.url` without a proxy, with the certificate and its chain from this PEM file. The
        /// relay reads it and its key again every minute, and on SIGHUP.
        #[serde(deserialize_with = "fields::optional")]
        certificate_file: Option<String> = text("", checks::any);

        /// The PEM file with the certificate's private key.
        #[serde(deserialize_with = "fields::optional")]
        key_file: Option<String> = text("", checks::any);

        /// The address and port for TLS. By default it is the port of `relay.url`, on all addresses. `listen`
        /// stays the address for metrics and `esker doctor`.
        #[serde(deserialize_with = "fields::optional")]
        listen: Option<String> = text("", checks::optional_address);

        /// The address and port for plain HTTP, which redirects browsers and answers the authority's
        /// challenges. By default it is port 80 beside port 443, if that is free. `none` turns it off.
        #[serde(deserialize_with = "fields::optional")]
        http_listen: Option<String> = text("", checks::address_or_none);
    }
}

impl Tls {
    /// Returns `true` if the relay serves TLS itself.
    pub(crate) fn is_on(&self) -> bool {
        self.acme || self.certificate_file.is_some()
    }
}
