//! The requests of Blossom, which are at the root of the relay's host (RELAY-140).

use std::sync::Arc;

use axum::{
    body::{Body, to_bytes},
    extract::Request,
    response::{IntoResponse as _, Response},
};
use esker_db_api::BoxFuture;
use esker_events_api::{Outcome, ReasonPrefix};
use esker_nostr::{Event, EventFields as _, EventId, PublicKey};
use hyper::{
    HeaderMap, Method, StatusCode,
    header::{
        ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN,
        ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE, HeaderValue,
    },
    http::request::Parts,
};
use serde_json::{Value, json};

use super::{
    FileRefusal, Media, RefusalReason,
    catalog::{self, CatalogEdit, File, OwnedFile},
    download::is_hidden,
    token::Token,
    types,
    upload_request::Endpoint,
};
use crate::{
    http::{Interceptor, Peer, Site, html::field, response::with_type},
    kinds::REPORT,
    policy::Verdict,
    settings::{Action, Operator},
    url::Url,
};

const FILES_PER_LIST: usize = 1000;

const REPORT_BYTES_MAX: usize = 16 << 10;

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
            (Route::Upload(endpoint), Method::HEAD) => self.try_upload(&site.node, endpoint, request).await,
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

/// The description of a file (BUD-02). Its URL has the host at which the client has asked, if that is one of the relay's.
pub(super) fn descriptor(site: &Site, headers: &HeaderMap, hash: &str, file: &File, uploaded: i64) -> Value {
    let settings = site.node.settings();
    let asked = Url::of_request(headers);
    let own = settings
        .fixed
        .urls
        .all()
        .find(|url| asked.as_ref().is_some_and(|asked| asked.host() == url.host()));
    let root = own
        .cloned()
        .or_else(|| site.url(headers))
        .map(|url| url.pages().to_string());

    let url = format!(
        "{}/{hash}.{}",
        root.unwrap_or_default(),
        types::extension(&file.media_type)
    );
    json!({ "url": url, "sha256": hash, "size": file.size, "type": file.media_type, "uploaded": uploaded })
}

pub(super) fn json_response(value: &Value) -> Response {
    with_type(value.to_string().into(), "application/json")
}

/// `GET /list/KEY`: an owner's files, newest first.
async fn list(site: &Site, request: &Parts, owner: PublicKey) -> Result<Response, FileRefusal> {
    let token = Token::of(&site.node, request, &["list"])?;
    let settings = site.node.snapshot();
    if token.key != owner && settings.may(Operator::Key(token.key), Action::Look).is_err() {
        return Err(FileRefusal::new(
            RefusalReason::NotAllowed,
            "only their owner and the relay's operators may list files",
        ));
    }

    let parameter = |name| field(request.uri.query().unwrap_or_default().as_bytes(), name);
    let number = |name, default: i64| match &*parameter(name) {
        "" => Ok(default),
        text => text.parse().ok().filter(|number| *number >= 0).ok_or_else(|| {
            FileRefusal::new(
                RefusalReason::Malformed,
                format!("`{name}` must be a whole number"),
            )
        }),
    };
    let times = number("since", i64::MIN)?..=number("until", i64::MAX)?;
    let limit =
        usize::try_from(number("limit", i64::MAX)?).map_or(FILES_PER_LIST, |limit| limit.min(FILES_PER_LIST));

    // The stored list is oldest first, so the next page is the part before the cursor.
    let mut files = catalog::owned(&site.node, &owner.to_string()).await?;
    let cursor = parameter("cursor");
    if !cursor.is_empty() {
        let place = files.iter().position(|file| file.hash == cursor);
        files.truncate(place.ok_or_else(|| {
            FileRefusal::new(RefusalReason::Malformed, "`cursor` is not a file of this list")
        })?);
    }

    let mut found = Vec::new();
    for OwnedFile {
        hash, uploaded_at, ..
    } in files
        .iter()
        .rev()
        .filter(|file| times.contains(&file.uploaded_at))
    {
        if found.len() == limit {
            break;
        }
        let file = catalog::file(&site.node, hash)
            .await?
            .filter(|file| !is_hidden(&settings, hash, file));
        found.extend(file.map(|file| descriptor(site, &request.headers, hash, &file, *uploaded_at)));
    }
    Ok(json_response(&found.into()))
}

/// Stores a report as if its author had published it (BUD-09).
async fn report(site: &Site, request: &Parts, body: Body) -> Result<Response, FileRefusal> {
    let wrong = |reason: String| FileRefusal::new(RefusalReason::Malformed, reason);
    let json = to_bytes(body, REPORT_BYTES_MAX)
        .await
        .map_err(|_| wrong(format!("a report has at most {REPORT_BYTES_MAX} bytes")))?;
    let event = Event::parse(&json).map_err(|error| wrong(format!("the report is invalid: {error}")))?;

    if event.kind() != REPORT || !crate::tags::values(&event, "x").any(|hash| parse_hash(hash).is_some()) {
        return Err(wrong(format!(
            "a report is an event of kind {REPORT} with the files' hashes in `x` tags"
        )));
    }
    event
        .verify()
        .map_err(|error| wrong(format!("the report is invalid: {error}")))?;
    // The rules of rooms apply only to events that arrive over the WebSocket.
    if event.tags().any(|tag| tag.name() == "h") {
        return Err(wrong("publish a report for a room to the relay itself".into()));
    }

    let client = request.extensions.get::<Peer>().map(|peer| &peer.client);
    if let Verdict::Refuse { message, .. } = site.relay.policies.decide(client, &event).await {
        let message = crate::reason::PrefixedReason::parse(message);
        let reason = match message.prefix {
            Some(ReasonPrefix::RateLimited) => RefusalReason::Rate,
            _ => RefusalReason::NotAllowed,
        };
        return Err(FileRefusal::new(reason, message));
    }

    match site
        .node
        .store
        .insert_batch(vec![site.node.mark_reply(Arc::new(event))])
        .await
        .remove(0)
    {
        Outcome::Stored | Outcome::Duplicate => Ok(StatusCode::OK.into_response()),
        Outcome::Failed(reason) => Err(esker_events_api::Error::Engine(reason.into()).into()),
        _ => Err(wrong("the report has expired, or was withdrawn".into())),
    }
}
