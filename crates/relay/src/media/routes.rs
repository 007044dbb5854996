//! Dispatches the requests of Blossom, which are at the root of the relay's host (RELAY-140).
//!
//! [`Media`] is an [`Interceptor`]: it sees each request before the relay's own routes do, and takes those whose path is
//! a [`Route`].

use std::sync::Arc;

use axum::{
    body::Body,
    extract::Request,
    response::{IntoResponse as _, Response},
};
use esker_db_api::BoxFuture;
use esker_nostr::{EventId, PublicKey};
use hyper::{
    Method, StatusCode,
    header::{
        ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN,
        ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE, HeaderValue,
    },
    http::request::Parts,
};
use serde_json::Value;

use super::{
    FileRefusal, Media, RefusalReason,
    catalog::{self, CatalogEdit},
    listing::list,
    report::report,
    token::Token,
    upload_request::Endpoint,
};
use crate::{
    http::{Interceptor, Peer, Site, response::with_type},
    settings::{Action, Operator},
};

enum Route {
    /// `/upload` stores a file as it is, and `/media` removes a picture's metadata first.
    Upload(Endpoint),
    /// `/mirror` asks the server to fetch a URL, which this relay refuses.
    Mirror,
    Report,
    List(PublicKey),
    /// The hash, in lower case.
    File(String),
}

impl Route {
    fn of(path: &str) -> Option<Self> {
        let path = path.strip_prefix('/')?;
        match (path, path.strip_prefix("list/")) {
            ("upload", _) => Some(Self::Upload(Endpoint::Upload)),
            ("media", _) => Some(Self::Upload(Endpoint::Media)),
            ("mirror", _) => Some(Self::Mirror),
            ("report", _) => Some(Self::Report),
            (_, Some(key)) => PublicKey::from_hex(key).map(Self::List),
            _ => {
                let (hash, extension) = path.split_once('.').unwrap_or((path, ""));
                parse_hash(hash)
                    .filter(|_| !extension.contains('/'))
                    .map(Self::File)
            }
        }
    }
}

/// Returns a SHA-256 in lower case, if the text is one. It has the same form as an event's id.
pub(super) fn parse_hash(text: &str) -> Option<String> {
    let hash = text.to_ascii_lowercase();
    EventId::from_hex(&hash).map(|_| hash)
}

pub(super) fn peer_of(request: &Parts) -> &Peer {
    request.extensions.get().expect("each request has one")
}

impl Interceptor for Media {
    /// Answers a Blossom request. Returns any other request as the error, so that the relay's own routes get it.
    fn answer(
        self: Arc<Self>,
        site: &Arc<Site>,
        request: Request,
    ) -> Result<BoxFuture<'static, Response>, Box<Request>> {
        let path = request.uri().path();
        // The relay's own path may look like one of these routes. Only a `PUT` there is meant for files.
        let Some(route) = Route::of(path).filter(|_| {
            *request.method() == Method::PUT || !site.node.settings().fixed.urls.is_endpoint(path)
        }) else {
            return Err(request.into());
        };

        let site = Arc::clone(site);
        Ok(Box::pin(async move {
            let (request, body) = request.into_parts();
            let mut response = if request.method == Method::PUT && matches!(route, Route::Upload(_)) {
                // In a task of its own, an upload runs to its end even if the client leaves.
                let responding = Box::pin(self.respond(site, route, request, body));
                let joined = tokio::spawn(responding).await;
                joined.unwrap_or_else(|error| FileRefusal::from(error).into_response())
            } else {
                self.respond(site, route, request, body).await
            };

            let headers = response.headers_mut();
            headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, HeaderValue::from_static("*"));
            headers.insert(
                ACCESS_CONTROL_EXPOSE_HEADERS,
                HeaderValue::from_static("*, x-reason"),
            );
            response
        }))
    }

    fn metrics(&self, text: &mut String) {
        self.refusals.write_metrics(text);
    }
}

impl Media {
    /// Handles a request, turns a refusal into its response, and counts it.
    async fn respond(self: Arc<Self>, site: Arc<Site>, route: Route, request: Parts, body: Body) -> Response {
        let answer = Arc::clone(&self).route(&site, route, &request, body).await;
        let response = answer.unwrap_or_else(FileRefusal::into_response);
        self.refusals.record(&request, &response);
        response
    }

    async fn route(
        self: Arc<Self>,
        site: &Site,
        route: Route,
        request: &Parts,
        body: Body,
    ) -> Result<Response, FileRefusal> {
        match (route, request.method.clone()) {
            (_, Method::OPTIONS) => Ok(preflight()),
            (Route::File(hash), Method::GET | Method::HEAD) => {
                self.download(&site.node, request, &hash).await
            }
            (Route::File(hash), Method::DELETE) => self.delete(site, request, &hash).await,
            (Route::Upload(endpoint), Method::HEAD) => {
                self.preview_upload(&site.node, endpoint, request).await
            }
            (Route::Upload(endpoint), Method::PUT) => {
                Box::pin(self.upload(site, endpoint, request, body)).await
            }
            (Route::List(owner), Method::GET) => list(site, request, owner).await,
            (Route::Report, Method::PUT) => report(site, request, body).await,
            (Route::Mirror, _) => Err(FileRefusal::new(
                RefusalReason::Method,
                "this relay does not fetch URLs; upload the file instead",
            )),
            _ => Err(FileRefusal::new(
                RefusalReason::Method,
                "this path does not take this method",
            )),
        }
    }

    /// `DELETE /HASH`: takes a file from its owner. Its bytes are removed once it has no owner. Anybody may delete
    /// their own files, also after a ban or the end of a membership.
    async fn delete(&self, site: &Site, request: &Parts, hash: &str) -> Result<Response, FileRefusal> {
        let token = Token::of(&site.node, request, &["delete"])?;
        token.check_names(hash)?;
        let owner = token.key.to_string();

        // Ownership is checked before the transaction, so that a client without the file cannot make other writers
        // wait. Only operators learn that somebody else's file exists.
        let file = catalog::file(&site.node, hash).await?;
        if !file.ok_or(FileRefusal::NOT_FOUND)?.owners.contains_key(&owner) {
            let may_know = site.node.settings().may(Operator::Key(token.key), Action::Look);
            may_know.map_err(|_| FileRefusal::NOT_FOUND)?;
            return Err(FileRefusal::new(
                RefusalReason::NotAllowed,
                "only its owner may delete a file; remove it in the console, or with `esker ban HASH`",
            ));
        }

        let mut edit = CatalogEdit::begin(&site.node).await?;
        let file = edit
            .disown(hash, |key| key == owner)
            .await?
            .ok_or(FileRefusal::NOT_FOUND)?;
        edit.commit().await?;

        if file.owners.is_empty() {
            let progress = &peer_of(request).progress;
            progress.suspend();
            self.remove_soon(&site.node, &file.name).await;
            progress.note();
        }
        Ok(StatusCode::NO_CONTENT.into_response())
    }
}

fn preflight() -> Response {
    let headers = [
        (ACCESS_CONTROL_ALLOW_HEADERS, "Authorization, *"),
        (ACCESS_CONTROL_ALLOW_METHODS, "GET, HEAD, PUT, DELETE"),
        (ACCESS_CONTROL_MAX_AGE, "86400"),
    ];
    (StatusCode::NO_CONTENT, headers).into_response()
}

pub(super) fn json_response(value: &Value) -> Response {
    with_type(value.to_string().into(), "application/json")
}
