//! Fetches the other relay's information document (NIP-11), to learn whether it hosts rooms.

use std::{io, sync::Arc, time::Duration};

use esker_events_api::BoxFuture;
use esker_external::{Connector, send};
use serde_json::Value;
use tokio::time::timeout;
use tokio_tungstenite::tungstenite::http::{Request, Uri, header::ACCEPT};

const FETCH_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_DOCUMENT_BYTES: usize = 4 << 20;

/// Fetches the JSON of a relay's information document.
pub type DocumentFetcher = Arc<dyn Fn() -> BoxFuture<'static, io::Result<Vec<u8>>> + Send + Sync>;

/// Returns the fetcher for the relay at a WebSocket URL. It follows no redirect.
pub fn document_fetcher(connector: Connector, url: String) -> DocumentFetcher {
    Arc::new(move || {
        let connector = connector.clone();
        let url = url.clone();
        Box::pin(async move { timeout(FETCH_TIMEOUT, fetch(&connector, &url)).await? })
    })
}

async fn fetch(connector: &Connector, url: &str) -> io::Result<Vec<u8>> {
    let request = Request::get(without_login(url)?)
        .header(ACCEPT, "application/nostr+json")
        .body(Vec::new())
        .map_err(io::Error::other)?;
    let connection = connector.connect(url).await.map_err(io::Error::other)?;
    let response = send(connection, request, Some(MAX_DOCUMENT_BYTES))
        .await
        .map_err(io::Error::other)?;

    let status = response.status();
    if !status.is_success() {
        return Err(io::Error::other(format!("the status is {status}")));
    }
    Ok(response.into_body().into())
}

/// Removes a URL's login, which must not reach the `Host` header.
fn without_login(url: &str) -> io::Result<String> {
    let parsed: Uri = url.parse().map_err(io::Error::other)?;
    let parts = parsed
        .authority()
        .and_then(|authority| authority.as_str().rsplit_once('@'));
    Ok(match parts {
        Some((login, _)) => url.replacen(&format!("{login}@"), "", 1),
        None => url.to_owned(),
    })
}

/// Returns `true` if a document lists NIP-29. JSON without a list of NIPs is an error, because it may be a
/// proxy's error page.
pub(super) fn lists_rooms(json: &[u8]) -> io::Result<bool> {
    let document: Value = serde_json::from_slice(json)?;
    let Some(nips) = document["supported_nips"].as_array() else {
        return Err(io::Error::other("it has no list `supported_nips`"));
    };
    Ok(nips.iter().any(|nip| *nip == 29 || *nip == "29"))
}
