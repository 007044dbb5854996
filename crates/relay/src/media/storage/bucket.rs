//! Files in a bucket of S3. Each request has a signed URL, which no error shows.
//!
//! Each uploaded file is one object, whose key ends in the file's random name.

mod direct;
mod download;
mod error;

use std::{fmt, io, ops::Range, time::Duration};

use bytes::Bytes;
use esker_external::{HttpClient, HttpError, RequestBody, ResponseBody, Retries};
use futures_util::{StreamExt as _, stream};
use hyper::{
    Request, Response,
    header::{CONTENT_LENGTH, RANGE},
};
use rusty_s3::{Credentials, S3Action as _, UrlStyle};

pub(super) use self::direct::DirectUpload;
use self::error::S3Error;
use super::{Chunks, Folder, Spool, is_name, new_name};

/// The time for which a signed URL is valid.
const URL_LIFETIME: Duration = Duration::from_hours(1);

/// A bucket of S3.
#[derive(Clone)]
pub struct Bucket {
    signer: rusty_s3::Bucket,
    /// The beginning of each key.
    prefix: String,
    credentials: Credentials,
    client: HttpClient,
    /// The local folder that takes uploads until they are complete.
    pub(in crate::media) spool_folder: Folder,
}

/// A request about one object. All are safe to repeat, because a key always gets the same bytes.
#[derive(Clone, Copy)]
enum ObjectRequest<'a> {
    /// Without a spool, it writes an empty object.
    Put(Option<&'a Spool>),
    Get(&'a Range<u64>),
    Head,
    Delete,
}

impl Bucket {
    /// Takes a URL such as `https://HOST/BUCKET` or `https://HOST/BUCKET/FOLDER`. The error says what is wrong with it.
    pub fn new(
        url: &str,
        region: &str,
        [key_id, secret]: [&str; 2],
        client: HttpClient,
        spool_folder: Folder,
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
            client,
            spool_folder,
        })
    }

    /// Returns the object's key. A name that the relay cannot have generated fails with `NotFound`.
    fn key(&self, name: &str) -> io::Result<String> {
        is_name(name)
            .then(|| format!("{}{name}", self.prefix))
            .ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn signed_request(
        &self,
        key: &str,
        action: ObjectRequest<'_>,
    ) -> Result<Request<RequestBody>, HttpError> {
        let credentials = Some(&self.credentials);
        let url = match action {
            ObjectRequest::Put(_) => self.signer.put_object(credentials, key).sign(URL_LIFETIME),
            ObjectRequest::Get(_) => self.signer.get_object(credentials, key).sign(URL_LIFETIME),
            ObjectRequest::Head => self.signer.head_object(credentials, key).sign(URL_LIFETIME),
            ObjectRequest::Delete => self.signer.delete_object(credentials, key).sign(URL_LIFETIME),
        };

        let url = url.as_str();
        let request = match action {
            ObjectRequest::Put(spool) => {
                Request::put(url).header(CONTENT_LENGTH, spool.map_or(0, Spool::size))
            }
            ObjectRequest::Get(range) => {
                Request::get(url).header(RANGE, format!("bytes={}-{}", range.start, range.end - 1))
            }
            ObjectRequest::Head => Request::head(url),
            ObjectRequest::Delete => Request::delete(url),
        };

        let body = match action {
            ObjectRequest::Put(Some(spool)) => RequestBody::new(spool.size(), spool.chunks()),
            _ => Bytes::new().into(),
        };
        request
            .body(body)
            .map_err(|error| HttpError::Broken(error.to_string()))
    }

    async fn send(&self, key: &str, action: ObjectRequest<'_>) -> Result<Response<ResponseBody>, S3Error> {
        self.send_with(key, action, &mut self.client.retries()).await
    }

    /// Repeats a request until it succeeds, fails permanently, or has used up its retries.
    async fn send_with(
        &self,
        key: &str,
        action: ObjectRequest<'_>,
        retries: &mut Retries,
    ) -> Result<Response<ResponseBody>, S3Error> {
        loop {
            let request = self.signed_request(key, action)?;
            let error = match Box::pin(self.client.send_once(request)).await {
                Ok(response) if response.status().is_success() => return Ok(response),
                Ok(response) => Box::pin(S3Error::read(response)).await,
                Err(error) => error.into(),
            };
            if !error.is_transient() || !retries.wait(error.retry_after()).await {
                return Err(error);
            }
            tracing::debug!(%error, "retrying a request to the bucket");
        }
    }

    /// Creates a temporary local file for an upload.
    pub(super) async fn scratch(&self) -> io::Result<Spool> {
        self.spool_folder.scratch().await.map_err(|error| {
            let folder = self.spool_folder.path.display();
            let text = format!("cannot create a temporary file in {folder}: {error}; set `media.spool_folder` to a writable folder");
            io::Error::new(error.kind(), text)
        })
    }

    /// Uploads a spool under a name. Without a spool, it stores an empty object.
    pub(super) async fn store(&self, name: &str, spool: Option<&Spool>) -> io::Result<()> {
        self.send(&self.key(name)?, ObjectRequest::Put(spool)).await?;
        Ok(())
    }

    pub(super) async fn read(&self, name: &str, range: Range<u64>) -> io::Result<Chunks> {
        if range.is_empty() {
            return Ok(stream::empty().boxed());
        }
        download::start(self, self.key(name)?, range).await
    }

    /// Returns an object's size. Fails with `NotFound` if the object is missing.
    pub(super) async fn size(&self, name: &str) -> io::Result<u64> {
        let key = self.key(name)?;
        match self.send(&key, ObjectRequest::Head).await {
            Ok(response) => return length(&response),
            Err(error) if error.is_transient() => return Err(error.into()),
            Err(_) => {}
        }

        // A response to HEAD has no error code, so a missing bucket or a wrong secret would look like a missing object.
        // A GET of one byte returns the code.
        let Err(error) = self.send(&key, ObjectRequest::Get(&(0..1))).await else {
            // The GET has succeeded, so whatever made HEAD fail is over.
            return length(&self.send(&key, ObjectRequest::Head).await?);
        };
        if error.kind() == io::ErrorKind::PermissionDenied && self.denial_means_missing().await? {
            return Err(io::ErrorKind::NotFound.into());
        }
        Err(error.into())
    }

    /// Without `s3:ListBucket`, S3 answers `AccessDenied` for a missing object. This tells that from a lack of other rights:
    /// a new name must be denied while it has no object, and be readable once it has one.
    async fn denial_means_missing(&self) -> io::Result<bool> {
        let key = self.key(&new_name())?;
        match self.send(&key, ObjectRequest::Get(&(0..1))).await {
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {}
            _ => return Ok(false),
        }

        self.send(&key, ObjectRequest::Put(None)).await?;
        let is_readable = self.send(&key, ObjectRequest::Head).await.is_ok();
        self.send(&key, ObjectRequest::Delete).await?;
        Ok(is_readable)
    }

    pub(super) async fn remove(&self, name: &str) -> io::Result<()> {
        self.send(&self.key(name)?, ObjectRequest::Delete).await?;
        Ok(())
    }
}

impl fmt::Display for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.signer.base_url(), self.prefix)
    }
}

fn length(response: &Response<ResponseBody>) -> io::Result<u64> {
    let length = response
        .headers()
        .get(CONTENT_LENGTH)
        .and_then(|value| value.to_str().ok()?.parse().ok());
    length.ok_or_else(|| io::Error::other("the server's answer has no length"))
}
