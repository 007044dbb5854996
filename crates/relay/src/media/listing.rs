//! Describes files to clients, and lists those of an owner (BUD-02).

use axum::response::Response;
use esker_nostr::PublicKey;
use hyper::{HeaderMap, http::request::Parts};
use serde_json::{Value, json};

use super::{
    FileRefusal, RefusalReason,
    catalog::{self, File, OwnedFile},
    download::is_hidden,
    routes::json_response,
    token::Token,
    types,
};
use crate::{
    http::{Site, html::field},
    settings::{Action, Operator},
    url::Url,
};

const FILES_PER_LIST: usize = 1000;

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

/// `GET /list/KEY`: an owner's files, newest first.
pub(super) async fn list(site: &Site, request: &Parts, owner: PublicKey) -> Result<Response, FileRefusal> {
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
