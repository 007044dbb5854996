//! Chunked bodies, `/media`, and refusals that clients and operators can read (RELAY-176 to 180).

use std::{
    io::{Read as _, Write as _},
    net::TcpStream,
};

use super::{
    ANN, BEN, HttpAnswer, PICTURE, STRANGER, ask, begin, delete, get, hash, noise, serve, stored, token,
    upload,
};
use crate::support::{Relay, until};

/// A small photo with a location. Each kind of its metadata has the word `SECRET`.
pub(super) const PHOTO: &[u8] = include_bytes!("../../../../../fuzz/seeds/pictures/photo.jpg");
const PNG: &[u8] = include_bytes!("../../../../../fuzz/seeds/pictures/photo.png");
const WEBP: &[u8] = include_bytes!("../../../../../fuzz/seeds/pictures/photo.webp");
pub(super) const VIDEO: &[u8] = b"\0\0\0\x18ftypisom\0\0\0\0isommp42 and a SECRET location";

pub(super) fn has_metadata(bytes: &[u8]) -> bool {
    bytes.windows(6).any(|word| word == b"SECRET")
}

pub(super) fn write_chunks(stream: &mut TcpStream, bytes: &[u8]) {
    for chunk in bytes.chunks(8 << 10) {
        let length = format!("{:x}\r\n", chunk.len());
        stream
            .write_all(&[length.as_bytes(), chunk, b"\r\n"].concat())
            .unwrap();
    }
}

pub(super) fn end_chunks(mut stream: TcpStream) -> HttpAnswer {
    stream.write_all(b"0\r\n\r\n").unwrap();
    HttpAnswer::read(stream)
}

/// Sends a file in chunks, but not the end of the body.
pub(super) fn begin_chunked(relay: &Relay, path: &str, person: u64, bytes: &[u8]) -> TcpStream {
    let mut stream = TcpStream::connect(relay.address()).unwrap();
    let headers = token(person, "upload", &[&hash(bytes)]);
    write!(
        stream,
        "PUT {path} HTTP/1.1\r\nHost: localhost{headers}\r\nTransfer-Encoding: chunked\r\n\r\n"
    )
    .unwrap();
    write_chunks(&mut stream, bytes);
    stream
}

fn put_media(relay: &Relay, bytes: &[u8]) -> HttpAnswer {
    ask(relay, "PUT /media", &token(ANN, "media", &[&hash(bytes)]), bytes)
}

/// The status with which the relay answers an announced upload of the photo.
fn announce(relay: &Relay, path: &str, media_type: &str, length: usize) -> u16 {
    let signed = token(ANN, "upload", &[&hash(PHOTO)]);
    let headers = format!("{signed}\r\nX-Content-Type: {media_type}\r\nX-Content-Length: {length}");
    ask(relay, &format!("HEAD {path}"), &headers, b"").status
}

fn download(relay: &Relay, uploaded: &HttpAnswer) -> Vec<u8> {
    let request = format!("GET /{}", uploaded.json()["sha256"].as_str().unwrap());
    ask(relay, &request, "", b"").body
}

#[test]
fn relay_176_a_chunked_body_is_stored_byte_for_byte() {
    let (_folder, relay) = serve("");
    for bytes in [vec![], vec![1], noise(1001).repeat(5000)] {
        let answer = end_chunks(begin_chunked(&relay, "/upload", ANN, &bytes));
        assert_eq!(answer.status, 201, "{answer:?}");
        assert_eq!(answer.json()["size"], bytes.len());
        assert!(get(&relay, None, &bytes).body == bytes);
    }
}

#[test]
fn relay_176_a_chunked_body_is_refused_at_the_first_byte_beyond_a_limit() {
    let (folder, relay) = serve("media.file_bytes = 100\nmedia.author_bytes = 150\nmedia.total_bytes = 200");
    for (person, most, status) in [(ANN, 100, 413), (ANN, 50, 413), (BEN, 50, 507)] {
        let bytes = noise(most + 1);
        let unfinished = begin_chunked(&relay, "/upload", person, &bytes);
        assert_eq!(HttpAnswer::read(unfinished).status, status);
        // The second upload of a file needs no quota.
        for expected in [201, 200] {
            let fitting = begin_chunked(&relay, "/upload", person, &bytes[..most]);
            assert_eq!(end_chunks(fitting).status, expected);
        }
    }
    assert_eq!(stored(&folder), [50, 50, 100]);
}

