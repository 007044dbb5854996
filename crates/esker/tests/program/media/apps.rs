//! Replays the uploads and downloads of popular apps, directly and behind nginx (RELAY-182).
//!
//! The requests are rebuilt from the source files that the functions name. The apps themselves do not run.

use std::{io::Write as _, net::TcpStream, process::Command, time::Duration};

use base64::{
    Engine as _,
    engine::general_purpose::{STANDARD, URL_SAFE},
};
use esker_coord::Clock;

use super::{
    ANN, BEN, HttpAnswer, hash, serve, token, token_with,
    uploads::{PHOTO, VIDEO, end_chunks, has_metadata, write_chunks},
};
use crate::support::{Folder, Relay, RunningProgram, free_port, until};

const HOST: &str = "relay.example";
const ROOT: &str = "https://relay.example";
const UNKNOWN: &str = "application/octet-stream";

struct App {
    name: &'static str,
    is_in_browser: bool,
    upload: fn(&Http<'_>, &[u8], &str) -> HttpAnswer,
    /// True if its photos go through `/media`.
    is_cleaned: bool,
    /// The type under which it uploads an encrypted photo.
    encrypted_as: Option<&'static str>,
    /// The tag by which its token for downloads names the server, and the types for which it sends that token.
    download_token: Option<([&'static str; 2], &'static [&'static str])>,
}

const AMETHYST: App = App {
    name: "Amethyst",
    is_in_browser: false,
    upload: amethyst,
    is_cleaned: false,
    encrypted_as: Some(UNKNOWN),
    download_token: Some((["server", HOST], &["image/jpeg", "video/mp4"])),
};

const APPS: [App; 7] = [
    App {
        name: "Primal on Android",
        is_in_browser: false,
        upload: primal_android,
        is_cleaned: true,
        encrypted_as: None,
        download_token: None,
    },
    App {
        name: "Primal on the web",
        is_in_browser: true,
        upload: primal_web,
        is_cleaned: true,
        encrypted_as: None,
        download_token: None,
    },
    App {
        name: "0xchat",
        is_in_browser: false,
        upload: oxchat,
        is_cleaned: false,
        encrypted_as: Some("image/jpeg"),
        download_token: None,
    },
    AMETHYST,
    // It uploads only to two fixed services (`MediaUploader.swift`), so here it reads the files of an Amethyst user.
    App {
        name: "Damus",
        encrypted_as: None,
        download_token: None,
        ..AMETHYST
    },
    App {
        name: "noStrudel",
        is_in_browser: true,
        upload: nostrudel,
        is_cleaned: true,
        encrypted_as: None,
        download_token: None,
    },
    App {
        name: "Flotilla",
        is_in_browser: true,
        upload: flotilla,
        is_cleaned: false,
        encrypted_as: Some(UNKNOWN),
        download_token: Some((["u", ROOT], &["image/jpeg"])),
    },
];

/// An HTTP client that sends its whole body before it reads. In a browser, it also enforces CORS.
struct Http<'a> {
    address: &'a str,
    is_in_browser: bool,
}

impl Http<'_> {
    fn begin(&self, request: &str, headers: &str) -> TcpStream {
        let mut stream = TcpStream::connect(self.address).unwrap();
        let origin = if self.is_in_browser {
            "\r\nOrigin: https://app.example"
        } else {
            ""
        };
        let head =
            format!("{request} HTTP/1.1\r\nHost: {HOST}\r\nConnection: close{origin}{headers}\r\n\r\n");
        stream.write_all(head.as_bytes()).unwrap();
        stream
    }

    fn send(&self, request: &str, headers: &str, body: &[u8]) -> HttpAnswer {
        if self.is_in_browser && !headers.is_empty() {
            self.preflight(request);
        }
        let mut stream = self.begin(request, &format!("{headers}\r\nContent-Length: {}", body.len()));
        stream.write_all(body).unwrap();
        let answer = HttpAnswer::read(stream);
        assert!(
            !self.is_in_browser || answer.has("access-control-allow-origin: *"),
            "{request}"
        );
        answer
    }

    fn preflight(&self, request: &str) {
        let (method, path) = request.split_once(' ').unwrap();
        let headers = format!("\r\nAccess-Control-Request-Method: {method}");
        let answer = HttpAnswer::read(self.begin(&format!("OPTIONS {path}"), &headers));
        assert_eq!(answer.status, 204, "{request}");
        for allowed in [
            "origin: *",
            "headers: authorization, *",
            "methods: get, head, put, delete",
        ] {
            assert!(
                answer.has(&format!("access-control-allow-{allowed}")),
                "{request}"
            );
        }
    }
}

fn token_tagged(person: u64, verb: &str, tags: &[[&str; 2]]) -> String {
    token_with(Clock::system().now() + 600, person, verb, tags)
}

fn token_with_size(file: &[u8]) -> String {
    token_tagged(
        ANN,
        "upload",
        &[["size", &file.len().to_string()], ["x", &hash(file)]],
    )
}

/// The headers that describe a file in a `HEAD` request.
fn announcement(file: &[u8], media_type: &str) -> String {
    format!(
        "\r\nX-SHA-256: {}\r\nX-Content-Length: {}\r\nX-Content-Type: {media_type}",
        hash(file),
        file.len()
    )
}

/// `PrimalUploadService.kt` and `BlossomApiImpl.kt`: chunked bodies, and one token whose expiry is in milliseconds.
fn primal_android(http: &Http<'_>, file: &[u8], media_type: &str) -> HttpAnswer {
    let signed = token_with(
        (Clock::system().now() + 3600) * 1000,
        ANN,
        "upload",
        &[["x", &hash(file)]],
    );
    let headers = format!("{signed}\r\nContent-Type: {media_type}\r\nTransfer-Encoding: chunked");
    let put = |request| {
        let mut stream = http.begin(request, &headers);
        write_chunks(&mut stream, file);
        end_chunks(stream)
    };
    let answer = put("PUT /media");
    if answer.status < 300 {
        answer
    } else {
        put("PUT /upload")
    }
}

/// `UploaderBlossom.tsx`: it uses the first path whose `HEAD` succeeds, and tries no other after that.
fn primal_web(http: &Http<'_>, file: &[u8], media_type: &str) -> HttpAnswer {
    assert_eq!(http.send("GET /", "", b"").status, 200);
    let headers = format!(
        "{}\r\nContent-Type: {media_type}",
        token(ANN, "upload", &[&hash(file)])
    );
    let announced = headers.clone() + &announcement(file, media_type);
    let path = ["/media", "/upload"]
        .into_iter()
        .find(|path| http.send(&format!("HEAD {path}"), &announced, b"").status == 200)
        .unwrap();
    http.send(
        &format!("PUT {path}"),
        &format!("{headers}\r\nX-SHA-256: {}", hash(file)),
        file,
    )
}

/// `blossom_uploader.dart`: the token is in padded base64url, and the type follows from the file's name.
fn oxchat(http: &Http<'_>, file: &[u8], media_type: &str) -> HttpAnswer {
    let signed = token_with_size(file);
    let (prefix, encoded) = signed.rsplit_once(' ').unwrap();
    let encoded = URL_SAFE.encode(STANDARD.decode(encoded).unwrap());
    http.send(
        "PUT /upload",
        &format!("{prefix} {encoded}\r\nContent-Type: {media_type}"),
        file,
    )
}

/// `BlossomUploader.kt`. Its downloads are in `BlossomReadAuthInterceptor.kt`.
fn amethyst(http: &Http<'_>, file: &[u8], media_type: &str) -> HttpAnswer {
    http.send(
        "PUT /upload",
        &format!("{}\r\nContent-Type: {media_type}", token_with_size(file)),
        file,
    )
}

/// `media-upload/blossom.ts`, and the `actions` of blossom-client-sdk: it signs only after a 401, with a verb for each path.
fn nostrudel(http: &Http<'_>, file: &[u8], media_type: &str) -> HttpAnswer {
    let put = |verb: &str| {
        assert_eq!(
            http.send(&format!("HEAD /{verb}"), &announcement(file, media_type), b"")
                .status,
            401
        );
        let signed = token(ANN, verb, &[&hash(file)]);
        let headers = format!(
            "{signed}\r\nContent-Type: {media_type}\r\nX-SHA-256: {}",
            hash(file)
        );
        http.send(&format!("PUT /{verb}"), &headers, file)
    };
    let answer = put("media");
    if answer.status < 300 {
        answer
    } else {
        put("upload")
    }
}

/// Its functions `hasBlossomSupport` and `uploadFile`: the token of the first request names no file.
fn flotilla(http: &Http<'_>, file: &[u8], media_type: &str) -> HttpAnswer {
    let probe = token_tagged(ANN, "upload", &[["u", ROOT]]) + &announcement(b"x", "text/plain");
    assert_eq!(http.send("HEAD /upload", &probe, b"").status, 200);
    let signed = token_tagged(ANN, "upload", &[["u", ROOT], ["x", &hash(file)]]);
    http.send(
        "PUT /upload",
        &format!("{signed}\r\nContent-Type: {media_type}"),
        file,
    )
}

impl App {
    /// One member uploads a file, and another downloads it. `is_open` says whether that should need no token.
    fn share(&self, address: &str, file: &[u8], media_type: &str, is_open: bool) {
        println!("{}: {} bytes of {media_type}", self.name, file.len());
        let http = Http {
            address,
            is_in_browser: self.is_in_browser,
        };
        let uploaded = (self.upload)(&http, file, media_type);
        assert_eq!(uploaded.status, 201, "{uploaded:?}");
        let descriptor = uploaded.json();
        assert!(descriptor["uploaded"].is_u64());
        let stored_hash = descriptor["sha256"].as_str().unwrap();
        let is_cleaned = self.is_cleaned && file == PHOTO;
        assert_eq!(stored_hash != hash(file), is_cleaned);

        let path = descriptor["url"].as_str().unwrap().strip_prefix(ROOT).unwrap();
        let get = |headers: &str| http.send(&format!("GET {path}"), headers, b"");
        assert_eq!(get("").status, if is_open { 200 } else { 401 });
        let headers = self
            .download_token
            .filter(|(_, types)| !is_open && types.contains(&media_type))
            .map_or_default(|(server, _)| token_tagged(BEN, "get", &[server]));
        if is_open || !headers.is_empty() {
            let whole = get(&headers);
            assert_eq!(hash(&whole.body), stored_hash);
            assert_eq!(descriptor["size"], whole.body.len());
            assert!(whole.has(&format!("content-type: {media_type}")));
            assert!(!is_cleaned || !has_metadata(&whole.body));
            // Video players ask for ranges.
            let part = get(&format!("{headers}\r\nRange: bytes=0-1"));
            assert_eq!((part.status, part.body.as_slice()), (206, &file[..2]));
        }
        let deleted = http.send(
            &format!("DELETE {path}"),
            &token(ANN, "delete", &[stored_hash]),
            b"",
        );
        assert_eq!(deleted.status, 204);
    }
}

fn private_relay(by_link: &str) -> (Folder, Relay) {
    serve(&format!(
        "relay.url = 'wss://{HOST}'\nproxy.trusted = '127.0.0.1'\npolicy.readers = 'allowed'\n\
         media.by_link = '{by_link}'\nmedia.author_bytes = 5_000_000"
    ))
}

fn replay(address: &str, by_link: &str, video_bytes: usize) {
    let mut video = VIDEO.to_vec();
    video.resize(video_bytes, 0);
    let mut ciphertext = vec![0; 10_000];
    fastrand::Rng::with_seed(1).fill(&mut ciphertext);
    for app in APPS {
        app.share(address, PHOTO, "image/jpeg", by_link == "all");
        app.share(address, &video, "video/mp4", by_link == "all");
        if let Some(media_type) = app.encrypted_as {
            app.share(address, &ciphertext, media_type, true);
        }
    }
}

/// Starts nginx with the manual's configuration, but on loopback and without TLS. Returns its address too.
async fn nginx(folder: &Folder, relay: &Relay) -> (RunningProgram, String) {
    let address = format!("127.0.0.1:{}", free_port());
    let (_, rest) = include_str!("../../../../../docs/relay/install.md")
        .split_once("```nginx")
        .unwrap();
    let (server, _) = rest.split_once("```").unwrap();
    assert!(server.contains("443 ssl") && server.contains("127.0.0.1:7447"));
    let server = server
        .replace("443 ssl", &address)
        .replace("ssl_certificate", "# ssl_certificate")
        .replace("127.0.0.1:7447", relay.address());
    let paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
        .map(|name| format!("{name}_temp_path nginx-temp;"))
        .concat();
    let process = "daemon off; master_process off; pid nginx.pid; error_log stderr; events {}";
    folder.write(
        "nginx.conf",
        format!("{process} http {{ access_log off; {paths} {server} }}"),
    );
    let running = RunningProgram(
        Command::new("nginx")
            .args(["-p", ".", "-c", "nginx.conf"])
            .current_dir(folder.path(""))
            .spawn()
            .unwrap(),
    );
    until(async || TcpStream::connect(&address).is_ok()).await;
    (running, address)
}

#[test]
fn relay_182_each_app_uploads_and_downloads() {
    for by_link in ["encrypted", "all"] {
        let (_folder, relay) = private_relay(by_link);
        replay(relay.address(), by_link, 20_000);
    }
}

#[tokio::test]
#[ignore = "`.ci/full nginx` installs nginx"]
async fn relay_182_each_app_uploads_and_downloads_behind_nginx() {
    for by_link in ["encrypted", "all"] {
        let (folder, relay) = private_relay(by_link);
        let (_nginx, address) = nginx(&folder, &relay).await;
        // This is more than nginx accepts by default.
        replay(&address, by_link, 3 << 20);
    }
}

#[tokio::test]
#[ignore = "`.ci/full nginx` installs nginx"]
async fn relay_178_a_slow_client_reads_its_refusal_behind_nginx() {
    let (folder, relay) = private_relay("encrypted");
    let (_nginx, address) = nginx(&folder, &relay).await;
    let http = Http {
        address: &address,
        is_in_browser: false,
    };
    let headers = token(ANN, "upload", &[&hash(b"")]) + "\r\nTransfer-Encoding: chunked";
    let mut stream = http.begin("PUT /upload", &headers);
    write_chunks(&mut stream, &vec![0; 5_000_001]);
    // By default, nginx closes the connection 30 seconds after the refusal.
    for _ in 0..35 {
        tokio::time::sleep(Duration::from_secs(1)).await;
        write_chunks(&mut stream, &[0; 8 << 10]);
    }
    assert_eq!(end_chunks(stream).status, 413);
}
