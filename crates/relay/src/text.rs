//! Texts for clients, kept short.

/// The longest text that a client is sent, in characters: it may quote what the client wrote.
const CHARACTERS_MAX: usize = 300;

/// The beginning of a text, in whole characters.
pub(crate) fn shorten(text: &str) -> &str {
    text.char_indices()
        .nth(CHARACTERS_MAX)
        .map_or(text, |(end, _)| &text[..end])
}

/// The first characters of a text.
pub(crate) fn excerpt(text: &str, most: usize) -> String {
    let mut start: String = text.chars().take(most).collect();
    if start.len() < text.len() {
        start.push('…');
    }
    start
}

/// True if a text has a word or a phrase, without a letter or a digit directly before or after it. In scripts without spaces, a word
/// may begin and end anywhere.
pub(crate) fn has_word(text: &str, word: &str) -> bool {
    let joins = |edge: Option<char>, next: Option<char>| {
        next.is_some_and(|next| next.is_alphanumeric() && !is_unspaced(next))
            && !edge.is_some_and(is_unspaced)
    };
    text.match_indices(word).any(|(at, _)| {
        !joins(word.chars().next(), text[..at].chars().next_back())
            && !joins(word.chars().next_back(), text[at + word.len()..].chars().next())
    })
}

/// True for a letter of a script that does not end each word with a space. Korean is one, since it attaches particles to words.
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

/// The refusal of an event with this word.
pub(crate) fn denied_word(word: &str) -> String {
    format!("blocked: this relay does not accept events that contain `{word}`")
}

/// Kinds in order, with each run of three or more as a range: `0, 1, 10000-19999`.
pub(crate) fn kinds(kinds: &[u16]) -> String {
    let run = |run: &[u16]| match run {
        [first, _, .., last] => format!("{first}-{last}"),
        [first, last] => format!("{first}, {last}"),
        _ => run[0].to_string(),
    };
    let runs = kinds.chunk_by(|kind, next| next - kind == 1);
    runs.map(run).collect::<Vec<_>>().join(", ")
}

/// A number of seconds for people to read, such as `7 h 39 min`. It is rounded down to two adjacent units.
pub fn duration(seconds: i64) -> String {
    let (large, large_unit, small, small_unit) = match seconds {
        ..60 => return format!("{seconds} s"),
        60..3600 => (seconds / 60, "min", seconds % 60, "s"),
        3600..86_400 => (seconds / 3600, "h", seconds % 3600 / 60, "min"),
        _ => (seconds / 86_400, "d", seconds % 86_400 / 3600, "h"),
    };
    if small == 0 {
        format!("{large} {large_unit}")
    } else {
        format!("{large} {large_unit} {small} {small_unit}")
    }
}

#[cfg(test)]
mod tests {
    use super::duration;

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

    #[test]
    fn a_duration_has_at_most_two_units() {
        assert_eq!(
            [0, 59, 60, 61, 27_547, 86_400, 90_061].map(duration),
            [
                "0 s",
                "59 s",
                "1 min",
                "1 min 1 s",
                "7 h 39 min",
                "1 d",
                "1 d 1 h"
            ]
        );
    }
}
