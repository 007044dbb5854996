//! The entries that `import` finds in a text do not depend on how its bytes arrive, and each is on a line of the text.
#![no_main]

#[path = "../../crates/events/import/src"]
mod import {
    mod splitter;

    mod source {
        /// The part of the importer's trait that the splitter uses.
        pub trait EntrySink {
            fn add(&mut self, line: u64, entry: Result<&[u8], String>) -> std::io::Result<()>;
            fn flush(&mut self) -> std::io::Result<()>;
        }
    }

    /// The line of each entry, with its text if it may be an event.
    pub type Entries = Vec<(u64, Option<Vec<u8>>)>;

    impl source::EntrySink for Entries {
        fn add(&mut self, line: u64, entry: Result<&[u8], String>) -> std::io::Result<()> {
            self.push((line, entry.ok().map(<[u8]>::to_vec)));
            Ok(())
        }

        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }

    /// The entries of some input, and whether it was read to its end.
    pub fn split(input: impl std::io::Read) -> (Entries, bool) {
        let mut entries = Entries::new();
        let is_complete = splitter::split(input, &mut entries).is_ok();
        (entries, is_complete)
    }
}

libfuzzer_sys::fuzz_target!(|text: &[u8]| {
    let whole = import::split(text);
    let lines = 1..=text.split(|byte| *byte == b'\n').count() as u64;
    assert!(whole.0.iter().all(|(line, _)| lines.contains(line)));
    let (first, rest) = text.split_at(text.len() / 2);
    assert_eq!(import::split(std::io::Read::chain(first, rest)), whole);
});
