//! Removing metadata from pictures. Pillow wrote the samples, which have the word `SECRET` in each kind of metadata.

use bytes::Bytes;
use esker_pictures::{Error, MAX_BYTES, is_supported, strip_metadata};

/// Progressive, with restart markers.
const JPEG: &[u8] = include_bytes!("../../../../fuzz/seeds/pictures/photo.jpg");
const PNG: &[u8] = include_bytes!("../../../../fuzz/seeds/pictures/photo.png");
const WEBP: &[u8] = include_bytes!("../../../../fuzz/seeds/pictures/photo.webp");
const ANIMATED_PNG: &[u8] = include_bytes!("../../../../fuzz/seeds/pictures/animation.png");
const ANIMATED_WEBP: &[u8] = include_bytes!("../../../../fuzz/seeds/pictures/animation.webp");

/// The end of the chunk `IHDR`.
const PNG_HEADER_BYTES: usize = 33;

fn strip(picture: &[u8]) -> Result<Vec<u8>, Error> {
    strip_metadata(&Bytes::copy_from_slice(picture)).map(|cleaned| cleaned.bytes)
}

fn find_last(bytes: &[u8], part: &[u8]) -> Option<usize> {
    bytes.windows(part.len()).rposition(|window| window == part)
}

fn insert(picture: &[u8], position: usize, part: &[u8]) -> Vec<u8> {
    [&picture[..position], part, &picture[position..]].concat()
}

fn checksum(bytes: &[u8]) -> u32 {
    let mut crc = flate2::Crc::new();
    crc.update(bytes);
    crc.sum()
}

fn segment(marker: u8, contents: &[u8]) -> Vec<u8> {
    let length = u16::try_from(contents.len() + 2).unwrap();
    [&[0xff, marker], &length.to_be_bytes(), contents].concat()
}

fn png_chunk(kind: &str, contents: &[u8]) -> Vec<u8> {
    let length = u32::try_from(contents.len()).unwrap();
    let body = [kind.as_bytes(), contents].concat();
    [&length.to_be_bytes(), &*body, &checksum(&body).to_be_bytes()].concat()
}

fn riff_chunk(kind: &str, parts: &[&[u8]]) -> Vec<u8> {
    let contents = parts.concat();
    let length = u32::try_from(contents.len()).unwrap();
    [
        kind.as_bytes(),
        &length.to_le_bytes(),
        &contents,
        &[0][..contents.len() % 2],
    ]
    .concat()
}

/// Builds a WebP file in the extended format, with these flags and chunks.
fn extended_webp(flags: u8, chunks: &[&[u8]]) -> Vec<u8> {
    let header = riff_chunk("VP8X", &[&[flags], &[0; 9]]);
    riff_chunk("RIFF", &[b"WEBP", &header, &chunks.concat()])
}

fn exif(orientation: u8) -> Vec<u8> {
    [
        &b"MM\0*\0\0\0\x08\0\x01\x01\x12\0\x03\0\0\0\x01\0"[..],
        &[orientation],
        &[0; 6],
    ]
    .concat()
}

#[test]
fn relay_183_a_picture_loses_its_metadata_and_keeps_its_appearance() {
    // The checksums are of results in which Pillow finds the original frames and colour profile, and exiftool no other metadata.
    for (picture, media_type, expected) in [
        (JPEG, "image/jpeg", 0x4b97_4d3e),
        (PNG, "image/png", 0xf1c0_f29e),
        (WEBP, "image/webp", 0x177a_097a),
        (ANIMATED_PNG, "image/png", 0xf30a_295b),
        (ANIMATED_WEBP, "image/webp", 0x4638_b1e5),
    ] {
        assert!(is_supported(&picture[..12]) && find_last(picture, b"SECRET").is_some());
        let cleaned = strip_metadata(&Bytes::from_static(picture)).unwrap();
        assert_eq!(cleaned.media_type, media_type);
        assert_eq!(find_last(&cleaned.bytes, b"SECRET"), None, "{media_type}");
        assert!(find_last(&cleaned.bytes, &exif(6)).is_some(), "{media_type}");
        assert_eq!(checksum(&cleaned.bytes), expected, "{media_type}");
        assert_eq!(strip(&cleaned.bytes).unwrap(), cleaned.bytes);
        let motion_photo = [picture, JPEG, b"\0\0\0\x18ftypmp42"].concat();
        assert_eq!(strip(&motion_photo).unwrap(), cleaned.bytes);
    }
}

