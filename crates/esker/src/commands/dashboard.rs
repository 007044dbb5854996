//! `esker dashboard`: web pages for the coordination store, without a relay.

use std::net::SocketAddr;

use anyhow::Context as _;
use esker_dashboard::{SignIn, pages};
use serde_json::json;
use tokio::net::TcpListener;

use crate::{commands::admin::reachable, context::Context, coordination, exit::Exit, output, store::Access};

/// Arguments of `dashboard`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Prints a link that signs a browser in for as long as the command runs. The pages show payloads, and pause, \
retry and cancel jobs. They use plain HTTP, so reach them from another machine through an SSH tunnel.

Examples:
  esker dashboard --store app.db
  esker dashboard --store postgres://app@db/app --listen 127.0.0.1:9000")]
pub(crate) struct Dashboard {
    /// The address and port to listen on; port 0 picks a free one
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:7780")]
    listen: SocketAddr,
}

/// Runs the command.
pub(crate) async fn run(context: Context, Dashboard { listen }: Dashboard) -> anyhow::Result<Exit> {
    coordination::run(&context, Access::Change, async |store| {
        let listener = TcpListener::bind(listen).await;
        let listener = listener.with_context(|| format!("cannot listen on {listen}; choose another address with --listen"))?;
        if !listen.ip().is_loopback() {
            eprintln!("warning: other machines can reach the pages, and the link and the payloads travel unencrypted");
        }
        let sign_in = SignIn::new()?;
        let address = format!("http://{}/{}", reachable(listener.local_addr()?), sign_in.query());
        output::line(if context.json { json!({ "address": address }).to_string() } else { address })?;
        let serving = axum::serve(listener, sign_in.guard(pages(store.clone())));
        context.interrupt.token().run_until_cancelled(serving.into_future()).await.transpose()?;
        Ok(Exit::Done)
    })
    .await
}
