//! Other people's clients and servers: nostr-tools, blossom-client-sdk, Chromium and seaweedfs.

use esker_nostr::Keys;
use esker_testing::postgres::Database;

use super::{
    ANN, Relay, configured, files_come_and_go,
    seaweed::{Seaweed, bucket_config},
    upload,
};
use crate::{
    nostr_tools::run,
    support::{Folder, until},
};

/// The key of the scripts, which is an operator's.
fn scripted(more: &str) -> Folder {
    configured(&format!(
        "relay.operators = '{}'\n{more}",
        Keys::from_secret([7; 32]).unwrap().public()
    ))
}

#[test]
#[ignore = "needs Node"]
fn relay_140_libraries_upload_list_read_and_delete() {
    let folder = scripted("policy.readers = 'allowed'");
    run("blossom.mjs", &[Relay::start(&folder, &[]).address()]);
}

#[test]
#[ignore = "needs Node, Chromium"]
fn relay_149_in_a_browser_no_file_runs_a_script_and_an_operator_removes_a_reported_one() {
    let folder = scripted("");
    run("files.mjs", &[Relay::start(&folder, &[]).address()]);
}

#[tokio::test]
#[ignore = "`.ci/full s3` installs seaweedfs"]
async fn relay_140_two_nodes_keep_their_files_in_a_bucket() {
    let seaweed = Seaweed::start();
    let database = Database::new();
    let bucket = bucket_config(seaweed.port);
    let folder = scripted(&format!(
        "store = '{}'\nlog.level = 'off'\n{bucket}",
        database.url()
    ));
    let [one, other] = [(); 2].map(|()| Relay::start(&folder, &[]));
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
