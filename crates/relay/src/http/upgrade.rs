//! The upgrade of an HTTP connection to a WebSocket.

use std::sync::Arc;

use axum::{body::Body, extract::Request, response::Response};
use hyper::{
    StatusCode,
    header::{
        CONNECTION, HeaderValue, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_EXTENSIONS, SEC_WEBSOCKET_VERSION,
        UPGRADE,
    },
    upgrade::OnUpgrade,
};
use hyper_util::rt::TokioIo;

use super::{
    response::{plain, refuse_wrong_path},
    site::{Peer, Site},
};
use crate::{
    net::socket::Socket,
    net::transport::websocket::{
        self, ClientCompressor, WebSocketOptions,
        handshake::{Handshake, HandshakeError},
    },
    protocol::connection,
};

/// Answers a request for a WebSocket. Returns `None` for any other request.
pub(super) fn websocket(site: &Arc<Site>, peer: &Peer, request: &mut Request) -> Option<Response> {
    let handshake = Handshake::read(request.method(), request.version(), request.headers())?;
    Some(match handshake {
        _ if let Some(response) = refuse_wrong_path(&site.node, request.uri()) => response,
        Ok(handshake) => {
            let upgrade = hyper::upgrade::on(request);
            let agreed = handshake.deflate.as_ref();
            let deflate =
                agreed.map(|(agreement, _)| ClientCompressor::new(Arc::clone(&site.deflate), *agreement));
            tokio::spawn(serve(Arc::clone(site), peer.clone(), upgrade, deflate));
            switching_protocols(handshake)
        }
        Err(HandshakeError::Version) => {
            let mut response = plain(
                StatusCode::UPGRADE_REQUIRED,
                "this relay supports only WebSocket version 13\n",
            );
            let headers = response.headers_mut();
            headers.insert(UPGRADE, HeaderValue::from_static("websocket"));
            headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
            headers.insert(SEC_WEBSOCKET_VERSION, HeaderValue::from_static("13"));
            response
        }
        Err(HandshakeError::Malformed(reason)) => plain(StatusCode::BAD_REQUEST, reason),
    })
}

/// Takes the socket back from hyper once the response is sent, which frees the HTTP connection's state. Then
/// serves the WebSocket until it ends.
async fn serve(site: Arc<Site>, peer: Peer, upgrade: OnUpgrade, deflate: Option<ClientCompressor>) {
    let Ok(upgraded) = upgrade.await else { return };
    let Ok(parts) = upgraded.downcast::<TokioIo<Socket>>() else {
        unreachable!("the socket is what this server gave to hyper");
    };

    let relay = Arc::clone(&site.relay);
    let settings = WebSocketOptions {
        message_max: relay.limits.message_bytes,
        deflate,
        stall_timeout: relay.limits.stall_timeout(),
        message_timeout: relay.limits.message_timeout(),
        account: Arc::clone(peer.permit.account()),
    };

    let (source, sink) = websocket::split(parts.io.into_inner(), parts.read_buf, settings);
    connection::serve(relay, peer.client, peer.permit.account(), source, sink).await;
    // The permit counts the connection against the relay's limits, so it is held until the WebSocket has ended.
    drop(peer.permit);
}

fn switching_protocols(handshake: Handshake) -> Response {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;

    let headers = response.headers_mut();
    headers.insert(UPGRADE, HeaderValue::from_static("websocket"));
    headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
    let accept = HeaderValue::from_str(&handshake.accept).expect("base64 is a header value");
    headers.insert(SEC_WEBSOCKET_ACCEPT, accept);
    if let Some((_, deflate)) = handshake.deflate {
        headers.insert(SEC_WEBSOCKET_EXTENSIONS, deflate);
    }
    response
}
