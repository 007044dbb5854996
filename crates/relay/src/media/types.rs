//! The type of a file, and whether a browser may show it on the console's origin (RELAY-145).

use infer::MatcherType;

/// The type of a file about which nothing is known, such as an encrypted one.
pub(super) const UNKNOWN: &str = "application/octet-stream";

/// The first bytes of a file that tell its type.
pub(super) const HEAD: usize = 8 << 10;

const RASTER: [&str; 8] = [
    "image/avif",
    "image/bmp",
    "image/gif",
    "image/heif",
    "image/jpeg",
    "image/jxl",
    "image/png",
    "image/webp",
];

/// The type to store, and whether the file is shown. `declared` is the client's `Content-Type`.
pub(super) fn judge(declared: &str, head: &[u8]) -> (String, bool) {
    let (declared, found) = (essence(declared), infer::get(head));
    let media_type = match declared.as_deref() {
        // It is what curl sends for any file.
        None | Some("application/x-www-form-urlencoded") => found.map_or(UNKNOWN, |found| found.mime_type()),
        // The console's pages may run any script of their origin.
        Some(script)
            if ["javascript", "ecmascript", "jscript", "livescript"]
                .iter()
                .any(|word| script.contains(word)) =>
        {
            "text/plain"
        }
        Some("image/jpg") => "image/jpeg",
        Some(declared) => declared,
    };
    let is_inline = found.is_some_and(|found| match found.matcher_type() {
        MatcherType::Image => RASTER.contains(&media_type) && RASTER.contains(&found.mime_type()),
        // The same containers hold both.
        MatcherType::Audio | MatcherType::Video => {
            (media_type.starts_with("audio/") || media_type.starts_with("video/"))
                && !media_type.contains("xml")
        }
        _ => false,
    });
    (media_type.to_owned(), is_inline)
}

/// True if the first bytes of a file could be random ones. A client's word is not enough: some declare no type for any file.
pub(super) fn looks_encrypted(head: &[u8]) -> bool {
    // No cipher in use adds less.
    if head.len() < 16 || str::from_utf8(head).is_ok() {
        return false;
    }
    // Random bytes often have a signature of two bytes.
    let mut start = [0; 64];
    start[..2].copy_from_slice(&head[..2]);
    let is_known = infer::get(head).is_some_and(|found| infer::get(&start) != Some(found));
    let mut counts = [0_usize; 256];
    for &byte in head {
        counts[usize::from(byte)] += 1;
    }
    let squares: usize = counts.iter().map(|count| count * count).sum();
    // Pearson's chi-squared is about 255 for random bytes, give or take 23.
    !is_known && 256 * squares / head.len() - head.len() < 600
}

/// A type without its parameters, if it is well formed.
fn essence(declared: &str) -> Option<String> {
    let essence = declared.split(';').next()?.trim().to_ascii_lowercase();
    let is_name = |name: &str| {
        (1..=100).contains(&name.len())
            && name
                .chars()
                .all(|letter| letter.is_ascii_alphanumeric() || ".+-_".contains(letter))
    };
    let (family, name) = essence.split_once('/')?;
    (is_name(family) && is_name(name)).then_some(essence)
}

pub(super) fn extension(media_type: &str) -> &'static str {
    match media_type {
        "image/jpeg" => "jpg",
        "audio/mpeg" => "mp3",
        "video/quicktime" => "mov",
        other => mime2ext::mime2ext(other).unwrap_or("bin"),
    }
}

#[cfg(test)]
mod tests {
    use super::{HEAD, UNKNOWN, extension, judge, looks_encrypted};

    #[test]
    fn relay_144_random_bytes_look_encrypted_and_other_files_do_not() {
        let mut random = fastrand::Rng::with_seed(1);
        let mut after = |start: &[u8], length: usize| {
            let mut bytes = vec![0; length];
            random.fill(&mut bytes);
            bytes[..start.len()].copy_from_slice(start);
            looks_encrypted(&bytes)
        };
        for length in [16, 40, 300, HEAD] {
            assert!((0..100).all(|_| after(b"", length)), "{length}");
        }
        assert!(after(b"BM", HEAD) && after(b"MZ", HEAD) && !after(b"", 15));
        for start in [
            &b"\x89PNG\r\n\x1a\n"[..],
            b"\xff\xd8\xff",
            b"PK\x03\x04",
            b"%PDF",
            b"\0\0\0\x18ftypisom",
            &[b'.'; 200],
        ] {
            assert!(!after(start, HEAD), "{start:?}");
        }
        assert!(!looks_encrypted("Grüße, 0123456789".as_bytes()));
        assert!(!looks_encrypted(&b"Gr\xfc\xdfe in Latin-1. ".repeat(5)));
    }

    #[test]
    fn relay_145_only_pictures_sound_and_video_that_are_what_they_claim_are_shown() {
        let (png, zip, html) = (
            &b"\x89PNG\r\n\x1a\n...."[..],
            &b"PK\x03\x04...."[..],
            &b"<html><script>1</script>"[..],
        );
        let (webm, apk) = (
            &[&b"\x1a\x45\xdf\xa3\x42\x82\x84webm"[..], &[0; 256]].concat()[..],
            "application/vnd.android.package-archive",
        );
        for (declared, head, stored, is_inline, end) in [
            ("Image/PNG; x=y", png, "image/png", true, "png"),
            ("", png, "image/png", true, "png"),
            ("application/x-www-form-urlencoded", png, "image/png", true, "png"),
            ("audio/webm;codecs=opus", webm, "audio/webm", true, "weba"),
            ("image/png", html, "image/png", false, "png"),
            ("video/mp4", html, "video/mp4", false, "mp4"),
            ("text/html", png, "text/html", false, "html"),
            ("image/svg+xml", png, "image/svg+xml", false, "svg"),
            ("video/x+xml", webm, "video/x+xml", false, "bin"),
            ("image/png,text/html", b"", UNKNOWN, false, "bin"),
            ("../../x/y", b"", UNKNOWN, false, "bin"),
            ("application/x-javascript", b"1", "text/plain", false, "txt"),
            (UNKNOWN, png, UNKNOWN, false, "bin"),
            (apk, zip, apk, false, "apk"),
        ] {
            assert_eq!(
                judge(declared, head),
                (stored.to_owned(), is_inline),
                "{declared}"
            );
            assert_eq!(extension(stored), end);
        }
    }
}
