use std::io::{self, Read};

use esker_testing::{random::Random, thorough::sample};

use super::{EntrySink, split};

/// The line of each entry, with the event's content or the reason.
#[derive(Default)]
struct Entries(Vec<String>);

impl EntrySink for Entries {
    fn begin(&mut self, _: &str) -> io::Result<()> {
        Ok(())
    }

    fn add(&mut self, line: u64, entry: Result<&[u8], String>) -> io::Result<()> {
        let event = entry
            .ok()
            .map(|text| serde_json::from_slice::<serde_json::Value>(text).unwrap());
        let content = event.as_ref().and_then(|event| event["content"].as_str());
        self.0.push(format!("{line}{}", content.unwrap_or("!")));
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A pipe that gives one byte at a time.
struct Trickle<'t>(&'t [u8]);

impl Read for Trickle<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(&mut buffer[..1])
    }
}

fn event(content: &str) -> String {
    format!(r#"{{"id":"1","pubkey":"2","kind":1,"tags":[["t","]}}"]],"content":"{content}","sig":"3"}}"#)
}

/// The entries of a text in which `@a`, `@b` and `@c` stand for events.
fn entries(text: &str) -> String {
    let text = ["a", "b", "c"].iter().fold(text.to_owned(), |text, name| {
        text.replace(&format!("@{name}"), &event(name))
    });
    let (mut whole, mut trickled) = (Entries::default(), Entries::default());
    split(text.as_bytes(), &mut whole).unwrap();
    split(Trickle(text.as_bytes()), &mut trickled).unwrap();
    assert_eq!(whole.0, trickled.0, "{text}");
    whole.0.join(" ")
}

#[test]
fn store_k08_events_are_found_in_any_layout_and_wrapper() {
    let twice = serde_json::to_string(&event("a")).unwrap();
    for (text, found) in [
        ("@a\r\n\r\n@b", "1a 3b"),
        ("@a@b, @c,\n", "1a 1b 1c"),
        ("[\n  @a,\n  @b\n]\n[]\n[@c,null]", "2a 3b 6c"),
        ("\x1e@a\n\u{feff}@b", "1a 2b"),
        (
            "[\"AUTH\",\"x\"]\n[\"EVENT\",\"s\",@a]\n[\"EVENT\",@b]\n[\"EOSE\",\"s\",[\"finish\"]]",
            "2a 3b",
        ),
        (
            "Connected (press CTRL+C to quit)\n> [\"REQ\",\"s\",{\"kinds\":[1]}]\n< [\"EVENT\",\"s\",@a]\n> ",
            "3a",
        ),
        ("[[\"EVENT\",\"s\",@a],[\"OK\",\"1\",true,\"\"]]", "1a"),
        (
            r#"{"version":1.5,"pubkey":"2","relays":[{"url":"x"}],"events":[@a,{"relay":"r","event":@b}]}"#,
            "1a 1b",
        ),
        (r#"{"1":@a,"2":@b}"#, "1a 1b"),
        (
            "// A backup {of} mine\nconst data = [\n@a\n];\nexport default data;\n",
            "3a",
        ),
        ("id: 7\ndata: @a\n\n", "2a"),
        (&format!("{twice}\n[{{\"kind\":1,\"content\":{twice}}}]"), "1a 2a"),
        (&event("a").replace(r#""sig""#, r#""quoted":@b,"sig""#), "1a"),
        (
            "[INFO] @a\n\x1b[32m[2026-01-01 12:00]\x1b[0m [\"EVENT\",@b]",
            "1a 2b",
        ),
        (&format!("{}\n@a", "[INFO] []\n".repeat(40)), "42a"),
        ("```json\n@a\n```", "2a"),
        ("", ""),
    ] {
        assert_eq!(entries(text), found, "{text}");
    }
}

#[test]
fn store_k08_damage_is_reported_at_its_line_and_costs_no_other_event() {
    for (text, found) in [
        ("@a\nnot JSON\n17\n\"text\"\n[1]\n{}\n@b", "1a 2! 3! 4! 5! 6! 7b"),
        ("{\"id\":\"cut\n{\"id\":\n{\"tags\":[\n@a\n@b", "1! 2! 3! 4a 5b"),
        ("@a\n{\"id\":\"cut", "1a 2!"),
        ("[@a,{\"id\":oops},@b,{\"other\":1},@c]", "1a 1! 1b 1! 1c"),
        (
            "[\n  {\n    \"id\": oops,\n    \"tags\": [[]]\n  },\n  @a\n]",
            "2! 6a",
        ),
        ("[@a,\n@b", "1a 2b 2!"),
        ("{\"events\":[@a,@b", "1! 1a 1b"),
        (
            "[\"EVENT\",\"s\"\n[\"EVENT\",\"s\",{\"id\n[\"EVENT\",\"s\",@a]",
            "1! 2! 3a",
        ),
        ("3\"},@a]", "1! 1a"),
        ("id,pubkey,content\n1,2,hello", "1! 2!"),
    ] {
        assert_eq!(entries(text), found, "{text}");
    }
}

#[test]
fn store_k08_any_line_between_events_loses_none() {
    let pieces = [
        "{",
        "}",
        "[",
        "]",
        "\"",
        "\\",
        ",",
        ":",
        " ",
        "x",
        "1",
        "\"EVENT\"",
        "\"id\"",
        "\u{feff}",
        "\0",
    ];
    let mut random = Random::new(1);
    for _ in sample(0..3_000) {
        let mut junk = || random.some(6, |random| random.pick(&pieces)).concat();
        let text = format!("{}\n@a\n{}\n@b\n{}", junk(), junk(), junk());
        let found = entries(&text);
        assert!(found.contains("2a") && found.contains("4b"), "{text}: {found}");
    }
}

#[test]
fn store_k08_a_wrapper_may_be_longer_than_any_event() {
    let (long, large) = (event(&"x".repeat(9 << 20)), event(&"y".repeat(1 << 20)));
    let text = format!(
        "{{\"events\":[{},{long},\n{}]}}",
        [&*large; 10].join(","),
        event("z")
    );
    let mut entries = Entries::default();
    split(text.as_bytes(), &mut entries).unwrap();
    let starts: Vec<_> = entries.0.iter().map(|entry| &entry[..2]).collect();
    assert_eq!(starts, [&["1y"; 10][..], &["1!", "2z"]].concat());
}

#[test]
#[ignore = "slow"]
fn store_k08_endless_input_is_refused_at_a_limit() {
    for (start, byte, limit) in [
        ("", b'[', "32 levels"),
        ("", 0, "64 MiB"),
        ("{\"content\":\"", b'x', "64 MiB"),
        ("#", b'x', "64 MiB"),
    ] {
        let error = split(start.as_bytes().chain(io::repeat(byte)), &mut Entries::default()).unwrap_err();
        assert!(error.1.to_string().contains(limit), "{error:?}");
    }
}
