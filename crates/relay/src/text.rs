//! Texts for clients, kept short.

pub use esker_support::format::duration;
use esker_support::{
    format::counted,
    text::{cut, elide},
};

/// The longest text that a client is sent, in characters: it may quote what the client wrote.
const CHARACTERS_MAX: usize = 300;

/// Cuts a text to the length that a client is sent, in whole characters.
pub(crate) fn shorten(text: &str) -> &str {
    cut(text, CHARACTERS_MAX)
}

/// The first `most` characters of a text, with an ellipsis if it has more.
pub(crate) fn excerpt(text: &str, most: usize) -> String {
    // Keeps `most` characters at the start, and none at the end.
    elide(text, most, most, 0)
}

/// Counts events and uploaded files, as in `2 events and 1 file`.
pub fn events_and_files(events: u64, files: u64) -> String {
    match (events, files) {
        (_, 0) => counted(events, "event"),
        (0, _) => counted(files, "file"),
        _ => format!("{} and {}", counted(events, "event"), counted(files, "file")),
    }
}

/// True if a text has a word or a phrase, without a letter or a digit directly before or after it. In scripts
/// without spaces, a word may begin and end anywhere.
pub(crate) fn has_word(text: &str, word: &str) -> bool {
    // True if the character `next` beside a match continues the word, whose character at that end is `edge`.
    let joins = |edge: Option<char>, next: Option<char>| {
        next.is_some_and(|next| next.is_alphanumeric() && !is_unspaced(next))
            && !edge.is_some_and(is_unspaced)
    };
    text.match_indices(word).any(|(at, _)| {
        !joins(word.chars().next(), text[..at].chars().next_back())
            && !joins(word.chars().next_back(), text[at + word.len()..].chars().next())
    })
}

/// True for a letter of a script that does not end each word with a space. Korean is one, since it attaches
/// particles to words.
fn is_unspaced(letter: char) -> bool {
    matches!(
        u32::from(letter),
        0x0E00..=0x109F // Thai, Lao, Tibetan, Myanmar
        | 0x1780..=0x17FF // Khmer
        | 0x1950..=0x1AAF | 0xAA60..=0xAADF // the Tai scripts, Buginese
        | 0x1B00..=0x1B7F | 0xA980..=0xA9FF // Balinese, Javanese
        | 0x2E80..=0xA4CF | 0xF900..=0xFAFF | 0x2_0000..=0x3_FFFF // Han, kana, Bopomofo, Yi
        | 0x1100..=0x11FF | 0xAC00..=0xD7FF // Hangul
        | 0xFF66..=0xFFDC // half-width kana and Hangul
    )
}

/// Kinds in order, with three or more consecutive ones as a range: `0, 1, 10000-19999`.
pub(crate) fn kinds(kinds: &[u16]) -> String {
    let run = |run: &[u16]| match run {
        [first, _, .., last] => format!("{first}-{last}"),
        [first, last] => format!("{first}, {last}"),
        _ => run[0].to_string(),
    };
    let runs = kinds.chunk_by(|kind, next| next - kind == 1);
    runs.map(run).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    #[test]
    fn relay_68_a_word_is_found_in_scripts_without_spaces() {
        for (text, word, is_found) in [
            ("欢迎来赌场玩", "赌场", true),
            ("vip赌场888", "赌场", true),
            ("免费领取usdt空投", "usdt", true),
            ("オンラインカジノで遊ぶ", "カジノ", true),
            ("เล่นคาสิโนออนไลน์", "คาสิโน", true),
            ("카지노에서", "카지노", true),
            ("免费bitcoins空投", "coins", false),
            ("котлета", "кот", false),
        ] {
            assert_eq!(super::has_word(text, word), is_found, "{word} in {text}");
        }
    }

    #[test]
    fn runs_of_kinds_are_ranges() {
        assert_eq!(super::kinds(&[0, 1, 3, 5, 6, 7, 65_535]), "0, 1, 3, 5-7, 65535");
    }
}
