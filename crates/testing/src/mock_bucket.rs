//! An S3 bucket in memory, behind a fault proxy. It does not check signatures.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard},
};

use hyper::{
    Request, Response,
    body::Bytes,
    header::{CONTENT_LENGTH, RANGE},
};

use crate::fault_proxy::FaultProxy;

/// A running bucket.
pub struct MockBucket {
    /// The proxy through which all requests pass.
    pub proxy: FaultProxy,
    state: Arc<Mutex<BucketState>>,
}

/// The objects of a bucket, and the rights of its key.
#[derive(Default)]
#[non_exhaustive]
pub struct BucketState {
    /// The objects by their paths.
    pub objects: HashMap<String, Bytes>,
    /// The key lacks `s3:ListBucket`, so a missing object gives 403 instead of 404.
    pub denies_listing: bool,
    /// The key lacks `s3:GetObject` for the paths that end with this text.
    pub denies_reading: Option<String>,
    /// The status and the error code with which all requests are refused.
    pub refusal: Option<(u16, &'static str)>,
}

impl MockBucket {
    /// Starts an empty bucket, whose key has all rights.
    pub fn start() -> Self {
        let state = Arc::new(Mutex::new(BucketState::default()));
        let shared = Arc::clone(&state);
        let proxy = FaultProxy::mock(move |request| shared.lock().unwrap().respond(request));
        Self { proxy, state }
    }

    /// Locks its state.
    pub fn state(&self) -> MutexGuard<'_, BucketState> {
        self.state.lock().unwrap()
    }
}

impl BucketState {
    fn respond(&mut self, request: Request<Bytes>) -> Response<Bytes> {
        if let Some((status, code)) = self.refusal {
            return error(status, code);
        }

        let (head, body) = request.into_parts();
        let path = head.uri.path();
        let is_unreadable = self
            .denies_reading
            .as_deref()
            .is_some_and(|end| path.ends_with(end));

        match (head.method.as_str(), self.objects.get(path).cloned()) {
            ("PUT", _) if !head.headers.contains_key(CONTENT_LENGTH) => error(411, "MissingContentLength"),
            ("PUT", _) => {
                self.objects.insert(path.to_owned(), body);
                response(200, Bytes::new())
            }
            ("DELETE", _) => {
                self.objects.remove(path);
                response(204, Bytes::new())
            }
            (_, object) if is_unreadable || object.is_none() && self.denies_listing => {
                error(403, "AccessDenied")
            }
            (_, None) => error(404, "NoSuchKey"),
            ("HEAD", Some(object)) => Response::builder()
                .header(CONTENT_LENGTH, object.len())
                .body(Bytes::new())
                .unwrap(),
            (_, Some(object)) => part(&object, head.headers[RANGE].to_str().unwrap()),
        }
    }
}

fn part(object: &Bytes, range: &str) -> Response<Bytes> {
    let (first, last) = range.strip_prefix("bytes=").unwrap().split_once('-').unwrap();
    let first: usize = first.parse().unwrap();
    let last: usize = last.parse().unwrap();
    if first >= object.len() {
        return error(416, "InvalidRange");
    }
    response(206, object.slice(first..object.len().min(last + 1)))
}

fn response(status: u16, body: Bytes) -> Response<Bytes> {
    Response::builder().status(status).body(body).unwrap()
}

/// Like an error of S3, the response quotes the signed request.
fn error(status: u16, code: &str) -> Response<Bytes> {
    let xml =
        format!("<Error><Code>{code}</Code><CanonicalRequest>X-Amz-Credential=id</CanonicalRequest></Error>");
    response(status, xml.into())
}
