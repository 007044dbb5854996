//! The type of an uploaded file (RELAY-185), whether it is encrypted (RELAY-184), and whether a browser may show it on
//! the console's origin (RELAY-145).
//!
//! The type that a client declares is not trusted. It is compared with the file's *signature*, the magic bytes at its
//! start, which the `infer` crate recognises. A browser may show only raster pictures and recordings, which cannot run
//! scripts.

/// The type of a file about which nothing is known, such as an encrypted one.
pub(super) const UNKNOWN: &str = "application/octet-stream";

/// The number of bytes at the start of a file (its `head`) from which its type is determined.
pub(super) const HEAD: usize = 8 << 10;

/// The types of pictures that a browser may show. SVG is not among them, because it can contain scripts.
const RASTER: [&str; 9] = [
    "image/avif",
    "image/bmp",
    "image/gif",
    "image/heic",
    "image/heif",
    "image/jpeg",
    "image/jxl",
    "image/png",
    "image/webp",
];

/// The signatures of pictures and recordings that `infer` misses, or that are too short for [`has_signature`] to trust it.
const OTHER_SIGNATURES: [&[u8]; 13] = [
    // JPEG XL and JPEG 2000 without a container. The rest of a JPEG XL file can look random.
    b"\xff\x0a",
    b"\xff\x4f\xff\x51",
    // Matroska and WebM, which `infer` misses in short files.
    b"\x1a\x45\xdf\xa3",
    b"#!AMR",
    b"#!SILK",
    b"\x02#!SILK",
    b"ADIF",
    b"BPG\xfb",
    b"FLIF",
    b"MPCK",
    b"RIFF",
    b"TTA1",
    b"wvpk",
];

/// The size of the largest frame of AC-3. Those of MP3 and stereo AAC are smaller.
const MAX_AUDIO_FRAME_BYTES: usize = 3840;

/// How a file is stored and served.
pub(super) struct FileType {
    pub(super) media_type: String,
    /// A browser may show the file.
    pub(super) is_inline: bool,
    /// The file is ciphertext. The setting `media.by_link` may let anybody who has its link read such a file.
    pub(super) is_encrypted: bool,
}

/// Determines a file's type from the client's `Content-Type` and from its first [`HEAD`] bytes.
pub(super) fn judge(declared: &str, head: &[u8]) -> FileType {
    // curl sends this type for any file by default, so it counts as no declared type.
    let declared = essence(declared).filter(|declared| declared != "application/x-www-form-urlencoded");
    let declared = declared.as_deref().map(usual_name);
    let found = detect(head);

    // Ciphertext has no declared type, or `UNKNOWN`. Some clients instead declare the type that the file had before
    // they encrypted it, and the signature of that type is then missing.
    let may_be_encrypted = declared
        .is_none_or(|declared| declared == UNKNOWN || (is_recognisable(declared) && found != Some(declared)));
    let is_encrypted = may_be_encrypted && looks_encrypted(head);
    let found = found.filter(|_| !is_encrypted);

    let media_type = match declared {
        None => found.unwrap_or(UNKNOWN),
        // The console's pages may run any script of their origin, so no file is served as one.
        Some(script)
            if ["javascript", "ecmascript", "jscript", "livescript"]
                .iter()
                .any(|word| script.contains(word)) =>
        {
            "text/plain"
        }
        Some(declared) => declared,
    };

    // The declared type and the signature must agree that the file is a picture, or that it is a recording.
    let is_inline = found.is_some_and(|found| {
        (RASTER.contains(&media_type) && RASTER.contains(&found))
            || (is_recording(media_type) && is_recording(found))
    });
    FileType {
        media_type: media_type.to_owned(),
        is_inline,
        is_encrypted,
    }
}

/// True for sound and video, which use the same containers.
fn is_recording(media_type: &str) -> bool {
    (media_type.starts_with("audio/") || media_type.starts_with("video/")) && !media_type.contains("xml")
}

/// Replaces an alias with the usual name of its type.
fn usual_name(media_type: &str) -> &str {
    match media_type {
        "image/jpg" => "image/jpeg",
        "audio/m4a" | "audio/x-m4a" => "audio/mp4",
        "audio/aac-adts" | "audio/x-aac" => "audio/aac",
        other => other,
    }
}

/// Returns the type that a file's signature indicates.
fn detect(head: &[u8]) -> Option<&'static str> {
    match infer::get(head).map(|found| found.mime_type()) {
        // `infer` gives these names only to HEIC, and to Opus in an Ogg container.
        Some("image/heif") => Some("image/heic"),
        Some("audio/opus") => Some("audio/ogg"),
        Some(found) => Some(usual_name(found)),
        // A recording that is named `.m4a` can have this container.
        None => (head.get(4..11) == Some(b"ftyp3gp")).then_some("video/3gpp"),
    }
}

