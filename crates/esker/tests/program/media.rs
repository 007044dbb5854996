//! Pictures and files (RELAY-140 to 149).

mod apps;
mod bucket;
mod clients;
mod console;
mod histories;
#[cfg(target_os = "linux")]
mod owners;
mod panoramas;
#[cfg(target_os = "linux")]
mod power_cuts;
mod recovery;
mod rights;
mod seaweed;
mod state;
mod types;
mod uploads;

use std::{
    io::{Read as _, Write as _},
    net::TcpStream,
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use esker_coord::Clock;
use esker_nostr::{Keys, hex};
use esker_testing::postgres::Database;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use crate::support::{Folder, Relay, until};

const OPERATOR: u64 = 1;
const ANN: u64 = 2;
const BEN: u64 = 3;
const STRANGER: u64 = 4;

const PICTURE: &[u8] = b"\x89PNG\r\n\x1a\n and the rest of a picture";

/// A relay's answer, in lower case up to its body.
#[derive(Debug)]
struct HttpAnswer {
    status: u16,
    head: String,
    body: Vec<u8>,
}

impl HttpAnswer {
    fn read(mut stream: TcpStream) -> Self {
        let mut all = Vec::new();
        stream.read_to_end(&mut all).unwrap();
        let end = all.windows(4).position(|four| four == b"\r\n\r\n").unwrap() + 4;
        let head = String::from_utf8_lossy(&all[..end]).to_lowercase();
        Self {
            status: head[9..12].parse().unwrap(),
            head,
            body: all[end..].to_vec(),
        }
    }

    fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap()
    }

    fn has(&self, header: &str) -> bool {
        self.head.contains(&format!("\r\n{header}"))
    }
}

fn hash(bytes: &[u8]) -> String {
    hex::encode(&Sha256::digest(bytes))
}

fn key(person: u64) -> String {
    Keys::from_seed(person).public().to_string()
}

fn token_with(expires: i64, person: u64, verb: &str, more: &[[&str; 2]]) -> String {
    let expires = expires.to_string();
    let mut tags = vec![vec!["t", verb], vec!["expiration", &expires]];
    tags.extend(more.iter().map(|tag| tag.to_vec()));
    let event = Keys::from_seed(person).sign(24242, Clock::system().now(), &tags, "");
    format!("\r\nAuthorization: Nostr {}", STANDARD.encode(event.json()))
}

/// The header with a token, after a line break.
fn token(person: u64, verb: &str, hashes: &[&str]) -> String {
    let tags: Vec<_> = hashes.iter().map(|hash| ["x", hash]).collect();
    token_with(Clock::system().now() + 600, person, verb, &tags)
}

/// Sends the head of a request whose body has this length.
fn begin(relay: &Relay, request: &str, headers: &str, length: usize) -> TcpStream {
    let (mut stream, host) = (TcpStream::connect(relay.address()).unwrap(), relay.address());
    write!(
        stream,
        "{request} HTTP/1.1\r\nHost: {host}{headers}\r\nContent-Length: {length}\r\n\r\n"
    )
    .unwrap();
    stream
}

fn ask(relay: &Relay, request: &str, headers: &str, body: &[u8]) -> HttpAnswer {
    let mut stream = begin(relay, request, headers, body.len());
    stream.write_all(body).unwrap();
    HttpAnswer::read(stream)
}

fn upload_as(relay: &Relay, person: u64, media_type: &str, bytes: &[u8]) -> HttpAnswer {
    let headers = format!(
        "{}\r\nContent-Type: {media_type}",
        token(person, "upload", &[&hash(bytes)])
    );
    ask(relay, "PUT /upload", &headers, bytes)
}

fn upload(relay: &Relay, person: u64, bytes: &[u8]) -> HttpAnswer {
    upload_as(relay, person, "image/png", bytes)
}

fn get(relay: &Relay, person: Option<u64>, bytes: &[u8]) -> HttpAnswer {
    let headers = person.map_or_default(|person| token(person, "get", &[]));
    ask(relay, &format!("GET /{}", hash(bytes)), &headers, b"")
}

fn delete(relay: &Relay, person: u64, bytes: &[u8]) -> u16 {
    ask(
        relay,
        &format!("DELETE /{}", hash(bytes)),
        &token(person, "delete", &[&hash(bytes)]),
        b"",
    )
    .status
}

