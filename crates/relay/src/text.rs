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

/// True if a text has a word or a phrase, without a letter or a digit directly before or after it.
pub(crate) fn has_word(text: &str, word: &str) -> bool {
    let joins = |next: Option<char>| next.is_some_and(char::is_alphanumeric);
    let is_apart =
        |at: usize| !joins(text[..at].chars().next_back()) && !joins(text[at + word.len()..].chars().next());
    text.match_indices(word).any(|(at, _)| is_apart(at))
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
