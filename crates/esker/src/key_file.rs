//! A secret key in a file, with which `sync` and mirrors authenticate.

use std::path::Path;

use esker_nostr::{Keys, nip19};
use esker_support::encoding;

/// Reads a file with one key: `nsec1…`, or 64 hexadecimal digits. The error never quotes the file's content.
pub(crate) fn read(path: &str) -> Result<Keys, String> {
    if nip19::secret_key(path).is_some() {
        return Err(
            "expected the path of a file, not the key itself; put the key into a file that only you can read"
                .into(),
        );
    }

    let text = encoding::read_file(Path::new(path))
        .map_err(|error| format!("cannot read the key file {path}: {error}"))?;
    let text = text.trim().trim_matches('"');
    let text = text.strip_prefix("nostr:").unwrap_or(text);
    nip19::secret_key(text).ok_or_else(|| {
        // The first five characters tell the usual mistakes apart: `npub1…` and `ncryptsec1…`.
        let hint = match text.get(..5).unwrap_or_default() {
            "npub1" => "; it has a public key",
            "ncryp" => "; it has an encrypted key, which must be decrypted first",
            _ => "",
        };
        format!("the key file {path} must contain one secret key, as nsec1… or 64 hexadecimal digits{hint}")
    })
}

/// Reads the file, if one is named.
pub(crate) fn read_optional(path: Option<&str>) -> Result<Option<Keys>, String> {
    path.map(read).transpose()
}

#[cfg(test)]
mod tests {
    use super::read;

    /// The example of NIP-19.
    const NSEC: &str = "nsec1vl029mgpspedva04g90vltkh6fvh240zqtv9k0t9af8935ke9laqsnlfe5";
    const HEX: &str = "67dea2ed018072d675f5415ecfaed7d2597555e202d85b3d65ea4e58d2d92ffa";

    fn read_bytes(bytes: &[u8]) -> Result<String, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, bytes).unwrap();
        read(file.path().to_str().unwrap()).map(|keys| keys.public().to_string())
    }

    #[test]
    fn relay_46_a_key_file_is_read_as_people_save_it() {
        let public = "7e7e9c42a91bfef19fa929e5fda1b72e0ebc1a4c1141673e2794234d86addf4e";
        let utf_16: Vec<u8> = format!("\u{feff}{NSEC}\r\n")
            .encode_utf16()
            .flat_map(u16::to_le_bytes)
            .collect();
        let texts = [
            NSEC.to_owned(),
            format!("\u{feff}{HEX}\r\n"),
            HEX.to_uppercase(),
            format!("nostr:{NSEC}\n"),
        ];
        for bytes in texts.map(String::into_bytes).into_iter().chain([utf_16]) {
            assert_eq!(read_bytes(&bytes).as_deref(), Ok(public));
        }
    }

    #[test]
    fn relay_46_a_key_file_in_another_encoding_is_refused_with_the_cause() {
        let unmarked: Vec<u8> = NSEC.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let error = read_bytes(&unmarked).unwrap_err();
        assert!(
            error.contains("byte order mark; save the file as UTF-8"),
            "{error}"
        );
    }

    #[test]
    fn relay_41_no_error_about_a_key_file_shows_a_key() {
        for error in [
            read_bytes(format!("{HEX} {HEX}").as_bytes()),
            read_bytes(&NSEC.as_bytes()[..60]),
            read(HEX).map(|_| String::new()),
        ] {
            let error = error.unwrap_err();
            assert!(!error.contains("67dea") && !error.contains("vl029"), "{error}");
        }
        assert!(read_bytes(b"npub1abc").unwrap_err().contains("public key"));
    }
}
