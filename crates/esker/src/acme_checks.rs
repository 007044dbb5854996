//! Finds reasons in the configuration why a certificate authority will fail to validate the relay, for `init` and `doctor`
//! (RELAY-193).
//!
//! They are only warnings, because a private authority or a forwarded port can make such a configuration work.

use esker_jobs::commands::doctor::{Check, Finding};

use crate::{config::Config, public_url::PublicUrl};

/// Returns nothing unless `tls.acme` is on.
pub(crate) fn findings(config: &Config) -> Vec<Finding> {
    let Some(url) = config.public_url().filter(|_| config.tls.acme) else {
        return Vec::new();
    };
    check_name(&url)
        .into_iter()
        .chain(check_port(config, &url))
        .collect()
}

pub(crate) fn print_warnings(config: &Config) {
    for finding in findings(config) {
        eprintln!(
            "warning: {}; {}",
            finding.found,
            finding.remedy.unwrap_or_default()
        );
    }
}

/// Warns if the URL's host name cannot be in the public DNS.
pub(crate) fn check_name(url: &PublicUrl) -> Option<Finding> {
    if url.has_public_name() {
        return None;
    }

    let remedy = if url.top_level_domain() == Some("onion") {
        "use a `ws://` URL without `tls.acme`, since Tor already encrypts the connection"
    } else {
        "use a public domain name, a private authority in `tls.acme_directory`, or your own `tls.certificate_file`"
    };
    let found = format!(
        "Let's Encrypt issues no certificate for {}, because that name is not in the public DNS",
        url.host
    );
    Some(Check("ACME name").warning(found).remedy(remedy))
}

/// Warns if the relay listens on neither of the ports on which an authority validates.
pub(crate) fn check_port(config: &Config, url: &PublicUrl) -> Option<Finding> {
    let has_port = |address: Option<&str>, port: &str| address.is_some_and(|address| address.ends_with(port));
    if url.port == 443
        || has_port(config.tls.listen.as_deref(), ":443")
        || has_port(config.tls.http_listen.as_deref(), ":80")
    {
        return None;
    }

    let found = format!(
        "a certificate authority validates only on port 443 or 80, but `relay.url` has port {}",
        url.port
    );
    let remedy = "set `tls.http_listen = \"[::]:80\"` and open port 80, or forward port 443 to the relay";
    Some(Check("ACME port").warning(found).remedy(remedy))
}
