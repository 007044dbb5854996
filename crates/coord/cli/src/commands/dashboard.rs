//! `esker dashboard`: web pages for the coordination store, without a relay.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use anyhow::Context as _;
use axum::Router;
use esker_dashboard::{SignIn, internal::Metrics, pages};
use serde_json::json;
use tokio::net::TcpListener;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::{
    context::Context,
    exit::Exit,
    output,
    store::{self, Access},
};

/// Arguments of `dashboard`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Prints a link that signs a browser in for as long as the command runs. The pages show payloads, and signal, \
retry and cancel jobs. They use plain HTTP, so reach them from another machine through an SSH tunnel. On loopback, \
/metrics needs no sign-in.

Examples:
  esker dashboard --store app.db
  esker dashboard --store postgres://app@db/app --listen 127.0.0.1:9000
  esker dashboard --store app.db --metrics 0.0.0.0:9464")]
pub struct Dashboard {
    /// The address and port to listen on; port 0 picks a free one
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:7780")]
    listen: SocketAddr,
    /// Also serve Prometheus metrics at /metrics on this address and port
    #[arg(long, value_name = "ADDRESS")]
    metrics: Option<SocketAddr>,
}

/// Runs the command.
pub(crate) async fn run(context: Context, args: Dashboard) -> anyhow::Result<Exit> {
    store::run(&context, Access::Change, async |store| {
        let listener = bind(args.listen, "--listen").await?;
        let sign_in = SignIn::new()?;
        let metrics = Metrics::new(store.clone());

        // The metrics have no sign-in, so they share the port of the pages only on loopback.
        let mut routes = sign_in.guard(pages(store.clone()));
        if args.listen.ip().is_loopback() {
            routes = routes.nest("/metrics", metrics.route());
        } else {
            eprintln!(
                "warning: other machines can reach the pages, and the link and the payloads travel unencrypted"
            );
        }
        let only_metrics = Router::new().nest("/metrics", metrics.route());
        let _serving = serve_metrics(args.metrics, only_metrics).await?;

        let address = format!("http://{}/{}", reachable(listener.local_addr()?), sign_in.query());
        output::result(context.json, json!({ "address": address }), address)?;

        let serving = axum::serve(listener, routes).into_future();
        let stop = context.interrupt.token();
        stop.run_until_cancelled(serving).await.transpose()?;
        Ok(Exit::Done)
    })
    .await
}

/// Serves routes that include `/metrics` on an address, if there is one, until the result is dropped.
pub(crate) async fn serve_metrics(address: Option<SocketAddr>, routes: Router) -> anyhow::Result<DropGuard> {
    let stop = CancellationToken::new();
    if let Some(address) = address {
        let listener = bind(address, "--metrics").await?;
        eprintln!("metrics at http://{}/metrics", reachable(listener.local_addr()?));
        let serving = axum::serve(listener, routes);
        tokio::spawn(stop.clone().run_until_cancelled_owned(serving.into_future()));
    }
    Ok(stop.drop_guard())
}

async fn bind(address: SocketAddr, flag: &str) -> anyhow::Result<TcpListener> {
    let listener = TcpListener::bind(address).await;
    listener.with_context(|| format!("cannot listen on {address}; choose another address with {flag}"))
}

/// The address at which a browser on this machine reaches a server that listens on all addresses.
pub fn reachable(mut listen: SocketAddr) -> SocketAddr {
    match listen.ip() {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => listen.set_ip(Ipv4Addr::LOCALHOST.into()),
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => listen.set_ip(Ipv6Addr::LOCALHOST.into()),
        _ => {}
    }
    listen
}
