//! The words of a text, as searches compare them: without case and accents, and each character alone in scripts that have no
//! spaces between words (STORE-S04).

use std::{collections::BTreeMap, ops::Bound};

use unicode_normalization::{UnicodeNormalization as _, char::is_combining_mark};
use unicode_properties::{GeneralCategory, UnicodeGeneralCategory as _};

use super::Word;

/// The longest word, in characters. The rest of a longer one is ignored.
const WORD_MAX: usize = 100;

/// Calls `found` with each word of a text, in order.
fn for_each_word(text: &str, mut found: impl FnMut(&str)) {
    if text.is_ascii() {
        return split(
            text.chars().map(|character| character.to_ascii_lowercase()),
            &mut found,
        );
    }

    // NFKD makes each accent a separate character, which can be dropped. Going through upper case gives all
    // lower forms of a letter, such as σ and ς, the same result.
    let plain = text
        .nfkd()
        .filter(|character| !is_accent(*character) && !is_invisible(*character))
        .flat_map(char::to_uppercase)
        .flat_map(char::to_lowercase)
        .flat_map(|character| {
            // An empty replacement means that the character stays.
            let plain = without_mark(character);
            plain.chars().chain(plain.is_empty().then_some(character))
        })
        .nfc();
    split(plain, &mut found);
}

/// The words of a text in order.
pub fn list(text: &str) -> Vec<String> {
    let mut words = Vec::new();
    for_each_word(text, |word| words.push(word.to_owned()));
    words
}

/// Splits normalised characters into words, and calls `found` with each.
fn split(characters: impl Iterator<Item = char>, found: &mut impl FnMut(&str)) {
    let mut word = String::new();
    let mut length = 0;

    for character in characters {
        let stands_alone = stands_alone(character);
        let continues = !stands_alone && is_part_of_word(character);
        if !continues && length > 0 {
            found(&word);
            word.clear();
            length = 0;
        }

        if stands_alone {
            found(character.encode_utf8(&mut [0; 4]));
        } else if continues && length < WORD_MAX {
            word.push(character);
            length += 1;
        }
    }

    if length > 0 {
        found(&word);
    }
}

/// True for a word that is one character of a text without spaces.
pub(super) fn is_alone(word: &str) -> bool {
    word.chars().next().is_some_and(stands_alone)
}

/// The plain spelling of a letter that Unicode does not decompose, such as `o` for `ø`. Empty for other characters.
fn without_mark(character: char) -> &'static str {
    match character {
        'æ' => "ae",
        'ɓ' | 'ƀ' => "b",
        'đ' | 'ð' | 'ɖ' | 'ɗ' => "d",
        'ə' | 'ǝ' | 'ɛ' => "e",
        'ƒ' => "f",
        'ǥ' | 'ɣ' => "g",
        'ħ' => "h",
        'ɨ' => "i",
        'ƙ' => "k",
        'ł' => "l",
        'ŋ' | 'ɲ' => "n",
        'ø' | 'ɔ' => "o",
        'œ' => "oe",
        'ß' => "ss",
        'ŧ' => "t",
        'þ' => "th",
        'ʉ' => "u",
        'ƴ' => "y",
        // The okina and the other apostrophes that count as letters.
        '\u{2b9}'..='\u{2bf}' => "'",
        _ => "",
    }
}

fn is_part_of_word(character: char) -> bool {
    character.is_alphanumeric() || is_combining_mark(character)
}

/// True for an emoji or another symbol outside ASCII, and for a letter of a script that does not separate words, or joins endings to them: Thai, Lao, Tibetan,
/// Burmese, Khmer, Chinese, Japanese and Korean.
fn stands_alone(character: char) -> bool {
    match character {
        // The blocks of emoji and dingbats.
        '\u{2600}'..='\u{27bf}' | '\u{1f000}'..='\u{1faff}' => true,
        // The blocks of the scripts above. Their punctuation only separates words.
        '\u{e00}'..='\u{109f}'
        | '\u{1780}'..='\u{17ff}'
        | '\u{3005}'..='\u{3007}'
        | '\u{3040}'..='\u{31ff}'
        | '\u{3400}'..='\u{9fff}'
        | '\u{ac00}'..='\u{d7af}'
        | '\u{f900}'..='\u{faff}'
        | '\u{20000}'..='\u{3ffff}' => is_part_of_word(character) || is_symbol(character),
        _ => is_symbol(character),
    }
}

fn is_symbol(character: char) -> bool {
    use GeneralCategory::{CurrencySymbol, MathSymbol, OtherSymbol};
    !character.is_ascii()
        && !character.is_alphabetic()
        && matches!(
            character.general_category(),
            OtherSymbol | CurrencySymbol | MathSymbol
        )
}

/// True for the accents of Latin, Greek and Cyrillic, the points of Hebrew, and the vowel signs and the stretching line of Arabic.
fn is_accent(character: char) -> bool {
    match character {
        // The last is the frame of a keycap.
        '\u{300}'..='\u{36f}' | '\u{640}' | '\u{20e3}' => true,
        '\u{591}'..='\u{5c7}' | '\u{64b}'..='\u{65f}' | '\u{670}' | '\u{6d6}'..='\u{6ed}' => {
            is_combining_mark(character)
        }
        _ => false,
    }
}

/// True for characters that change how others look: soft hyphens, joiners, marks of direction, variants and skin tones.
fn is_invisible(character: char) -> bool {
    matches!(
        character,
        '\u{ad}'
            | '\u{200b}'..='\u{200f}'
            | '\u{2060}'..='\u{2064}'
            | '\u{fe00}'..='\u{fe0f}'
            | '\u{feff}'
            | '\u{1f3fb}'..='\u{1f3ff}'
            | '\u{e0020}'..='\u{e007f}'
    )
}

