//! Spools, and a bucket behind a proxy that injects faults.

use std::{fs, path::Path, time::Duration};

use esker_external::{Connector, HttpClient, RetryPolicy};
use esker_testing::{fault_proxy::Fault, mock_bucket::MockBucket};
use futures_util::{TryStreamExt as _, future::join_all};
use tempfile::TempDir;

use super::*;

const NAME: &str = "0123456789abcdef0123456789abcdef";

/// For tests that count requests: a busy machine causes no retry.
const COUNTING: RetryPolicy = RetryPolicy {
    attempts: 4,
    first_pause: Duration::ZERO,
    budget: Duration::from_mins(1),
    stall_timeout: Duration::from_mins(1),
};

/// For tests with stalls: a busy machine causes no failure.
const STALLING: RetryPolicy = RetryPolicy {
    attempts: 100,
    stall_timeout: Duration::from_millis(400),
    ..COUNTING
};

fn bucket(server: &MockBucket, policy: RetryPolicy, spool_folder: Folder) -> Storage {
    let url = format!("http://127.0.0.1:{}/bucket", server.proxy.port());
    let client = HttpClient::new(Connector::default(), policy);
    let bucket = Bucket::new(&url, "region", ["id", "secret"], client, spool_folder);
    Storage::Bucket(Box::new(bucket.unwrap()))
}

fn folder(path: &Path) -> Folder {
    Folder {
        path: path.to_owned(),
        free_space: |_| None,
    }
}

fn start(policy: RetryPolicy) -> (MockBucket, Storage, TempDir) {
    let server = MockBucket::start();
    let spools = tempfile::tempdir().unwrap();
    let storage = bucket(&server, policy, folder(spools.path()));
    (server, storage, spools)
}

fn noise(length: usize) -> Vec<u8> {
    let mut content = vec![0; length];
    fastrand::Rng::with_seed(1).fill(&mut content);
    content
}

async fn write(storage: &Storage, content: &[u8]) -> io::Result<()> {
    let mut spool = storage.spool(NAME).await?;
    spool.write(Bytes::copy_from_slice(content)).await?;
    storage.store(spool).await
}

async fn read(storage: &Storage, range: Range<u64>) -> io::Result<Vec<u8>> {
    let chunks: Vec<Bytes> = storage.read(NAME, range).await?.try_collect().await?;
    Ok(chunks.concat())
}

#[tokio::test]
async fn relay_186_each_operation_survives_each_fault_at_each_request() {
    let content = &noise(140_000);
    let cases = (0..6).flat_map(|nth| Fault::ALL.map(|fault| (nth, fault)));
    join_all(cases.map(|(nth, fault)| async move {
        let case = format!("{fault:?} at request {nth}");
        let (server, storage, _spools) = start(STALLING);
        server.proxy.inject(nth, fault);
        assert_eq!(storage.size(NAME).await.expect(&case), None, "{case}");
        write(&storage, content).await.expect(&case);
        assert_eq!(storage.size(NAME).await.expect(&case), Some(140_000), "{case}");
        assert!(
            read(&storage, 7..139_999).await.expect(&case) == content[7..139_999],
            "{case}"
        );
        storage.remove(NAME).await.expect(&case);
        assert!(server.state().objects.is_empty(), "{case}");
        assert_eq!(server.proxy.injected(), 1, "{case}");
    }))
    .await;
}

#[tokio::test]
async fn relay_186_downloads_reuse_their_connections() {
    let (server, storage, _spools) = start(COUNTING);
    write(&storage, b"content").await.unwrap();
    for _ in 0..40 {
        assert_eq!(read(&storage, 0..7).await.unwrap(), b"content");
    }
    assert_eq!(server.proxy.requests().len(), 41);
    // A request can begin just before the previous connection is back in the pool.
    assert!(server.proxy.connections() <= 4, "{}", server.proxy.connections());
}

#[tokio::test]
async fn relay_186_a_request_is_not_retried_sooner_than_the_bucket_asks() {
    let (server, storage, _spools) = start(COUNTING);
    server.proxy.inject(0, Fault::Busy(61));
    assert!(storage.size(NAME).await.is_err());
    assert_eq!(server.proxy.requests().len(), 1);
}

// The proxy answers early, and then resets the connection. Other systems may discard that answer.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn relay_186_an_upload_is_not_retried_sooner_than_the_bucket_asks() {
    let (server, storage, _spools) = start(COUNTING);
    server.proxy.inject(0, Fault::Busy(61));
    assert!(write(&storage, b"content").await.is_err());
    assert_eq!(server.proxy.requests().len(), 1);
}

// Other systems may discard the bytes that arrived just before a reset.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn relay_186_a_download_resumes_for_as_long_as_it_makes_progress() {
    let (server, storage, _spools) = start(COUNTING);
    let content = noise(1024);
    write(&storage, &content).await.unwrap();
    for nth in 0..6 {
        server.proxy.inject(nth, Fault::ResetInBody);
    }
    assert_eq!(read(&storage, 0..1024).await.unwrap(), content);
    assert_eq!(server.proxy.injected(), 6);

    // Half of one byte is no progress.
    server.proxy.inject_with(|_| Some(Fault::ResetInBody));
    let error = read(&storage, 0..1).await.unwrap_err();
    assert!(error.to_string().contains("the connection failed"), "{error}");
    assert_eq!(server.proxy.injected(), 6 + 4);
}

