//! Other people's clients and servers: nostr-tools, blossom-client-sdk, Chromium and seaweedfs.

use std::process::{Command, Stdio};

use esker_nostr::Keys;
use esker_testing::postgres::Database;
use serde_json::json;

use super::{ANN, Relay, configured, files_come_and_go, upload};
use crate::{
    nostr_tools::run,
    support::{Folder, Running, free_port, until},
};

/// The key of the scripts, which is an operator's.
fn scripted(more: &str) -> Folder {
    configured(&format!(
        "relay.operators = '{}'\n{more}",
        Keys::from_secret([7; 32]).unwrap().public()
    ))
}

#[test]
fn relay_140_libraries_upload_list_read_and_delete() {
    let folder = scripted("policy.readers = 'allowed'");
    run("blossom.mjs", &[Relay::start(&folder, &[]).address()]);
}

#[test]
fn relay_149_in_a_browser_no_file_runs_a_script_and_an_operator_removes_a_reported_one() {
    let folder = scripted("");
    run("files.mjs", &[Relay::start(&folder, &[]).address()]);
}

#[tokio::test]
#[ignore = "`.ci/full s3` installs seaweedfs"]
async fn relay_140_two_nodes_keep_their_files_in_a_bucket() {
    let (data, database) = (Folder::new(), Database::new());
    let keys = json!({ "identities": [{ "name": "relay", "credentials": [{ "accessKey": "id", "secretKey": "se/cret" }], "actions": ["Admin"] }] });
    data.write("s3.json", keys.to_string());
    let mut weed = Command::new("weed");
    weed.args([
        "server",
        "-dir=.",
        "-ip=127.0.0.1",
        "-s3",
        "-s3.config=s3.json",
        "-s3.port.iceberg=0",
        "-master.volumeSizeLimitMB=64",
        "-volume.max=32",
        "-master.telemetry=false",
    ]);
    let ports = ["master", "volume", "filer", "s3"].map(|server| {
        let port = free_port();
        weed.args([
            format!("-{server}.port={port}"),
            format!("-{server}.port.grpc={}", free_port()),
        ]);
        port
    });
    let _weed = Running(
        weed.current_dir(data.path(""))
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .unwrap(),
    );
    let bucket = format!(
        "media.s3_url = 'http://127.0.0.1:{}/files/relay'\nmedia.s3_key_id = 'id'\nmedia.s3_secret = 'se/cret'",
        ports[3]
    );
    let folder = scripted(&format!(
        "store = '{}'\nlog.level = 'off'\n{bucket}",
        database.url()
    ));
    let [one, other] = [(); 2].map(|()| Relay::start(&folder, &[]));
    // It creates a bucket with the first object, once it has started.
    until(async || upload(&one, super::BEN, b"first").status < 300).await;
    files_come_and_go(&one, &other);
    run("blossom.mjs", &[one.address()]);
    folder.ok(&["check"]);

    let wrong = Relay::start(&folder, &["--set", "media.s3_secret=wrong"]);
    assert_eq!(upload(&wrong, ANN, b"new").status, 503);
    until(async || {
        wrong
            .request("GET /admin/health HTTP/1.1", "")
            .contains("SignatureDoesNotMatch")
    })
    .await;
}