#[test]
fn relay_183_only_a_valid_orientation_of_the_first_exif_block_is_kept() {
    let with_exif =
        |block: &[u8]| strip(&insert(JPEG, 2, &segment(0xe1, &[b"Exif\0\0", block].concat()))).unwrap();
    let upright = with_exif(b"unreadable");
    assert_eq!(find_last(&upright, b"Exif"), None);
    for orientation in [0, 1, 9] {
        assert_eq!(with_exif(&exif(orientation)), upright);
    }
    for orientation in 2..=8 {
        let short = exif(orientation);
        let long = [
            &b"II*\0\x08\0\0\0\x01\0\x12\x01\x04\0\x01\0\0\0"[..],
            &[orientation],
            &[0; 7],
        ]
        .concat();
        assert!(find_last(&with_exif(&short), &short).is_some());
        assert_eq!(with_exif(&long), with_exif(&short));
    }
    for length in 0..exif(6).len() {
        assert_eq!(with_exif(&exif(6)[..length]), upright);
    }
}

#[test]
fn relay_183_jpeg_metadata_is_removed_before_between_and_after_scans() {
    let cleaned = strip(JPEG).unwrap();
    let last_scan = find_last(JPEG, b"\xff\xda").unwrap();
    for marker in (0xe0..=0xef).chain([0xfe]) {
        for name in ["JFXX\0", "MPF\0", "JP", "Photoshop 3.0\0"] {
            // The segment contains a thumbnail, and stray bytes follow it.
            let mut part = segment(marker, &[name.as_bytes(), JPEG].concat());
            part.extend(b"SECRET\xff");
            for position in [2, last_scan, JPEG.len() - 2] {
                assert_eq!(strip(&insert(JPEG, position, &part)).unwrap(), cleaned);
            }
        }
    }
    for (marker, original, kept) in [
        (
            0xe0,
            &b"JFIF\0\x01\x01\0\0\x01\0\x01\x02\x01SECRET"[..],
            &b"JFIF\0\x01\x01\0\0\x01\0\x01\0\0"[..],
        ),
        (0xee, b"Adobe\0d\0\0\0\0\x01SECRET", b"Adobe\0d\0\0\0\0\x01"),
    ] {
        let part = segment(marker, original);
        assert_eq!(
            strip(&insert(JPEG, 2, &part)).unwrap(),
            insert(&cleaned, 2, &segment(marker, kept))
        );
        assert_eq!(strip(&insert(JPEG, last_scan, &part)).unwrap(), cleaned);
    }
}

#[test]
fn relay_183_png_keeps_only_allowed_chunks() {
    let cleaned = strip(PNG).unwrap();
    for kind in ["tEXt", "zTXt", "iTXt", "tIME", "caBX", "iDOT", "neWs"] {
        for position in [PNG_HEADER_BYTES, PNG.len() - 12] {
            assert_eq!(
                strip(&insert(PNG, position, &png_chunk(kind, b"SECRET"))).unwrap(),
                cleaned
            );
        }
    }
    for (kind, size) in [
        ("sRGB", 1),
        ("gAMA", 4),
        ("cICP", 4),
        ("cHRM", 32),
        ("tRNS", 256),
        ("PLTE", 768),
        ("sBIT", 4),
        ("bKGD", 6),
        ("acTL", 8),
        ("cLLI", 8),
        ("pHYs", 9),
        ("IHDR", 13),
        ("mDCV", 24),
        ("fcTL", 26),
    ] {
        let with_chunk = |picture, size| insert(picture, PNG_HEADER_BYTES, &png_chunk(kind, &vec![1; size]));
        assert_eq!(strip(&with_chunk(PNG, size)), Ok(with_chunk(&cleaned, size)));
        assert_eq!(strip(&with_chunk(PNG, size + 1)), Err(Error::Malformed));
    }
}

#[test]
fn relay_183_webp_keeps_only_allowed_chunks_and_their_flags() {
    let pixels = riff_chunk("VP8L", &[b"odd"]);
    let simple = |extra: &[u8]| riff_chunk("RIFF", &[b"WEBP", &pixels, extra]);
    let animated = |flags: u8, extra: &[u8]| {
        let header = riff_chunk("VP8X", &[&[flags], &[0; 9]]);
        let frame = riff_chunk("ANMF", &[&[0; 16], &pixels, extra]);
        riff_chunk("RIFF", &[b"WEBP", &header, &frame, extra])
    };
    for kind in ["EXIF", "XMP ", "C2PA", "LIST"] {
        let extra = riff_chunk(kind, &[b"SECRET!"]);
        assert_eq!(strip(&simple(&extra)), Ok(simple(b"")));
        assert_eq!(strip(&animated(0x1e, &extra)), Ok(animated(0x12, b"")));
    }
}

