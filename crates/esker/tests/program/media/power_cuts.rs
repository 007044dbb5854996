//! Uploads through a power cut (RELAY-143).

use std::{
    io::{Read as _, Write as _},
    net::TcpStream,
};

use esker_testing::thorough::scaled;

use super::{ANN, configured, get, hash, noise, token};
use crate::{
    recovery::disk::{Disk, Library},
    support::Relay,
};

/// True if the relay has acknowledged the upload.
fn offer(relay: &Relay, bytes: &[u8]) -> bool {
    let (token, length) = (token(ANN, "upload", &[&hash(bytes)]), bytes.len());
    let head = format!("PUT /upload HTTP/1.1\r\nHost: relay{token}\r\nContent-Length: {length}\r\n\r\n");
    let mut answer = [0; 12];
    let _cut = TcpStream::connect(relay.address()).and_then(|mut stream| {
        stream.write_all(&[head.as_bytes(), bytes].concat())?;
        stream.read_exact(&mut answer)
    });
    answer.ends_with(b"201")
}

#[test]
fn relay_143_a_power_cut_loses_no_acknowledged_upload_and_leaves_no_part_readable() {
    let (library, template) = (Library::new(), configured(""));
    assert!(Relay::start(&template, &[]).stop().success());
    let files = [noise(10), noise((2 << 20) + 5), noise(70_000)];
    for number in (1..).step_by(scaled(2, 1)) {
        let disk = Disk::new(&library, &template);
        let serve = disk.esker(
            &["serve", "--listen", "127.0.0.1:0"],
            &format!("cut wal {number}"),
        );
        let Ok(relay) = Relay::of(serve) else { continue };
        let acknowledged = files.each_ref().map(|bytes| offer(&relay, bytes));
        drop(relay);
        let folder = disk.after_power_cut(None);
        let relay = Relay::start(&folder, &[]);
        for (bytes, is_acknowledged) in files.iter().zip(acknowledged) {
            let answer = get(&relay, None, bytes);
            assert!(
                answer.body == *bytes || answer.status == 404 && !is_acknowledged,
                "cut {number}: {}",
                answer.head
            );
        }
        if acknowledged == [true; 3] {
            break;
        }
        assert!(disk.has_met_fault(), "cut {number}: {acknowledged:?}");
    }
}