fn configured(more: &str) -> Folder {
    let (folder, [operator, ann, ben]) = (Folder::new(), [OPERATOR, ANN, BEN].map(key));
    let members = format!("relay.pubkey = '{operator}'\npolicy.allowed_authors = ['{ann}', '{ben}']");
    folder.write(
        "esker.toml",
        format!("media.enabled = true\nsearch.enabled = false\n{members}\n{more}"),
    );
    folder
}

fn serve(more: &str) -> (Folder, Relay) {
    let folder = configured(more);
    let relay = Relay::start(&folder, &[]);
    (folder, relay)
}

/// The sizes of the files in a folder, apart from empty ones.
fn sizes(folder: &Folder, name: &str) -> Vec<u64> {
    let files = folder.path(name).read_dir().into_iter().flatten().flatten();
    let mut sizes: Vec<_> = files
        .filter_map(|file| file.metadata().ok())
        .filter(std::fs::Metadata::is_file)
        .map(|file| file.len())
        .collect();
    sizes.retain(|size| *size > 0);
    sizes.sort_unstable();
    sizes
}

fn stored(folder: &Folder) -> Vec<u64> {
    sizes(folder, "esker.db-media")
}

fn noise(length: usize) -> Vec<u8> {
    std::iter::repeat_with(|| fastrand::u8(..)).take(length).collect()
}

/// Uploads on one node, and reads, lists and deletes on another.
fn files_come_and_go(one: &Relay, other: &Relay) {
    let list = |query: &str| {
        ask(
            other,
            &format!("GET /list/{}{query}", key(ANN)),
            &token(ANN, "list", &[]),
            b"",
        )
        .json()
    };
    assert_eq!(list(""), json!([]));
    let mut files = Vec::new();
    for length in [0, 1, 49, 128 << 10, 3 << 20] {
        let bytes = noise(length);
        let (new, again) = (upload(one, ANN, &bytes), upload(other, ANN, &bytes));
        assert_eq!((new.status, again.status), (201, 200), "{new:?}");
        let url = format!("http://{}/{}.png", one.address(), hash(&bytes));
        assert_eq!(
            new.json(),
            json!({ "url": url, "sha256": hash(&bytes), "size": length, "type": "image/png", "uploaded": again.json()["uploaded"] })
        );
        assert!(get(other, None, &bytes).body == bytes);
        files.insert(0, bytes);
        assert_eq!(list("").as_array().unwrap().len(), files.len());
    }
    let part = ask(
        other,
        &format!("GET /{}", hash(&files[0])),
        "\r\nRange: bytes=200000-399999",
        b"",
    );
    assert!(part.status == 206 && part.body == files[0][200_000..400_000]);
    let page = list(&format!("?limit=2&cursor={}", hash(&files[0])));
    assert_eq!(
        [&page[0]["size"], &page[1]["size"], &page[2]],
        [&json!(128 << 10), &json!(49), &Value::Null]
    );
    for bytes in &files {
        assert_eq!(
            [delete(other, ANN, bytes), get(one, None, bytes).status],
            [204, 404]
        );
    }
    assert_eq!(list(""), json!([]));
}