/// True if real files of this type have a signature that the relay knows. Text has none.
fn is_recognisable(media_type: &str) -> bool {
    (infer::is_mime_supported(media_type) && !media_type.starts_with("text/"))
        || matches!(
            media_type,
            "audio/3gpp"
                | "audio/flac"
                | "audio/mp3"
                | "audio/mp4"
                | "audio/wav"
                | "audio/webm"
                | "image/heic"
                | "video/3gpp"
        )
}

/// True if the first bytes of a file could be random ones. Compressed pictures and sound come close, so any sign of a format counts.
fn looks_encrypted(head: &[u8]) -> bool {
    // No cipher in use adds less than 16 bytes.
    head.len() >= 16
        && str::from_utf8(head).is_err()
        && !has_signature(head)
        && !has_binary_header(head)
        && !has_audio_frames(head)
        && is_evenly_distributed(head)
        && !has_repeated_sequence(head)
}

/// True if the file begins with a known signature that is unlikely to occur by chance.
fn has_signature(head: &[u8]) -> bool {
    // Random bytes often have a signature of two bytes. BMP, MP3 and AAC are recognised by their headers and frames instead.
    // If `infer` finds the same type in the first two bytes, the signature is that short.
    let mut first_two_bytes = [0; 64];
    first_two_bytes[..2].copy_from_slice(&head[..2]);
    infer::get(head).is_some_and(|found| infer::get(&first_two_bytes) != Some(found))
        || OTHER_SIGNATURES
            .iter()
            .any(|signature| head.starts_with(signature))
}

/// True if a small 32-bit number is near the start, as in BMP, CAF, and every variant of MP4 and HEIF.
fn has_binary_header(head: &[u8]) -> bool {
    head.windows(3).take(32).any(|bytes| bytes == [0; 3])
}

/// True if the file begins with the sync word of MP3, AAC or AC-3, and repeats it as their frames do.
fn has_audio_frames(head: &[u8]) -> bool {
    let min_frames = head.len().div_ceil(MAX_AUDIO_FRAME_BYTES).max(2);
    matches!(head, [0xff, 0xe0..=0xff, ..] | [0x0b, 0x77, ..])
        && head.windows(2).filter(|bytes| head.starts_with(bytes)).count() >= min_frames
}

/// True if all byte values are about equally frequent.
fn is_evenly_distributed(head: &[u8]) -> bool {
    let mut counts = [0_usize; 256];
    for &byte in head {
        counts[usize::from(byte)] += 1;
    }
    let squares: usize = counts.iter().map(|count| count * count).sum();
    // This is Pearson's chi-squared statistic, which is about 255 for random bytes, give or take 23. The limit is 15
    // such deviations higher, so that ciphertext practically always passes.
    256 * squares / head.len() - head.len() < 600
}

