//! The keys of `[tls]`.

use super::{Key, bool, checks, text};

pub(super) const KEYS: &[Key] = &[
    bool(
        "tls.acme",
        false,
        "Serve `relay.url` without a proxy, with a certificate that the relay gets and renews by itself. Setting this accepts the \
         terms of the certificate authority.",
    ),
    text(
        "tls.acme_directory",
        "https://acme-v02.api.letsencrypt.org/directory",
        checks::https_url,
        "The directory of the certificate authority (ACME).",
    ),
    text(
        "tls.acme_email",
        "",
        checks::email,
        "The address that the authority gets with a new account.",
    ),
    text(
        "tls.certificate_file",
        "",
        checks::any,
        "Serve `relay.url` without a proxy, with the certificate and its chain from this PEM file. The relay reads it and its key \
         again every minute, and on SIGHUP.",
    ),
    text(
        "tls.key_file",
        "",
        checks::any,
        "The PEM file with the certificate's private key.",
    ),
    text(
        "tls.listen",
        "",
        checks::optional_address,
        "The address and port for TLS. By default it is the port of `relay.url`, on all addresses. `listen` stays the address \
         for metrics and `esker doctor`.",
    ),
    text(
        "tls.http_listen",
        "",
        checks::address_or_none,
        "The address and port for plain HTTP, which redirects browsers and answers the authority's challenges. By default it is \
         port 80 beside port 443, if that is free. `none` turns it off.",
    ),
];