#[test]
fn relay_183_a_file_that_cannot_be_cleaned_is_refused() {
    for file in [
        &b""[..],
        b"GIF89a",
        b"\0\0\0\x18ftypheic",
        b"RIFF\x04\0\0\0WAVE",
        &insert(JPEG, 2, &segment(0xf7, b"JPEG-LS")),
        &insert(PNG, 8, &png_chunk("CgBI", &[0; 4])),
    ] {
        assert_eq!(strip(file), Err(Error::Unsupported));
    }
    for file in [
        &b"\xff\xd8\xff\xd9"[..],
        b"\xff\xd8\xff\xda\0\x02\xff\xd9",
        &insert(JPEG, 2, b"\xff\xfe\0\x01"),
        &insert(JPEG, JPEG.len() - 2, JPEG),
        &insert(PNG, PNG_HEADER_BYTES, b"\0\0\0\0IDATcrc?"),
        &insert(PNG, PNG_HEADER_BYTES, &png_chunk("IEND", b"")),
        &insert(PNG, PNG.len() - 12, &png_chunk("IEND", b"SECRET")),
        &[&PNG[..8], &PNG[PNG_HEADER_BYTES..]].concat(),
        &riff_chunk("RIFF", &[b"WEBP", &riff_chunk("ALPH", &[b"alpha"])]),
        &extended_webp(0, &[&riff_chunk("ALPH", &[b"alpha"])]),
        &riff_chunk("RIFF", &[b"WEBP", &riff_chunk("VP8X", &[&[0; 10]])]),
    ] {
        assert_eq!(strip(file), Err(Error::Malformed));
    }
    for picture in [JPEG, PNG, WEBP] {
        for length in 12..picture.len() {
            assert_eq!(strip(&picture[..length]), Err(Error::Malformed), "{length}");
        }
    }
}

#[test]
fn relay_183_the_size_limit_is_exact() {
    assert_eq!(MAX_BYTES, 32 * 1024 * 1024);
    let mut padded = vec![0; MAX_BYTES + 1];
    padded[..JPEG.len()].copy_from_slice(JPEG);
    let padded = Bytes::from(padded);
    assert!(strip_metadata(&padded.slice(..MAX_BYTES)).is_ok());
    assert_eq!(strip_metadata(&padded), Err(Error::TooLarge));
}

#[test]
fn relay_183_memory_does_not_grow_with_the_number_of_parts() {
    let many = |kept: Vec<u8>, removed: Vec<u8>| [kept, removed].concat().repeat(20_000);
    for picture in [
        insert(JPEG, 2, &many(segment(0xc4, b""), segment(0xfe, b""))),
        insert(
            PNG,
            PNG.len() - 12,
            &many(png_chunk("IDAT", b""), png_chunk("tEXt", b"")),
        ),
        riff_chunk(
            "RIFF",
            &[
                &WEBP[8..],
                &many(riff_chunk("ANMF", &[&[0; 16]]), riff_chunk("XMP ", &[])),
            ],
        ),
    ] {
        let picture = Bytes::from(picture);
        let allocated = allocation_counter::measure(|| assert!(strip_metadata(&picture).is_ok()));
        assert!(
            allocated.bytes_total < picture.len() as u64 + 1024,
            "{allocated:?}"
        );
    }
}

#[test]
fn relay_183_jpeg_keeps_the_frames_and_tables_of_standard_codings() {
    let cleaned = strip(JPEG).unwrap();
    for marker in (0xc0..=0xcf).chain(0xdb..=0xdf) {
        let part = segment(marker, b"table");
        let expected = match marker {
            // Hierarchical frames and their segments, and a reserved marker.
            0xc5..=0xc8 | 0xcd..=0xcf | 0xde | 0xdf => Err(Error::Unsupported),
            _ => Ok(insert(&cleaned, 2, &part)),
        };
        assert_eq!(strip(&insert(JPEG, 2, &part)), expected, "{marker:x}");
    }
}

#[test]
fn relay_183_jpeg_keeps_colour_information_only_whole_and_in_its_own_segment() {
    let cleaned = strip(JPEG).unwrap();
    for (own_marker, contents) in [
        (0xe0, &b"JFIF\0\x01\x01\0\0\x01\0\x01\0\0"[..]),
        (0xe2, b"ICC_PROFILE\0"),
        (0xee, b"Adobe\0d\0\0\0\0\x01"),
    ] {
        for marker in 0xe0..=0xef {
            let part = segment(marker, contents);
            let kept = if marker == own_marker { &part[..] } else { &[] };
            assert_eq!(
                strip(&insert(JPEG, 2, &part)),
                Ok(insert(&cleaned, 2, kept)),
                "{marker:x}"
            );
        }

        let cut_short = segment(own_marker, &contents[..contents.len() - 1]);
        assert_eq!(strip(&insert(JPEG, 2, &cut_short)).unwrap(), cleaned);
    }
}

