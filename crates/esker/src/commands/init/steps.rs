//! The next steps that `init` prints.

use std::{fmt::Write as _, net::SocketAddr, path::Path};

use super::{Proxy, Purpose, Recipe};
use crate::{
    acme_checks,
    config::{Config, sections::LinkAccess},
    package,
    public_url::PublicUrl,
};

/// The parts of the set-up that are already done.
#[derive(Clone, Copy)]
pub(super) struct SetupState<'a> {
    /// The configuration that was written.
    pub(super) config: &'a Config,
    pub(super) is_running: bool,
}

/// The numbered steps, after a note if a private relay has public files. `file` is the new configuration file. `proxy`
/// is the reverse proxy to set up, or `None` if clients connect to the relay directly.
pub(super) fn text(
    recipe: &Recipe,
    file: &Path,
    listen: SocketAddr,
    proxy: Option<&Proxy<'_>>,
    state: SetupState<'_>,
) -> String {
    let command = |command| indented(&package::command(Some(file), command));
    let url = &recipe.url;
    let mut steps = Vec::new();

    let has_tls = state.config.tls.is_on();
    if has_tls && !state.is_running {
        steps.extend(tls_steps(state.config, url));
    }
    if !has_tls && proxy.is_none() && listen.ip().is_loopback() && !url.is_loopback() {
        steps.push(format!(
            "Let other machines connect: set `listen = \"0.0.0.0:{}\"` in the file.\n",
            url.port
        ));
    }
    // A `ws://` URL on this machine needs no proxy if the relay listens at that URL's address.
    if let (Some(local), Some(_)) = (url.local_address(), proxy) {
        steps.push(format!("The relay listens on {listen}. To do without the proxy below, set `listen = \"{local}\"` in the file.\n"));
    }

    if !state.is_running {
        steps.push(format!(
            "Start the relay:\n\n{}",
            indented(&package::start(Some(file)))
        ));
    }

    if let Some(proxy) = proxy {
        let certificate = if url.is_encrypted {
            "get a certificate, for example with certbot,\n   "
        } else {
            ""
        };
        let instead = if url.is_encrypted && cfg!(feature = "serve-tls") {
            "\n   To do without one, pass --acme, or name a certificate's files under [tls]."
        } else {
            ""
        };
        steps.push(format!(
            "Point {} at this machine, and set up one reverse proxy.{instead}\n\n   \
             For Caddy, add this to /etc/caddy/Caddyfile, and run `sudo systemctl reload caddy`:\n\n{}\n   \
             For nginx, {certificate}write this to /etc/nginx/conf.d/esker.conf, and run `sudo systemctl reload nginx`:\n\n{}",
            url.host,
            indented(&proxy.caddy()),
            indented(&proxy.nginx()),
        ));
    }

    steps.push(format!("Check the set-up:\n\n{}", command("doctor")));
    steps.push(match recipe.purpose {
        Purpose::Public => format!(
            "Add {url} to your client. To moderate, sign in to the console:\n\n{}",
            command("admin")
        ),
        Purpose::Personal => format!(
            "Add {url} to your client as a read and write relay, and as a relay for private messages.\n   \
             The relay then fetches your history from your other relays. The console's Work page shows the progress:\n\n{}",
            command("admin")
        ),
        Purpose::Family => format!(
            "Have everybody add {url} to their client. To add a person:\n\n{}",
            command("allow npub1…")
        ),
        Purpose::Inbox => format!(
            "Add {url} to your client as a read and write relay, and as a relay for private messages.\n"
        ),
        Purpose::Community => format!(
            "Create an invite to {url}, and share its link:\n\n{}",
            command("invite create --uses 10")
        ),
    });

    let mut text = String::new();
    let media = &state.config.media;
    if recipe.purpose.has_members() && media.enabled && media.by_link == LinkAccess::All {
        text += "Anyone who has a file's link can read it, because `media.by_link` is \"all\". Remove that key to make pictures private.\n";
    }
    for (number, step) in (1..).zip(steps) {
        let _ = write!(text, "\n{number}. {step}");
    }
    text.trim_end().to_owned()
}

/// The steps before a relay can serve TLS. They begin with the remedy if it would get no certificate (RELAY-193).
fn tls_steps(config: &Config, url: &PublicUrl) -> Vec<String> {
    let mut steps = Vec::new();
    if config.tls.acme {
        // The host name is checked only for the default authority.
        let has_own_authority = config.chosen().any(|key| key == "tls.acme_directory");
        if !has_own_authority
            && let Some(remedy) = acme_checks::check_name(url).and_then(|finding| finding.remedy)
        {
            return vec![format!(
                "First, {remedy}.\n   Run `esker init` again with that change, because it affects the steps below.\n"
            )];
        }
        if let Some(remedy) = acme_checks::check_port(config, url).and_then(|finding| finding.remedy) {
            steps.push(format!("First, {remedy}.\n"));
        }
    }

    let has_port_80 = config
        .tls
        .http_listen
        .as_deref()
        .is_some_and(|address| address.ends_with(":80"));
    let also = if has_port_80 { " and port 80" } else { "" };
    steps.push(format!(
        "Point {} at this machine, and open port {}{also} in the firewall.\n",
        url.host, url.port
    ));
    steps
}

fn indented(text: &str) -> String {
    let line = |line| format!("     {line}").trim_end().to_owned() + "\n";
    text.lines().map(line).collect()
}