/// The words of one text, for searches in it.
///
/// Each distinct word is encoded as one character, called its letter. Finding a phrase is then a search for a
/// substring, which takes linear time however often the words repeat.
#[derive(Debug, Clone, Default)]
pub struct Words {
    /// The letter of each distinct word.
    letters: BTreeMap<Box<str>, char>,
    /// The text with each word replaced by its letter.
    text: String,
}

impl Words {
    /// The words of a text.
    pub fn of(text: &str) -> Self {
        let mut words = Self::default();
        for_each_word(text, |word| {
            let letter = match words.letters.get(word) {
                Some(letter) => *letter,
                None => {
                    let letter = nth_letter(words.letters.len());
                    words.letters.insert(word.into(), letter);
                    letter
                }
            };
            words.text.push(letter);
        });
        words
    }

    /// True if the text has these words, one after the other.
    pub(super) fn has_phrase(&self, phrase: &[impl AsRef<str>]) -> bool {
        let letters: Option<String> = phrase
            .iter()
            .map(|word| self.letters.get(word.as_ref()).copied())
            .collect();
        letters.is_some_and(|letters| self.text.contains(&letters))
    }

    /// True if the text has a word that begins with this.
    pub(super) fn has_prefix(&self, prefix: &str) -> bool {
        let from = (Bound::Included(prefix), Bound::Unbounded);
        let mut following = self.letters.range::<str, _>(from);
        following.next().is_some_and(|(word, _)| word.starts_with(prefix))
    }

    /// The positions, counted in words from 0, at which the text has `word`. If `word` is a prefix, all words that
    /// begin with it match.
    pub(super) fn positions(&self, word: &Word) -> Vec<u32> {
        let following = self
            .letters
            .range::<str, _>((Bound::Included(&*word.text), Bound::Unbounded));
        let matching = following.take_while(|(text, _)| {
            if word.is_prefix {
                text.starts_with(&word.text)
            } else {
                ***text == word.text
            }
        });
        let mut letters: Vec<char> = matching.map(|(_, letter)| *letter).collect();
        letters.sort_unstable();

        (0..)
            .zip(self.text.chars())
            .filter_map(|(position, letter)| letters.binary_search(&letter).is_ok().then_some(position))
            .collect()
    }
}

/// The letter for the `n`th distinct word. Unicode has about a million characters, and further words share the last.
fn nth_letter(n: usize) -> char {
    const SURROGATES: std::ops::Range<u32> = 0xd800..0xe000;
    let n = u32::try_from(n).unwrap_or(u32::MAX);
    let code = if n < SURROGATES.start {
        n
    } else {
        n.saturating_add(SURROGATES.end - SURROGATES.start)
    };
    char::from_u32(code).unwrap_or(char::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn store_s04_case_and_accents_do_not_matter() {
        for (text, words) in [
            ("Hello, WORLD!", &["hello", "world"][..]),
            ("Crème Brûlée", &["creme", "brulee"]),
            ("Cre\u{300}me", &["creme"]),
            ("STRASSE Straße", &["strasse", "strasse"]),
            ("Ὀδυσσεύς ΟΔΥΣΣΕΥΣ", &["οδυσσευσ", "οδυσσευσ"]),
            ("ＦＵＬＬ ﬁne", &["full", "fine"]),
            ("שָׁלוֹם", &["שלום"]),
            ("مُحَمَّد محـــمد", &["محمد", "محمد"]),
            ("Ёлка елка", &["елка", "елка"]),
            ("don't C++ a_b", &["don", "t", "c", "a", "b"]),
            ("soft\u{ad}hyphen", &["softhyphen"]),
            (
                "Bjørn Łódź Đặng Þór ÆØ Işık GROẞ",
                &["bjorn", "lodz", "dang", "thor", "aeo", "isik", "gross"],
            ),
            ("Hawaiʻi Hawai'i", &["hawai", "i", "hawai", "i"]),
            ("⭐️5€ ₿⌚∞ $+", &["⭐", "5", "€", "₿", "⌚", "∞"]),
            ("", &[]),
            ("…!?", &[]),
        ] {
            assert_eq!(list(text), words, "{text}");
        }
    }

    #[test]
    fn store_s04_characters_stand_alone_where_words_are_not_separated() {
        for (text, words) in [
            ("東京都に行く", &["東", "京", "都", "に", "行", "く"][..]),
            ("ガギ ｶﾞ", &["ガ", "ギ", "ガ"]),
            ("학교에서", &["학", "교", "에", "서"]),
            ("ที่", &["ท", "ี", "่"]),
            ("bitcoinを買う", &["bitcoin", "を", "買", "う"]),
            ("gm☕👍🏽🤙", &["gm", "☕", "👍", "🤙"]),
        ] {
            assert_eq!(list(text), words, "{text}");
        }
    }

    #[test]
    fn store_s04_a_long_word_is_found_by_its_beginning() {
        let words = list(&"x".repeat(1_000));
        assert_eq!(words, ["x".repeat(WORD_MAX)]);
    }

    #[test]
    fn store_s04_phrases_are_found_among_any_number_of_words() {
        let text: Vec<String> = (0..70_000).map(|n| n.to_string()).collect();
        let words = Words::of(&text.join(" "));
        let phrase = |words: &[&str]| -> Vec<String> { words.iter().map(|&word| word.to_owned()).collect() };
        assert!(words.has_phrase(&phrase(&["55295", "55296", "55297"])));
        assert!(words.has_phrase(&phrase(&["69999"])));
        assert!(!words.has_phrase(&phrase(&["1", "3"])));
        assert!(!words.has_phrase(&phrase(&["3", "none"])));
        assert!(words.has_prefix("6999") && !words.has_prefix("x"));
    }
}