#[tokio::test]
async fn relay_176_concurrent_chunked_uploads_cannot_exceed_a_quota_together() {
    let (folder, relay) = serve("media.author_bytes = 300_000");
    let streams = [1, 2].map(|byte| begin_chunked(&relay, "/upload", ANN, &vec![byte; 200_000]));
    until(async || stored(&folder).len() == 2).await;
    assert_eq!(streams.map(|stream| end_chunks(stream).status), [201, 413]);
    assert_eq!(stored(&folder), [200_000]);
}

#[tokio::test]
async fn relay_176_a_chunked_upload_counts_against_the_quota_until_its_client_leaves() {
    let (folder, relay) = serve("media.author_bytes = 5_000_000");
    let running = begin_chunked(&relay, "/upload", ANN, &vec![0; (4 << 20) + 1]);
    until(async || announce(&relay, "/upload", "", 1_000_000) == 413).await;
    drop(running);
    until(async || relay.has_metric("esker_media_refused_total{reason=\"incomplete\"} 1")).await;
    assert_eq!(announce(&relay, "/upload", "", 5_000_000), 200);
    assert_eq!(stored(&folder), [0; 0]);
}

#[test]
fn relay_177_only_the_cleaned_picture_is_stored() {
    let (folder, relay) = serve("");
    for (original, media_type) in [(PHOTO, "image/jpeg"), (PNG, "image/png"), (WEBP, "image/webp")] {
        let answer = put_media(&relay, original);
        assert_eq!([answer.status, put_media(&relay, original).status], [201, 200]);
        let cleaned = download(&relay, &answer);
        assert!(has_metadata(original) && !has_metadata(&cleaned));
        assert_eq!(answer.json()["sha256"], hash(&cleaned));
        assert_eq!(answer.json()["size"], cleaned.len());
        assert_eq!(answer.json()["type"], media_type);
        assert_eq!(get(&relay, None, original).status, 404);
        assert_eq!(stored(&folder), [cleaned.len() as u64]);
        assert_eq!(delete(&relay, ANN, &cleaned), 204);
    }
}

#[test]
fn relay_177_a_file_that_cannot_be_cleaned_is_refused() {
    let (folder, relay) = serve("");
    let unfinished = begin_chunked(&relay, "/media", ANN, VIDEO);
    assert_eq!(HttpAnswer::read(unfinished).status, 415);
    assert_eq!(put_media(&relay, b"").status, 415);
    assert_eq!(put_media(&relay, &PHOTO[..PHOTO.len() / 2]).status, 422);
    assert_eq!(stored(&folder), [0; 0]);
    for (path, media_type, length, status) in [
        ("/media", "Image/JPEG; a=b", 32 << 20, 200),
        ("/media", "image/jpeg", (32 << 20) + 1, 413),
        ("/media", "", 1, 200),
        ("/media", "image/heic", 1, 415),
        ("/upload", "image/heic", (32 << 20) + 1, 200),
    ] {
        assert_eq!(
            announce(&relay, path, media_type, length),
            status,
            "{path} {media_type}"
        );
    }
}

#[tokio::test]
async fn relay_177_the_token_must_name_the_original_and_neither_hash_may_be_banned() {
    let (folder, relay) = serve("");
    let cleaned = download(&relay, &put_media(&relay, PNG));
    for (request, person, verb, named, status) in [
        ("PUT /media", ANN, "upload", PNG, 200),
        ("PUT /media", ANN, "media", cleaned.as_slice(), 409),
        ("PUT /media", ANN, "get", PNG, 401),
        ("PUT /media", STRANGER, "media", PNG, 403),
        ("PUT /upload", ANN, "media", PNG, 401),
    ] {
        let headers = token(person, verb, &[&hash(named)]);
        assert_eq!(
            ask(&relay, request, &headers, PNG).status,
            status,
            "{request} {verb}"
        );
    }
    folder.ok(&["ban", "--event", &hash(PHOTO)]);
    folder.ok(&["ban", &hash(&cleaned)]);
    until(async || get(&relay, None, &cleaned).status == 404).await;
    // With two hashes in the token, only the body tells which file this is.
    let headers = token(ANN, "media", &[&hash(PHOTO), &hash(PNG)]);
    for original in [PHOTO, PNG] {
        assert_eq!(ask(&relay, "PUT /media", &headers, original).status, 403);
    }
    assert_eq!(stored(&folder), [cleaned.len() as u64]);
}

