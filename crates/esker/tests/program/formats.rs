//! The forms in which `import` reads files and `export` writes them (STORE-K08).

use std::io::{Cursor, Write as _};

use esker_coord::sqlite::rusqlite::{Connection, params};
use esker_nostr::Event;
use serde_json::Value;

use crate::support::{Folder, lines, note};

fn events() -> [Event; 3] {
    [
        note(1, 3, "Zoë’s café"),
        note(2, 2, "line\nbreak"),
        note(1, 1, "]}"),
    ]
}

/// Checks that a file, and the same bytes from a pipe, give exactly the three events.
fn imports(name: &str, bytes: &[u8]) {
    let folder = Folder::new();
    folder.write("backup", bytes);
    for (store, done) in [
        ("file.db", folder.run(&["import", "--store", "file.db", "backup"])),
        (
            "pipe.db",
            folder.pipe(&["import", "--store", "pipe.db", "-"], bytes),
        ),
    ] {
        assert_eq!(done.code, Some(0), "{name}: {done:?}");
        assert_eq!(
            folder.ok(&["export", "--store", store]).as_bytes(),
            lines(&events()),
            "{name}"
        );
    }
}

fn exported(name: &str) -> Vec<u8> {
    let folder = Folder::new();
    folder.pipe(&["import", "-"], &lines(&events()));
    folder.ok(&["export", name]);
    folder.read(name)
}

fn zipped(members: &[(&str, &[u8])]) -> Vec<u8> {
    let mut archive = zip::ZipWriter::new(Cursor::new(Vec::new()));
    for (name, bytes) in members {
        archive
            .start_file(*name, zip::write::SimpleFileOptions::default())
            .unwrap();
        archive.write_all(bytes).unwrap();
    }
    archive.finish().unwrap().into_inner()
}

#[test]
#[ignore = "slow"]
fn store_k08_export_writes_what_the_name_asks_for_and_import_needs_no_name() {
    for (name, start) in [
        ("a.jsonl", &b"{"[..]),
        ("a.json", b"[\n{"),
        ("a.jsonl.gz", b"\x1f\x8b"),
        ("a.json.ZST", b"\x28\xb5"),
        ("a.jsonl.xz", b"\xfd7zXZ"),
        ("a.bz2", b"BZh"),
    ] {
        let bytes = exported(name);
        assert!(bytes.starts_with(start), "{name}");
        imports(name, &bytes);
        imports(name, &bytes.repeat(2));
    }
    assert_eq!(
        serde_json::from_slice::<Vec<Value>>(&exported("a.json"))
            .unwrap()
            .len(),
        3
    );

    let folder = Folder::new();
    folder.pipe(&["import", "-"], b"");
    folder.ok(&["export", "none.json"]);
    assert_eq!(folder.read("none.json"), b"[\n]\n");
    for name in ["a.zip", "a.csv", "a.tar.gz", "a.jsonl.7z"] {
        let refused = folder.run(&["export", name]);
        assert!(
            refused.code == Some(2) && refused.stderr.contains(".jsonl") && !folder.path(name).exists(),
            "{refused:?}"
        );
    }
}

fn windows_text() -> String {
    let values = events().map(|event| serde_json::from_slice::<Value>(event.json()).unwrap());
    serde_json::to_string_pretty(&values)
        .unwrap()
        .replace('\n', "\r\n")
}

/// The text in both byte orders.
fn utf16(text: &str) -> [Vec<u8>; 2] {
    [u16::to_le_bytes, u16::to_be_bytes].map(|order| text.encode_utf16().flat_map(order).collect())
}

fn utf32(text: &str) -> [Vec<u8>; 2] {
    [u32::to_le_bytes, u32::to_be_bytes].map(|order| text.chars().map(u32::from).flat_map(order).collect())
}

fn windows_1252(text: &str) -> Vec<u8> {
    text.chars()
        .map(|letter| u8::try_from(letter).unwrap_or(0x92))
        .collect()
}

#[test]
fn store_k08_import_reads_the_encodings_of_windows() {
    let text = windows_text();
    let marked = format!("\u{feff}{text}");
    imports("UTF-8", text.as_bytes());
    imports("UTF-8 with a mark", marked.as_bytes());
    for bytes in utf16(&marked) {
        imports("UTF-16", &bytes);
    }
}

#[test]
fn store_k08_import_names_any_other_encoding_as_the_cause() {
    let refuses = |bytes: &[u8], cause: &str, stored: &[Event]| {
        let folder = Folder::new();
        let done = folder.pipe(&["import", "-"], bytes);

        assert!(done.code != Some(0) && done.stderr.contains(cause), "{done:?}");
        assert_eq!(folder.run(&["export"]).stdout.as_bytes(), lines(stored));
    };

    for text in [windows_text(), String::from_utf8(lines(&events())).unwrap()] {
        refuses(
            &windows_1252(&text),
            "not UTF-8; save the file as UTF-8",
            &events()[1..],
        );
        for bytes in utf16(&text) {
            refuses(&bytes, "without a byte order mark; save the file as UTF-8", &[]);
        }
        for bytes in utf32(&format!("\u{feff}{text}")) {
            refuses(&bytes, "it is UTF-32 text", &[]);
        }
    }
}

