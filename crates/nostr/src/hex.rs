//! Strict lowercase hexadecimal: no upper case, no odd length, no prefix.

/// Decodes exactly `2 * N` lowercase digits into `N` bytes. Returns `None` for any other input.
pub fn decode<const N: usize>(text: &[u8]) -> Option<[u8; N]> {
    if text.len() != 2 * N || !is_lowercase(text) {
        return None;
    }
    const_hex::decode_to_array(text).ok()
}

/// Decodes lowercase digits into bytes, with no fixed length. Returns `None` for any other input.
pub fn decode_all(text: &str) -> Option<Vec<u8>> {
    let is_hex = is_lowercase(text.as_bytes());
    is_hex.then(|| const_hex::decode(text).ok()).flatten()
}

/// Encodes each byte as two lowercase digits.
pub fn encode(bytes: &[u8]) -> String {
    const_hex::encode(bytes)
}

/// True if all bytes are lowercase hexadecimal digits.
pub fn is_lowercase(text: &[u8]) -> bool {
    // Without an early exit, the loop becomes vector instructions.
    text.iter().fold(true, |all, byte| {
        all & (byte.is_ascii_digit() | matches!(byte, b'a'..=b'f'))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lowercase_digits_of_the_exact_length_are_hex() {
        assert_eq!(decode::<2>(b"00ff"), Some([0, 255]));
        for bad in ["", "00f", "00fff", "00FF", "0x00", "00fg", "00f ", "00\u{e9}"] {
            assert_eq!(decode::<2>(bad.as_bytes()), None, "{bad:?}");
        }
        assert_eq!(decode::<1>(b"0x"), None);
    }

    #[test]
    fn any_number_of_digits_is_read() {
        assert_eq!(decode_all("6100ff"), Some(vec![0x61, 0, 255]));
        assert_eq!(decode_all(""), Some(Vec::new()));
        for bad in ["0", "0x00", "FF", " 00"] {
            assert_eq!(decode_all(bad), None, "{bad:?}");
        }
    }

    #[test]
    fn each_byte_is_written_as_two_digits() {
        assert_eq!(encode(&[0x61, 0xff]), "61ff");
    }
}