#[test]
fn relay_140_files_of_any_size_are_uploaded_read_listed_and_deleted() {
    let (folder, relay) = serve("");
    files_come_and_go(&relay, &relay);
    assert_eq!(stored(&folder), [0; 0]);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn relay_140_nodes_on_postgres_share_their_files_and_must_say_so() {
    let database = Database::new();
    let folder = configured(&format!("store = '{}'\nmedia.folder = 'files'", database.url()));
    let refused = folder.run(&["serve", "--listen", "127.0.0.1:0"]);
    assert!(
        refused.code == Some(2) && refused.stderr.contains("media.folder_is_shared"),
        "{refused:?}"
    );
    let [one, other] = [(); 2].map(|()| Relay::start(&folder, &["--set", "media.folder_is_shared=true"]));
    files_come_and_go(&one, &other);
    assert_eq!(sizes(&folder, "files"), [0; 0]);
}

#[test]
fn relay_140_with_media_off_uploads_are_refused() {
    let folder = configured("");
    let relay = Relay::start(&folder, &["--set", "media.enabled=false"]);
    let probe = ask(&relay, "HEAD /upload", &token(ANN, "upload", &[]), b"");
    assert_eq!([upload(&relay, ANN, PICTURE).status, probe.status], [405, 404]);
    assert!(!folder.path("esker.db-media").exists());
}

#[test]
fn relay_140_a_file_has_ranges_and_validators_and_takes_no_other_path() {
    let (_folder, relay) = serve("");
    upload(&relay, ANN, PICTURE);
    let (own, length) = (hash(PICTURE), PICTURE.len());
    for (path, headers, status, body) in [
        (format!("{own}.html"), String::new(), 200, PICTURE),
        (own.to_uppercase(), String::new(), 200, PICTURE),
        (own.clone(), "\r\nRange: bytes=1-3".into(), 206, b"PNG"),
        (own.clone(), "\r\nRange: bytes=-7".into(), 206, b"picture"),
        (
            own.clone(),
            format!("\r\nRange: bytes={}-999", length - 1),
            206,
            b"e",
        ),
        (
            own.clone(),
            "\r\nRange: bytes=1-3\r\nIf-Range: \"other\"".into(),
            200,
            PICTURE,
        ),
        (own.clone(), "\r\nRange: lines".into(), 200, PICTURE),
        (own.clone(), format!("\r\nIf-None-Match: \"{own}\""), 304, b""),
    ] {
        let answer = ask(&relay, &format!("GET /{path}"), &headers, b"");
        assert_eq!((answer.status, &*answer.body), (status, body), "{path}{headers}");
        assert!(
            answer.has("cache-control: public") && (status == 304 || answer.has("content-type: image/png"))
        );
    }
    let beyond = ask(
        &relay,
        &format!("GET /{own}"),
        &format!("\r\nRange: bytes={length}-"),
        b"",
    );
    assert!(beyond.status == 416 && beyond.has(&format!("content-range: bytes */{length}")));
    let head = ask(&relay, &format!("HEAD /{own}"), "", b"");
    assert!(head.body.is_empty() && head.has(&format!("content-length: {length}")));
    for path in [
        format!("{own}/a"),
        format!("{own}.a/b"),
        format!("a/{own}"),
        format!("{own}0"),
        own[1..].to_owned(),
    ] {
        assert!(
            ask(&relay, &format!("GET /{path}"), "", b"")
                .body
                .starts_with(b"page not found"),
            "{path}"
        );
    }
    assert_eq!(ask(&relay, "GET /healthz", "", b"").status, 200);
}

#[test]
fn relay_141_a_browser_can_read_why_a_request_without_a_token_fails() {
    let (_folder, relay) = serve("policy.readers = 'allowed'");
    let own = hash(PICTURE);
    for request in [
        "PUT /upload".into(),
        "HEAD /upload".into(),
        format!("GET /{own}"),
        format!("DELETE /{own}"),
        format!("GET /list/{}", key(ANN)),
    ] {
        let answer = ask(&relay, &request, "", b"");
        assert!(
            answer.status == 401 && answer.has("x-reason: the request needs"),
            "{answer:?}"
        );
        assert!(
            answer.has("access-control-allow-origin: *")
                && answer.has("access-control-expose-headers: *, x-reason")
        );
    }
    let preflight = ask(&relay, "OPTIONS /upload", "", b"");
    assert!(
        preflight.has("access-control-allow-headers: authorization, *")
            && preflight.has("access-control-allow-methods: get, head, put, delete")
    );
}

#[tokio::test]
async fn relay_141_a_token_that_expires_during_an_upload_still_counts() {
    let (folder, relay) = serve("");
    let bytes = noise(1 << 20);
    ask(&relay, "GET /readyz", "", b"");
    let expires = Clock::system().now() - 55;
    let mut stream = begin(
        &relay,
        "PUT /upload",
        &token_with(expires, ANN, "upload", &[["x", &hash(&bytes)]]),
        bytes.len(),
    );
    stream.write_all(&bytes[..500_000]).unwrap();
    until(async || Clock::system().now() > expires + 60).await;
    stream.write_all(&bytes[500_000..]).unwrap();
    assert_eq!(HttpAnswer::read(stream).status, 201);
    until(async || stored(&folder) == [1 << 20]).await;
}

#[test]
fn relay_142_a_newcomer_is_not_sent_to_a_public_server() {
    for (more, status) in [
        ("", 403),
        ("policy.readers = 'allowed'", 200),
        ("members.enabled = true", 200),
    ] {
        let (_folder, relay) = serve(more);
        let head = |headers: &str| {
            ask(
                &relay,
                "HEAD /upload",
                &format!("{headers}\r\nX-Content-Length: 1"),
                b"",
            )
            .status
        };
        assert_eq!(head(&token(STRANGER, "upload", &[])), status, "{more}");
        assert_eq!(head(&token(STRANGER, "upload", &[&hash(PICTURE)])), 403);
        assert_eq!(upload(&relay, STRANGER, PICTURE).status, 403);
    }
}

#[test]
fn relay_142_an_upload_is_refused_before_its_body_is_read() {
    let (folder, relay) = serve("media.file_bytes = 100\nmedia.author_bytes = 150\nmedia.total_bytes = 200");
    let own = hash(PICTURE);
    let refusal = |person, hashes: &[&str], more: &str, length| {
        let headers = token(person, "upload", hashes) + more;
        let status = HttpAnswer::read(begin(&relay, "PUT /upload", &headers, length)).status;
        (
            status,
            ask(
                &relay,
                "HEAD /upload",
                &format!("{headers}\r\nX-Content-Length: {length}"),
                b"",
            )
            .status,
        )
    };
    assert_eq!(refusal(STRANGER, &[&own], "", 1), (403, 403));
    assert_eq!(refusal(ANN, &[&own], "", 101), (413, 413));
    assert_eq!(
        refusal(ANN, &[&own], &format!("\r\nX-SHA-256: {}", hash(b"")), 1),
        (401, 401)
    );
    assert_eq!(refusal(ANN, &[&own], "\r\nX-SHA-256: no", 1), (400, 400));
    let full = noise(100);
    assert_eq!(upload(&relay, ANN, &full).status, 201);
    assert_eq!(refusal(ANN, &[&own], "", 51), (413, 413));
    assert_eq!(
        [
            upload(&relay, ANN, &noise(50)).status,
            upload(&relay, ANN, &full).status
        ],
        [201, 200]
    );
    assert_eq!(refusal(BEN, &[&own], "", 51), (507, 507));
    assert_eq!(upload(&relay, BEN, &noise(50)).status, 201);
    // Flotilla asks without a file, and would go to a public host after a refusal.
    assert_eq!(
        [refusal(ANN, &[], "", 1), refusal(STRANGER, &[], "", 1)],
        [(401, 200), (403, 403)]
    );
    assert_eq!(
        upload(&relay, ANN, &noise(8 << 20)).status,
        413,
        "a client that sends all before it reads"
    );
    assert_eq!(stored(&folder), [50, 50, 100]);
}

#[tokio::test]
async fn relay_142_running_uploads_count_against_the_quota_until_they_end() {
    let (folder, relay) = serve("media.author_bytes = 1_000_000");
    let mut running = begin(
        &relay,
        "PUT /upload",
        &token(ANN, "upload", &[&hash(b"")]),
        999_999,
    );
    running.write_all(&noise(300_000)).unwrap();
    until(async || !stored(&folder).is_empty()).await;
    assert_eq!(upload(&relay, ANN, b"12").status, 413);
    drop(running);
    until(async || upload(&relay, ANN, b"12").status == 201 && stored(&folder) == [2]).await;
}

#[test]
fn relay_143_other_bytes_than_the_token_names_are_not_kept() {
    let (folder, relay) = serve("");
    let [own, other, third] = [PICTURE, b"a", b"b"].map(hash);
    let claims = format!("{}\r\nX-SHA-256: {other}", token(ANN, "upload", &[&own, &other]));
    for headers in [
        token(ANN, "upload", &[&other]),
        token(ANN, "upload", &[&other, &third]),
        claims,
    ] {
        assert_eq!(ask(&relay, "PUT /upload", &headers, PICTURE).status, 409);
    }
    assert_eq!(
        (get(&relay, None, PICTURE).status, stored(&folder)),
        (404, vec![])
    );
    assert_eq!(
        ask(
            &relay,
            "PUT /upload",
            &token(ANN, "upload", &[&other, &own]),
            PICTURE
        )
        .status,
        201
    );
}

#[test]
fn relay_143_a_file_has_several_owners_and_goes_with_the_last() {
    let (folder, relay) = serve("");
    let bytes = noise(500_000);
    let mut streams = [ANN, BEN].map(|person| {
        begin(
            &relay,
            "PUT /upload",
            &token(person, "upload", &[&hash(&bytes)]),
            bytes.len(),
        )
    });
    for half in bytes.chunks(250_000) {
        for stream in &mut streams {
            stream.write_all(half).unwrap();
        }
    }
    let mut statuses = streams.map(|stream| HttpAnswer::read(stream).status);
    statuses.sort_unstable();
    assert_eq!((statuses, stored(&folder)), ([200, 201], vec![500_000]));
    let for_another = ask(
        &relay,
        &format!("DELETE /{}", hash(&bytes)),
        &token(ANN, "delete", &[&hash(b"")]),
        b"",
    );
    assert_eq!(
        [
            for_another.status,
            delete(&relay, OPERATOR, &bytes),
            delete(&relay, ANN, &bytes),
            delete(&relay, ANN, &bytes)
        ],
        [401, 403, 204, 404]
    );
    assert!(get(&relay, None, &bytes).body == bytes);
    assert_eq!((delete(&relay, BEN, &bytes), stored(&folder)), (204, vec![]));
}

#[test]
fn relay_144_reading_follows_the_relays_readers() {
    for (by_link, picture, encrypted, unknown) in [
        ("none", 401, 401, 401),
        ("encrypted", 401, 200, 401),
        ("all", 200, 200, 404),
    ] {
        let (_folder, relay) = serve(&format!(
            "policy.readers = 'allowed'\nmedia.by_link = '{by_link}'"
        ));
        upload(&relay, ANN, PICTURE);
        let secret = noise(1000);
        upload_as(&relay, ANN, "application/octet-stream", &secret);
        let png = [PICTURE, &secret].concat();
        for (declared, bytes) in [
            ("application/octet-stream", &*png),
            ("video/mp2t", &noise(1000)),
            ("application/x-www-form-urlencoded", b"the minutes of our meeting"),
        ] {
            upload_as(&relay, ANN, declared, bytes);
            assert_eq!(get(&relay, None, bytes).status, picture, "{declared}");
        }
        assert_eq!(
            [PICTURE, &secret, b"unknown"].map(|bytes| get(&relay, None, bytes).status),
            [picture, encrypted, unknown]
        );
        let cached = ask(
            &relay,
            &format!("GET /{}", hash(PICTURE)),
            "\r\nIf-None-Match: *",
            b"",
        );
        assert_eq!(
            [cached.status, get(&relay, Some(STRANGER), PICTURE).status],
            if picture == 200 { [304, 200] } else { [401, 403] }
        );
        let read = get(&relay, Some(BEN), PICTURE);
        assert!(read.body == PICTURE && read.has("cache-control: private"));
        let list = |person| {
            ask(
                &relay,
                &format!("GET /list/{}", key(ANN)),
                &token(person, "list", &[]),
                b"",
            )
            .status
        };
        assert_eq!([ANN, OPERATOR, BEN].map(list), [200, 200, 403]);
    }
}

#[test]
fn relay_145_anything_but_a_picture_sound_or_video_is_an_attachment_in_a_sandbox() {
    let (folder, relay) = serve("");
    for (media_type, bytes, is_shown) in [
        ("image/png", PICTURE, true),
        ("image/png", b"<script>1</script>", false),
        ("image/svg+xml", b"<svg/>", false),
        ("../../escaped", b"path", false),
    ] {
        upload_as(&relay, ANN, media_type, bytes);
        let answer = get(&relay, None, bytes);
        assert!(answer.has("x-content-type-options: nosniff"));
        assert_eq!(
            [
                answer.has("content-disposition: attachment"),
                answer.has("content-security-policy: sandbox")
            ],
            [!is_shown; 2]
        );
    }
    let mut names = folder.path("esker.db-media").read_dir().unwrap();
    assert!(names.all(|file| hex::decode::<16>(file.unwrap().file_name().as_encoded_bytes()).is_some()));
}