/// True if a sequence of three bytes occurs four times, as the packet headers of a stream do, even in an unknown format.
/// For [`HEAD`] random bytes, the chance is less than one in ten million.
fn has_repeated_sequence(head: &[u8]) -> bool {
    let mut sequences: Vec<_> = head
        .windows(3)
        .map(|bytes| u32::from_be_bytes([0, bytes[0], bytes[1], bytes[2]]))
        .collect();
    sequences.sort_unstable();
    sequences.windows(4).any(|same| same[0] == same[3])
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

/// Returns the file name extension for a type, or `bin` if it has none.
pub(super) fn extension(media_type: &str) -> &'static str {
    match usual_name(media_type) {
        "image/jpeg" => "jpg",
        "audio/aac" => "aac",
        "audio/mp4" => "m4a",
        "audio/ogg" => "ogg",
        "audio/opus" => "opus",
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

    fn noise_after(start: &[u8]) -> Vec<u8> {
        let mut bytes = vec![0; HEAD];
        fastrand::Rng::with_seed(1).fill(&mut bytes);
        bytes[..start.len()].copy_from_slice(start);
        bytes
    }

    #[test]
    fn relay_184_ciphertext_may_have_the_type_of_its_plaintext() {
        for start in [&b""[..], b"BM", b"MZ", b"\xff\xfb", b"\xff\xf1"] {
            for declared in [
                "",
                UNKNOWN,
                "image/jpeg",
                "image/heic",
                "audio/mp4",
                "video/mp4",
                "application/pdf",
            ] {
                let file = judge(declared, &noise_after(start));
                assert!(file.is_encrypted && !file.is_inline, "{declared} {start:?}");
                assert_eq!(
                    file.media_type,
                    if declared.is_empty() { UNKNOWN } else { declared }
                );
            }
        }
        for declared in ["image/x-new", "video/mp2t", "text/html", "application/x-brotli"] {
            assert!(!judge(declared, &noise_after(b"")).is_encrypted, "{declared}");
        }
        assert!(judge("audio/aac", &noise_after(b"")).is_encrypted);
        assert!(!judge("audio/aac", &noise_after(b"\xff\xf1")).is_encrypted);
    }

    #[test]
    fn relay_184_a_picture_or_recording_with_random_contents_is_not_ciphertext() {
        let stream = |header: &[u8], offset: usize, frame_bytes: usize| {
            let mut bytes = noise_after(b"");
            for frame in bytes[offset..].chunks_mut(frame_bytes) {
                frame[..header.len()].copy_from_slice(header);
            }
            bytes
        };
        for (format, head) in [
            ("JPEG", noise_after(b"\xff\xd8\xff")),
            ("JPEG XL", noise_after(b"\xff\x0a")),
            ("BMP", noise_after(b"BM12345678\x36\0\0\0")),
            ("AMR-WB", noise_after(b"#!AMR-WB\n")),
            ("CAF", noise_after(b"caff\0\x01\0\0desc\0\0\0\0")),
            ("an unknown brand of MP4", noise_after(b"\0\0\0\x18ftypnew1")),
            ("AAC", stream(b"\xff\xf1", 0, 1536)),
            ("two frames of AAC", stream(b"\xff\xf8", 0, 300)[..600].to_vec()),
            ("MP3", stream(b"\xff\xfa", 0, 1441)),
            (
                "MP3 that begins inside a frame",
                stream(b"\xff\xfb\x90", 100, 417),
            ),
            ("AC-3", stream(b"\x0b\x77", 0, 3840)),
            ("MPEG-TS", stream(b"\x47\x01\0", 0, 188)),
        ] {
            for declared in ["", UNKNOWN, "image/jpeg", "audio/mpeg", "video/mp4"] {
                assert!(!judge(declared, &head).is_encrypted, "{format} as {declared}");
            }
        }
    }

    #[test]
    fn relay_185_files_from_phones_get_the_usual_type_and_extension() {
        let heic = &b"\0\0\0\x18ftypheic\0\0\0\0mif1heic"[..];
        let m4a = b"\0\0\0\x18ftypM4A \0\0\0\0M4A isom";
        let aac = b"\xff\xf1\x50\x80\x01\x7f\xfc";
        let opus = [&b"OggS"[..], &[0; 24], b"OpusHead"].concat();
        for (declared, head, stored, end) in [
            ("", heic, "image/heic", "heic"),
            ("image/heic", heic, "image/heic", "heic"),
            ("image/heif", heic, "image/heif", "heif"),
            ("", m4a, "audio/mp4", "m4a"),
            ("audio/x-m4a", m4a, "audio/mp4", "m4a"),
            ("audio/m4a", b"\0\0\0\x18ftypmp42", "audio/mp4", "m4a"),
            ("audio/mp4", b"\0\0\0\x18ftyp3gp4", "audio/mp4", "m4a"),
            ("", aac, "audio/aac", "aac"),
            ("audio/x-aac", aac, "audio/aac", "aac"),
            ("", &opus, "audio/ogg", "ogg"),
            ("audio/ogg; codecs=opus", &opus, "audio/ogg", "ogg"),
            ("audio/opus", &opus, "audio/opus", "opus"),
        ] {
            let file = judge(declared, head);
            assert_eq!(
                (&*file.media_type, extension(stored), file.is_inline),
                (stored, end, true),
                "{declared}"
            );
            assert!(!judge(stored, b"<html><script>1</script>").is_inline);
        }
    }

    #[test]
    fn relay_145_only_pictures_sound_and_video_that_are_what_they_claim_are_shown() {
        let png = &b"\x89PNG\r\n\x1a\n...."[..];
        let zip = &b"PK\x03\x04...."[..];
        let html = &b"<html><script>1</script>"[..];
        let webm = &[&b"\x1a\x45\xdf\xa3\x42\x82\x84webm"[..], &[0; 256]].concat()[..];
        let apk = "application/vnd.android.package-archive";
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
            let file = judge(declared, head);
            assert_eq!(
                (&*file.media_type, file.is_inline),
                (stored, is_inline),
                "{declared}"
            );
            assert_eq!(extension(stored), end);
        }
    }
}