#[test]
fn relay_183_an_orientation_is_read_only_from_a_numeric_entry_of_the_directory() {
    let width = b"\x01\0\0\x03\0\0\0\x01\0\x03\0\0";
    for (entry_count, value_type, is_kept) in [(2, 3, true), (1, 3, false), (2, 2, false)] {
        let orientation = [1, 0x12, 0, value_type, 0, 0, 0, 1, 0, 5, 0, 0];
        let header = b"Exif\0\0MM\0*\0\0\0\x08\0";
        let block = [&header[..], &[entry_count], width, &orientation, &[0; 4]].concat();

        let cleaned = strip(&insert(JPEG, 2, &segment(0xe1, &block))).unwrap();
        assert_eq!(find_last(&cleaned, b"Exif").is_some(), is_kept);
        assert_eq!(find_last(&cleaned, &exif(5)).is_some(), is_kept);
    }
}

#[test]
fn relay_183_png_and_webp_keep_only_their_first_orientation() {
    let cleaned = strip(&insert(PNG, PNG_HEADER_BYTES, &png_chunk("eXIf", &exif(3)))).unwrap();
    assert!(find_last(&cleaned, &exif(3)).is_some());
    assert_eq!(find_last(&cleaned, &exif(6)), None);

    let pixels = riff_chunk("VP8L", &[b"odd"]);
    let [first, second] = [3, 6].map(|orientation| riff_chunk("EXIF", &[&exif(orientation)]));
    assert_eq!(
        strip(&extended_webp(0, &[&pixels, &first, &second])),
        Ok(extended_webp(0x08, &[&pixels, &first]))
    );
}

#[test]
fn relay_183_webp_keeps_both_codings_with_their_transparency_and_profile() {
    let alpha = riff_chunk("ALPH", &[b"alpha"]);
    let profile = riff_chunk("ICCP", &[b"profile"]);
    let frame = |chunks: &[&[u8]]| riff_chunk("ANMF", &[&[1; 16], &chunks.concat()]);

    for coding in ["VP8 ", "VP8L"] {
        let pixels = riff_chunk(coding, &[b"odd"]);
        let simple = riff_chunk("RIFF", &[b"WEBP", &pixels]);
        let still = extended_webp(0x30, &[&profile, &alpha, &pixels]);
        assert_eq!(strip(&simple), Ok(simple));
        assert_eq!(strip(&still), Ok(still));

        // Chunks of a fixed size lose their further bytes, and a frame has no profile of its own.
        let padded = [
            riff_chunk("VP8X", &[&[0x12], &[0; 9], b"SECRET"]),
            riff_chunk("ANIM", &[&[1; 6], b"SECRET"]),
            frame(&[&profile, &alpha, &pixels]),
        ];
        let expected = extended_webp(
            0x12,
            &[&riff_chunk("ANIM", &[&[1; 6]]), &frame(&[&alpha, &pixels])],
        );
        assert_eq!(
            strip(&riff_chunk("RIFF", &[b"WEBP", &padded.concat()])),
            Ok(expected)
        );
    }
}

#[test]
fn relay_183_a_samsung_trailer_begins_at_its_earliest_block_and_contains_every_block() {
    // Each entry of the directory has a block's type, its distance before the directory, and its length.
    let panorama = |entries: [[u32; 3]; 2]| {
        let fields: Vec<u8> = [&[103, 2], entries.as_flattened()]
            .concat()
            .into_iter()
            .flat_map(u32::to_le_bytes)
            .collect();
        let blocks = b"\x01\0\0\0SECRET\x02\0\0\0SECRET";
        [
            &JPEG[..JPEG.len() - 2],
            blocks,
            b"SEFH",
            &fields,
            b"\x24\0\0\0SEFT",
        ]
        .concat()
    };

    assert_eq!(strip(&panorama([[1, 20, 10], [2, 10, 10]])), strip(JPEG));
    assert_eq!(strip(&panorama([[2, 10, 10], [1, 20, 10]])), strip(JPEG));
    for damaged in [[[1, 20, 10], [2, 10, 11]], [[3, 20, 10], [2, 10, 10]]] {
        assert_eq!(strip(&panorama(damaged)), Err(Error::Malformed), "{damaged:?}");
    }
}
