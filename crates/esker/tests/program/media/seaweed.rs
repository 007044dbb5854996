//! Runs seaweedfs, a server with the API of S3.

use std::process::{Command, Stdio};

use esker_testing::poll_while;
use serde_json::json;

use super::{ANN, PICTURE, serve, upload};
use crate::support::{Folder, RunningProgram, free_port};

/// The configuration for a bucket at a local port.
pub(super) fn bucket_config(port: u16) -> String {
    format!(
        "media.s3_url = 'http://127.0.0.1:{port}/files/relay'\nmedia.s3_key_id = 'id'\nmedia.s3_secret = 'se/cret'"
    )
}

pub(super) struct Seaweed {
    pub(super) port: u16,
    _process: RunningProgram,
    _data: Folder,
}

impl Seaweed {
    /// Returns when the bucket accepts files.
    pub(super) fn start() -> Self {
        let data = Folder::new();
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
        let process = RunningProgram(
            weed.current_dir(data.path(""))
                .stdout(Stdio::null())
                .stderr(Stdio::null())
                .spawn()
                .unwrap(),
        );
        let port = ports[3];
        // It creates a bucket with the first object, once it has started.
        let (_folder, relay) = serve(&format!("log.level = 'off'\n{}", bucket_config(port)));
        poll_while!(upload(&relay, ANN, PICTURE).status >= 300);
        Self {
            port,
            _process: process,
            _data: data,
        }
    }
}
