//! The next steps that `init` prints.

use std::{fmt::Write as _, net::SocketAddr, path::Path};

use super::{Proxy, Purpose, Recipe};
use crate::package;

/// The parts of the set-up that are already done.
#[derive(Clone, Copy)]
pub(super) struct State {
    pub(super) has_tls: bool,
    pub(super) is_running: bool,
}

/// The numbered steps.
pub(super) fn text(
    recipe: &Recipe,
    file: &Path,
    listen: SocketAddr,
    proxy: Option<&Proxy<'_>>,
    state: State,
) -> String {
    let command = |command| indented(&package::command(Some(file), command));
    let url = &recipe.url;
    let mut steps = Vec::new();
    if state.has_tls && !state.is_running {
        steps.push(format!(
            "Point {} at this machine, and open port {} in the firewall.\n",
            url.host, url.port
        ));
    }
    if !state.has_tls && proxy.is_none() && listen.ip().is_loopback() && !url.is_loopback() {
        steps.push(format!(
            "Let other machines connect: set `listen = \"0.0.0.0:{}\"` in the file.\n",
            url.port
        ));
    }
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
        Purpose::Personal => format!("Add {url} to your client as a write (outbox) relay.\n"),
        Purpose::Family => format!(
            "Have everybody add {url} to their client. To add a person:\n\n{}",
            command("allow npub1…")
        ),
        Purpose::Inbox => format!(
            "Add {url} to your client as a read (inbox) relay, and as a relay for private messages.\n"
        ),
        Purpose::Community => format!(
            "Create an invite to {url}, and share its link:\n\n{}",
            command("invite create --uses 10")
        ),
    });
    let mut text = String::new();
    for (number, step) in (1..).zip(steps) {
        let _ = write!(text, "\n{number}. {step}");
    }
    text.trim_end().to_owned()
}

fn indented(text: &str) -> String {
    let line = |line| format!("     {line}").trim_end().to_owned() + "\n";
    text.lines().map(line).collect()
}