#[test]
fn a_configuration_in_another_encoding_is_refused_with_its_line_and_the_cause() {
    let text = "[relay]\r\nname = 'Zoë'\r\n";
    let marked = format!("\u{feff}{text}");
    let [unmarked, _] = utf16(text);
    let [mut cut_off, _] = utf16(&marked);
    cut_off.pop();
    let [wide, _] = utf32(&marked);

    for (bytes, cause) in [
        (windows_1252(text), "line 2: the text is not UTF-8"),
        (unmarked, "line 1: the text has zero bytes"),
        (cut_off, "line 2: the input begins as UTF-16, but is damaged"),
        (wide, "line 1: the text has zero bytes, like UTF-32"),
    ] {
        let folder = Folder::new();
        folder.write("esker.toml", &bytes);
        let done = folder.run(&["export", "--config", "esker.toml"]);
        assert_eq!(done.code, Some(2), "{done:?}");
        assert!(
            done.stderr.contains(cause) && done.stderr.contains("save the file as UTF-8"),
            "{done:?}"
        );
    }
}

#[test]
fn store_k08_import_reads_archives_and_the_database_of_nostr_rs_relay() {
    let (first, rest) = (
        lines(&events()[..1]),
        zstd::encode_all(&lines(&events()[1..])[..], 0).unwrap(),
    );
    let members: [(&str, &[u8]); 5] = [
        ("README.md", b"Your backup"),
        ("media/me.PNG", b"\x89PNG"),
        ("a/1.jsonl", &first),
        ("__MACOSX/a/._1.jsonl", b"\0\x05"),
        ("a/2.zst", &rest),
    ];
    imports("zip", &zipped(&members));
    let mut archive = tar::Builder::new(Vec::new());
    for (name, bytes) in members {
        let mut header = tar::Header::new_gnu();
        header.set_size(bytes.len() as u64);
        archive.append_data(&mut header, name, bytes).unwrap();
    }
    imports(
        "tar.zst",
        &zstd::encode_all(&archive.into_inner().unwrap()[..], 0).unwrap(),
    );

    let folder = Folder::new();
    let database = Connection::open(folder.path("nostr.db")).unwrap();
    let table = "PRAGMA journal_mode = WAL; CREATE TABLE event (id INTEGER PRIMARY KEY, event_hash BLOB, hidden INTEGER, content TEXT)";
    database.execute_batch(table).unwrap();
    for (event, hidden) in
        events()
            .iter()
            .chain([&note(1, 9, "deleted")])
            .zip([None, Some(0), Some(0), Some(1)])
    {
        let insert = "INSERT INTO event (hidden, content) VALUES (?1, ?2)";
        database
            .execute(insert, params![hidden, String::from_utf8_lossy(event.json())])
            .unwrap();
    }
    // The other relay is still running, so its events are in the write-ahead log.
    assert_eq!(folder.json(&["import", "nostr.db"])["stored"], 3);
    drop(database);
    imports("nostr-rs-relay", &folder.read("nostr.db"));
}

#[test]
fn store_k08_import_names_what_it_cannot_read() {
    let (folder, packed) = (Folder::new(), exported("a.gz"));
    folder.pipe(&["import", "-"], b"");
    let pack = |bytes: Vec<u8>| zstd::encode_all(&bytes[..], 0).unwrap();
    let bomb = pack([&b"PK\x03\x04"[..], &vec![0; 1 << 20]].concat())
        .into_iter()
        .chain(pack(vec![0; 8 << 20]).repeat(1_000));
    for (bytes, reason) in [
        (folder.read("esker.db"), "esker copy"),
        (b"7z\xbc\xaf\x27\x1c".to_vec(), "7z x"),
        (packed[..packed.len() - 20].to_vec(), "ends early"),
        (pack(bomb.collect()), "more than 1000 times its size"),
        (
            (0..5).fold(packed, |bytes, _| pack(bytes)),
            "packed more than 4 times",
        ),
        (
            zipped(&[("\u{1b}[2J", &[b'['; 100])]),
            "nested more than 32 levels",
        ),
    ] {
        folder.write("backup", bytes);
        let refused = folder.run(&["import", "backup"]);
        assert!(
            refused.code == Some(1) && refused.stderr.contains(reason),
            "{reason}: {refused:?}"
        );
        assert!(!refused.stderr.contains('\u{1b}'));
    }
    assert!(folder.run(&["import", "."]).stderr.contains("it is a folder"));
}

#[test]
fn store_k09_an_import_or_a_copy_leaves_few_runs() {
    let folder = Folder::new();
    for round in 0..8 {
        let events: Vec<_> = (0..20).map(|time| note(1, 20 * round + time, "")).collect();
        let done = folder.pipe(
            &["import", "-s", "sqlite.waiting_tag_rows=0", "-"],
            &lines(&events),
        );
        assert_eq!(done.code, Some(0), "{done:?}");
        let done = folder.pipe(&["copy", "-s", "sqlite.waiting_tag_rows=0", "copy.db"], b"");
        assert_eq!(done.code, Some(0), "{done:?}");
    }
    for name in ["esker.db", "copy.db"] {
        let file = Connection::open(folder.path(name)).unwrap();
        let most = "SELECT count(*) FROM esker_tag_runs WHERE state = 'live' GROUP BY slice ORDER BY sum(rows) DESC LIMIT 1";
        let runs: u32 = file.query_row(most, [], |row| row.get(0)).unwrap();
        assert!(runs <= 3, "{name}: {runs}");
    }
}

#[test]
fn relay_83_the_private_files_in_a_backup_of_haven_are_left_out() {
    let files = events().map(|event| lines([&event]));
    let folder = Folder::new();
    let members = [
        ("chat.jsonl", &files[0][..]),
        ("outbox.jsonl", &files[1]),
        ("private.jsonl", &files[2]),
    ];
    folder.write("a.zip", zipped(&members));
    let done = folder.run(&["import", "a.zip"]);
    assert!(
        done.code == Some(3) && done.stderr.contains("a.zip/chat.jsonl:1: private"),
        "{done:?}"
    );
    assert_eq!(folder.ok(&["export"]).as_bytes(), files[1]);
}
