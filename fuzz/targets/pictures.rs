//! A cleaned picture is no longer than the original, has nothing left to remove, and does not depend on trailing bytes.
#![no_main]

use bytes::Bytes;
use esker_pictures::strip_metadata;
use img_parts::png::PngChunk;

fn check(picture: &[u8]) {
    let Ok(cleaned) = strip_metadata(&Bytes::copy_from_slice(picture)) else {
        return;
    };
    assert!(cleaned.bytes.len() <= picture.len());
    assert_eq!(
        strip_metadata(&cleaned.bytes.clone().into()).as_ref(),
        Ok(&cleaned)
    );

    // Samsung's trailer is found from the end of the file, so nothing may follow it.
    if !picture.ends_with(b"SEFT") {
        assert_eq!(strip_metadata(&picture.repeat(2).into()).as_ref(), Ok(&cleaned));
    }
}

/// Repairs the checksums of a PNG, which the fuzzer cannot guess.
fn with_checksums(picture: &[u8]) -> Option<Vec<u8>> {
    let (signature, mut rest) = picture.split_at_checked(8)?;
    let mut repaired = signature.to_vec();
    while let Some(length) = rest
        .first_chunk()
        .map(|length| u32::from_be_bytes(*length) as usize)
        && let Some(chunk) = rest.split_off(..length.saturating_add(12))
    {
        let contents = Bytes::copy_from_slice(&chunk[8..8 + length]);
        repaired.extend(
            PngChunk::new(*chunk[4..].first_chunk()?, contents)
                .encoder()
                .bytes(),
        );
    }
    Some(repaired)
}

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    check(bytes);
    if let Some(repaired) = with_checksums(bytes) {
        check(&repaired);
    }
});
