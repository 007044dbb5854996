//! The payloads that `--lines` reads from the files of any system (CI-14).

use esker_coord::QueueOptions;

use crate::support::{Done, Folder, with_store, words};

/// Pipes the input into `queue enqueue`. Returns the command's output and the payloads of its jobs.
fn enqueue(flags: &str, input: &[u8]) -> (Done, Vec<Vec<u8>>) {
    let folder = Folder::new();
    let done = folder.pipe(&words(&format!("queue enqueue work {flags}")), input);

    let payloads = with_store(&folder, async |store| {
        let queue = store.queue("work", QueueOptions::default()).unwrap();
        let jobs = queue.claim_batch("test", 100).await.unwrap();
        jobs.iter()
            .map(|job| job.job().payload.as_bytes().to_vec())
            .collect()
    });
    (done, payloads)
}

fn utf16(text: &str, to_bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(to_bytes).collect()
}

#[test]
fn ci_14_windows_files_give_the_same_payloads_as_others() {
    // In UTF-16, the characters of the second line contain the bytes of a line feed.
    let text = "\u{feff}one\r\nĀਅĀ上🦀\r\nthree";
    for input in [
        "one\nĀਅĀ上🦀\nthree\n".into(),
        "\u{feff}one\r\n\u{feff}ĀਅĀ上🦀\nthree\r".into(),
        text.into(),
        utf16(text, u16::to_le_bytes),
        utf16(text, u16::to_be_bytes),
    ] {
        let (done, payloads) = enqueue("--lines", &input);
        assert_eq!(
            payloads,
            ["one", "ĀਅĀ上🦀", "three"].map(str::as_bytes),
            "{input:?}"
        );
        assert!(done.code == Some(0) && !done.stderr.contains("WARN"), "{done:?}");
    }
    assert!(enqueue("--lines", "\u{feff}".as_bytes()).1.is_empty());
}

#[test]
fn ci_14_all_other_bytes_are_kept() {
    let lines = [
        &b"a\0b\0"[..],
        b"\xff\xfe",
        b" a\rb\t",
        b"a\xef\xbb\xbf",
        b"a\r",
        b"end",
    ];
    assert_eq!(enqueue("--lines", &lines.join(&b"\r\n"[..])).1, lines);

    let whole = "\u{feff}one\r\n".as_bytes();
    assert_eq!(enqueue("-", whole).1, [whole]);
}

#[test]
fn ci_14_a_file_with_only_carriage_returns_is_one_payload_with_a_warning() {
    let (done, payloads) = enqueue("--lines", b"one\rtwo\r");
    assert_eq!(payloads, [b"one\rtwo"]);
    assert!(done.stderr.contains("carriage return"), "{done:?}");
}

#[test]
fn ci_14_a_file_in_an_unknown_encoding_is_kept_with_a_warning() {
    for (input, warning) in [
        (
            &b"th\xe9"[..],
            Some("line 1 is stored as bytes: the text is not UTF-8"),
        ),
        (
            b"tea\nth\xe9\ncaf\xe9",
            Some("line 2 is stored as bytes: the text is not UTF-8"),
        ),
        (b"a\0\r\0", Some("UTF-16 without a byte order mark")),
        ("thé \u{fffd}".as_bytes(), None),
    ] {
        let (done, payloads) = enqueue("--lines", input);
        assert_eq!(payloads.join(&b'\n'), input);
        let warnings = done.stderr.matches("save the file as UTF-8").count();
        assert_eq!(warnings, usize::from(warning.is_some()), "{done:?}");
        assert!(done.stderr.contains(warning.unwrap_or_default()), "{done:?}");
    }
}

#[test]
fn ci_14_a_line_that_cannot_be_decoded_ends_the_command() {
    for (input, error, stored) in [
        (&b"\xff\xfea\0\n\0b"[..], "line 2: the input begins as UTF-16", 1),
        (b"\xff\xfe\0\xd8\n\0", "line 1: the input begins as UTF-16", 0),
        (b"\xff\xfe\0\0a\0\0\0", "UTF-32", 0),
    ] {
        let (done, payloads) = enqueue("--lines", input);
        assert!(done.code == Some(1) && done.stderr.contains(error), "{done:?}");
        assert_eq!(payloads.len(), stored);
    }
}

#[test]
fn ci_14_blank_lines_are_payloads_with_one_warning_unless_they_are_skipped() {
    let input = b"one\r\n\r\n \t\n two\n\n";

    let (done, payloads) = enqueue("--lines", input);
    assert_eq!(payloads, ["one", "", " \t", " two", ""].map(str::as_bytes));
    assert!(
        done.code == Some(0) && done.stderr.contains("line 2 is blank"),
        "{done:?}"
    );
    assert_eq!(done.stderr.matches("--skip-blank").count(), 1);

    let (done, payloads) = enqueue("--lines --skip-blank", input);
    assert_eq!(payloads, ["one", " two"].map(str::as_bytes));
    assert!(!done.stderr.contains("blank"), "{done:?}");

    for flags in ["--skip-blank", "- --skip-blank"] {
        assert_eq!(enqueue(flags, input).0.code, Some(2), "{flags}");
    }
}

#[test]
fn ci_14_streams_read_lines_as_queues_do() {
    let folder = Folder::new();
    let input = "\u{feff}milk\r\n\r\nsugar\r\n";
    folder.pipe(
        &words("stream publish orders --lines --skip-blank"),
        input.as_bytes(),
    );

    let events = folder.ok(&words("stream read orders --json"));
    assert_eq!(events.matches(r#""payload""#).count(), 2, "{events}");
    assert!(
        events.contains(r#""milk""#) && events.contains(r#""sugar""#),
        "{events}"
    );
}