#[test]
fn relay_177_the_cleaned_copy_of_an_owned_file_needs_quota() {
    let (_folder, relay) = serve(&format!("media.author_bytes = {}", PHOTO.len()));
    assert_eq!(upload(&relay, ANN, PHOTO).status, 201);
    assert_eq!(put_media(&relay, PHOTO).status, 413);
    assert_eq!(delete(&relay, ANN, PHOTO), 204);
    assert_eq!(put_media(&relay, PHOTO).status, 201);
}

#[test]
fn relay_178_a_client_that_keeps_sending_after_a_refusal_can_read_it() {
    let (_folder, relay) = serve("media.author_bytes = 10\nlimits.close_timeout_ms = 1");
    let rest = vec![0; 32 << 20];
    let declared = begin(
        &relay,
        "PUT /upload",
        &token(ANN, "upload", &[&hash(b"")]),
        64 << 20,
    );
    for mut stream in [declared, begin_chunked(&relay, "/upload", ANN, PICTURE)] {
        assert_eq!(stream.peek(&mut [0]).unwrap(), 1);
        write_chunks(&mut stream, &rest);
        let answer = end_chunks(stream);
        assert!(
            answer.status == 413 && answer.has("x-reason: your files would take"),
            "{answer:?}"
        );
    }
}

#[test]
fn relay_179_other_origins_can_read_public_routes_but_not_the_console_or_the_metrics() {
    let (_folder, relay) = serve("policy.readers = 'allowed'\nrelay.url = 'ws://localhost/nostr'");
    for (request, is_public) in [
        ("GET /", true),
        ("GET /nostr", true),
        ("GET /healthz", true),
        ("GET /readyz", true),
        ("GET /figures", true),
        ("GET /list/nobody", true),
        ("DELETE /nothing", true),
        ("OPTIONS /media", true),
        ("PUT /media", true),
        ("PUT /mirror", true),
        ("GET /admin", false),
        ("GET /admin/health", false),
        ("GET /admin/files", false),
        ("GET /admin/nothing", false),
        ("OPTIONS /admin/change", false),
        ("GET /metrics", false),
        ("GET /proxyz", false),
    ] {
        let answer = ask(&relay, request, "\r\nOrigin: https://app.example", b"");
        assert_eq!(
            answer.has("access-control-allow-origin: *"),
            is_public,
            "{request}"
        );
    }
}

#[test]
fn relay_180_each_refusal_is_counted_and_logged_with_its_reason() {
    let (_folder, mut relay) = serve(
        "media.file_bytes = 100\nmedia.author_bytes = 100\nlog.level = 'warn,esker_relay::media=debug'",
    );
    upload(&relay, ANN, PICTURE);
    upload(&relay, ANN, &noise(101));
    upload(&relay, BEN, &noise(101));
    upload(&relay, ANN, &noise(100));
    upload(&relay, STRANGER, PICTURE);
    put_media(&relay, b"text");
    ask(&relay, "PUT /upload", "", b"");
    ask(
        &relay,
        &format!("GET /{}", hash(PICTURE)),
        "\r\nRange: bytes=999-",
        b"",
    );
    let metrics = relay.request("GET /metrics HTTP/1.1", "");
    relay.kill();
    let mut log = String::new();
    relay.stderr.read_to_string(&mut log).unwrap();
    let expected = [
        ("file_size", 2),
        ("quota", 1),
        ("not_allowed", 1),
        ("format", 1),
        ("token", 1),
        ("range", 1),
    ];
    assert_eq!(
        metrics.matches("esker_media_refused_total{").count(),
        expected.len()
    );
    for (reason, count) in expected {
        let label = format!("reason=\"{reason}\"");
        assert!(
            metrics.contains(&format!("esker_media_refused_total{{{label}}} {count}\n")),
            "{metrics}"
        );
        let lines = log
            .lines()
            .filter(|line| line.contains("DEBUG") && line.contains(&label));
        assert_eq!(lines.count(), count, "{log}");
    }
    assert_eq!(log.matches("author=\"npub1").count(), 1, "{log}");
    assert!(!log.contains(&hash(PICTURE)), "{log}");
}
