//! Files in a bucket of S3. Each request has a signed URL, which no error shows.

use std::{fmt, io, ops::Range, time::Duration};

use axum::body::Body;
use bytes::Bytes;
use esker_external::internal::{Connector, exchange};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use http_body_util::{BodyExt as _, Limited};
use hyper::{
    Request, Response, StatusCode,
    body::Incoming,
    header::{CONTENT_LENGTH, RANGE},
    http::request::Builder,
};
use rusty_s3::{Credentials, S3Action as _, UrlStyle};
use tokio::{sync::mpsc, task::JoinHandle, time::timeout};

use super::{Chunks, is_name};
use crate::text::excerpt;

/// The time for each step of a request, and for which its URL is valid.
const PATIENCE: Duration = Duration::from_secs(15);
const VALID: Duration = Duration::from_hours(1);

/// The time in which an upload must be confirmed after its last byte.
const CONFIRMATION: Duration = Duration::from_mins(2);

/// A bucket of S3.
pub struct Bucket {
    signer: rusty_s3::Bucket,
    /// The beginning of each key.
    prefix: String,
    credentials: Credentials,
    connector: Connector,
}

pub(in crate::media) struct Writer {
    chunks: mpsc::Sender<Bytes>,
    request: JoinHandle<io::Result<Response<Incoming>>>,
}

async fn within<T>(limit: Duration, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    timeout(limit, work)
        .await
        .unwrap_or_else(|_| Err(io::Error::other("the server does not answer")))
}

impl Bucket {
    /// Takes a URL such as `https://HOST/BUCKET` or `https://HOST/BUCKET/FOLDER`. The error says what is wrong with it.
    pub fn new(
        url: &str,
        region: &str,
        [key_id, secret]: [&str; 2],
        connector: Connector,
    ) -> Result<Self, &'static str> {
        const FORM: &str = "expected `https://HOST/BUCKET`, optionally with a folder after it";
        let uri: hyper::Uri = url.parse().map_err(|_| FORM)?;
        let (scheme, host) = uri.scheme_str().zip(uri.authority()).ok_or(FORM)?;
        let path = uri.path().trim_matches('/');
        let (name, folder) = path.split_once('/').unwrap_or((path, ""));
        if name.is_empty() || uri.query().is_some() || host.as_str().contains('@') {
            return Err(FORM);
        }
        let endpoint = format!("{scheme}://{host}").parse().map_err(|_| FORM)?;
        Ok(Self {
            signer: rusty_s3::Bucket::new(endpoint, UrlStyle::Path, name.to_owned(), region.to_owned())
                .map_err(|_| FORM)?,
            prefix: if folder.is_empty() {
                String::new()
            } else {
                format!("{folder}/")
            },
            credentials: Credentials::new(key_id, secret),
            connector,
        })
    }

    fn key(&self, name: &str) -> io::Result<String> {
        is_name(name)
            .then(|| format!("{}{name}", self.prefix))
            .ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    /// Connects, and returns the rest of the exchange.
    async fn begin(
        &self,
        request: Builder,
        body: Body,
    ) -> io::Result<impl Future<Output = io::Result<Response<Incoming>>> + use<>> {
        let request = request.body(body).map_err(io::Error::other)?;
        let url = request.uri().to_string();
        let connection = within(PATIENCE, async {
            self.connector.connect(&url).await.map_err(io::Error::other)
        })
        .await?;
        Ok(async move { accepted(exchange(connection, request).await.map_err(io::Error::other)?).await })
    }

    async fn ask(&self, request: Builder) -> io::Result<Response<Incoming>> {
        within(PATIENCE, self.begin(request, Body::empty()).await?).await
    }

    pub(super) async fn create(&self, name: &str, size: u64) -> io::Result<Writer> {
        let url = self
            .signer
            .put_object(Some(&self.credentials), &self.key(name)?)
            .sign(VALID);
        let (chunks, mut received) = mpsc::channel(1);
        // A body that ends before its length aborts the request.
        let body = Body::from_stream(stream::poll_fn(move |cx| received.poll_recv(cx)).map(io::Result::Ok));
        let request = self
            .begin(Request::put(url.as_str()).header(CONTENT_LENGTH, size), body)
            .await?;
        Ok(Writer {
            chunks,
            request: tokio::spawn(request),
        })
    }

    pub(super) async fn read(&self, name: &str, range: Range<u64>) -> io::Result<Chunks> {
        if range.is_empty() {
            return Ok(stream::empty().boxed());
        }
        let url = self
            .signer
            .get_object(Some(&self.credentials), &self.key(name)?)
            .sign(VALID);
        let wanted = format!("bytes={}-{}", range.start, range.end - 1);
        let response = self.ask(Request::get(url.as_str()).header(RANGE, wanted)).await?;
        if length(&response)? != range.end - range.start {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(response
            .into_body()
            .into_data_stream()
            .map_err(io::Error::other)
            .boxed())
    }

    pub(super) async fn size(&self, name: &str) -> io::Result<u64> {
        let url = self
            .signer
            .head_object(Some(&self.credentials), &self.key(name)?)
            .sign(VALID);
        length(&self.ask(Request::head(url.as_str())).await?)
    }

    pub(super) async fn remove(&self, name: &str) -> io::Result<()> {
        let url = self
            .signer
            .delete_object(Some(&self.credentials), &self.key(name)?)
            .sign(VALID);
        self.ask(Request::delete(url.as_str())).await.map(drop)
    }
}

impl fmt::Display for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.signer.base_url(), self.prefix)
    }
}

fn length(response: &Response<Incoming>) -> io::Result<u64> {
    let length = response
        .headers()
        .get(CONTENT_LENGTH)
        .and_then(|value| value.to_str().ok()?.parse().ok());
    length.ok_or_else(|| io::Error::other("the server's answer has no length"))
}

/// Makes an error of a refusal. Only its code is shown, because the rest may quote the signed request.
async fn accepted(response: Response<Incoming>) -> io::Result<Response<Incoming>> {
    let status = response.status();
    if status.is_success() {
        return Ok(response);
    }
    let body = Limited::new(response.into_body(), 16 << 10).collect().await;
    let body = body.map(http_body_util::Collected::to_bytes).unwrap_or_default();
    let code = str::from_utf8(&body)
        .ok()
        .and_then(|xml| xml.split_once("<Code>")?.1.split('<').next());
    let code =
        excerpt(code.unwrap_or_default(), 60).replace(|letter: char| !letter.is_ascii_alphanumeric(), "");
    let is_missing = status == StatusCode::NOT_FOUND && code != "NoSuchBucket";
    let kind = if is_missing {
        io::ErrorKind::NotFound
    } else {
        io::ErrorKind::Other
    };
    Err(io::Error::new(
        kind,
        format!("the server answers {status} {code}").trim_end(),
    ))
}

impl Writer {
    pub(super) async fn write(&mut self, chunk: Bytes) -> io::Result<()> {
        let sending = async {
            if chunk.is_empty() || self.chunks.send(chunk).await.is_ok() {
                return Ok(());
            }
            (&mut self.request).await??;
            Err(io::Error::other(
                "the server has answered before the end of the file",
            ))
        };
        within(PATIENCE, sending).await
    }

    pub(super) async fn finish(mut self) -> io::Result<()> {
        self.chunks = mpsc::channel(1).0;
        within(CONFIRMATION, async { (&mut self.request).await?.map(drop) }).await
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.request.abort();
    }
}