#[tokio::test]
async fn relay_187_each_error_of_s3_is_retried_or_explained() {
    let (server, storage, _spools) = start(COUNTING);
    for (status, code, attempts, text) in [
        (301, "PermanentRedirect", 1, "media.s3_region"),
        (307, "TemporaryRedirect", 1, "media.s3_region"),
        (400, "AuthorizationQueryParametersError", 1, "media.s3_region"),
        (400, "EntityTooLarge", 1, "media.file_bytes"),
        (400, "InvalidArgument", 1, "400"),
        (400, "IncompleteBody", 4, "400"),
        (400, "RequestTimeout", 4, "400"),
        (403, "AccessDenied", 1, "s3:PutObject"),
        (403, "InvalidAccessKeyId", 1, "media.s3_key_id"),
        (403, "InvalidObjectState", 1, "archived"),
        (403, "RequestTimeTooSkewed", 1, "clock"),
        (403, "SignatureDoesNotMatch", 1, "media.s3_secret"),
        (404, "NoSuchBucket", 1, "create the bucket"),
        (408, "", 4, "408"),
        (409, "InvalidBucketState", 1, "409"),
        (409, "OperationAborted", 4, "409"),
        (429, "", 4, "429"),
        (500, "InternalError", 4, "500"),
        (501, "NotImplemented", 1, "501"),
        (502, "", 4, "502"),
        (503, "SlowDown", 4, "503"),
        (504, "", 4, "504"),
        (505, "", 1, "505"),
        (507, "", 1, "507"),
        (520, "", 4, "520"),
        (530, "", 4, "530"),
    ] {
        server.state().refusal = Some((status, code));
        let before = server.proxy.requests().len();
        let error = write(&storage, b"content").await.unwrap_err().to_string();
        assert_eq!(server.proxy.requests().len() - before, attempts, "{error}");
        assert!(
            error.contains(code) && error.contains(text) && !error.contains("X-Amz"),
            "{error}"
        );
        // None of them means that a file is missing.
        assert!(storage.size(NAME).await.is_err(), "{error}");
        assert!(storage.remove(NAME).await.is_err(), "{error}");
    }
}

#[tokio::test]
async fn relay_187_a_missing_file_differs_from_a_denied_one_with_or_without_the_right_to_list() {
    for (denies_listing, denied) in [(true, ""), (false, ""), (false, NAME)] {
        let (server, storage, _spools) = start(COUNTING);
        server.state().denies_listing = denies_listing;
        assert_eq!(storage.size(NAME).await.unwrap(), None);
        write(&storage, b"content").await.unwrap();
        assert_eq!(storage.size(NAME).await.unwrap(), Some(7));

        server.state().denies_reading = Some(denied.to_owned());
        let error = storage.size(NAME).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::PermissionDenied);
        assert_eq!(server.state().objects.len(), 1);
    }
}

#[tokio::test]
async fn relay_188_a_folder_writes_an_upload_in_place_and_keeps_no_scratch_file() {
    let files = tempfile::tempdir().unwrap();
    let storage = Storage::Folder(folder(files.path()));
    let mut scratch = storage.scratch().await.unwrap();
    scratch.write("one ".into()).await.unwrap();
    scratch.write("two".into()).await.unwrap();
    let mut spool = storage.spool(NAME).await.unwrap();
    spool.write(scratch.read_all().await.unwrap()).await.unwrap();
    assert_eq!(fs::read(files.path().join(NAME)).unwrap(), b"one two");

    storage.store(spool).await.unwrap();
    assert!(storage.store(scratch).await.is_err());
    storage.probe().await.unwrap();
    assert_eq!(files.path().read_dir().unwrap().count(), 1);
}

#[cfg(unix)]
#[tokio::test]
async fn relay_188_the_spool_of_a_bucket_has_no_name_that_a_crash_could_leave() {
    let (_server, storage, spools) = start(COUNTING);
    let mut spool = storage.spool(NAME).await.unwrap();
    spool.write("content".into()).await.unwrap();
    assert_eq!(spools.path().read_dir().unwrap().count(), 0);
}

#[tokio::test]
async fn relay_188_a_spool_stops_when_only_the_reserve_is_free() {
    let server = MockBucket::start();
    let files = tempfile::tempdir().unwrap();
    let full = Folder {
        free_space: |_| Some(512 << 20),
        ..folder(files.path())
    };
    let nearly_full = Folder {
        free_space: |_| Some((512 << 20) + 1),
        ..folder(files.path())
    };
    for (disk, free_space, expected) in [
        (full, 0, Err(io::ErrorKind::StorageFull)),
        (nearly_full, 1, Ok(())),
    ] {
        for storage in [bucket(&server, COUNTING, disk.clone()), Storage::Folder(disk)] {
            assert_eq!(storage.usable_space(), Some(free_space));
            let written = write(&storage, &vec![0; 512 << 10]).await;
            assert_eq!(written.map_err(|error| error.kind()), expected);
        }
    }
}
