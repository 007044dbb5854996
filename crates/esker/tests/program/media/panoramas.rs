//! Samsung's panoramas, in which a trailer takes the place of the JPEG's end marker (RELAY-183).

use super::{ANN, HttpAnswer, ask, hash, serve, token};
use crate::support::Relay;

const PHOTO: &[u8] = include_bytes!("../../../../../fuzz/seeds/pictures/photo.jpg");

fn clean(relay: &Relay, picture: &[u8]) -> HttpAnswer {
    ask(
        relay,
        "PUT /media",
        &token(ANN, "media", &[&hash(picture)]),
        picture,
    )
}

fn field(number: usize) -> [u8; 4] {
    u32::try_from(number).unwrap().to_le_bytes()
}

/// Builds a trailer with two blocks, the second of which has this video.
fn trailer(video: &[u8]) -> Vec<u8> {
    let info = [&b"\0\0\xe0\x08"[..], &field(18), b"Panorama_Shot_Info", b"SECRET"].concat();
    let video = [
        &b"\0\0\x01\x02"[..],
        &field(23),
        b"Motion_Panorama_MP4_000",
        video,
    ]
    .concat();

    let mut directory = [*b"SEFH", field(103), field(2)].concat();
    for (block, distance) in [(&info, info.len() + video.len()), (&video, video.len())] {
        directory.extend([&block[..4], &field(distance), &field(block.len())].concat());
    }

    let footer = [field(directory.len()), *b"SEFT"].concat();
    [info, video, directory, footer].concat()
}

#[test]
fn relay_183_a_samsung_panorama_is_cleaned_like_a_photo_with_an_end_marker() {
    let (_folder, relay) = serve("");
    let expected = clean(&relay, PHOTO).json();

    // The bytes of a video can look like any marker, including the end marker.
    for video in [&b""[..], b"\xff\x08", b"SECRET\xff\xd9", PHOTO] {
        for pixels in [&PHOTO[..PHOTO.len() - 2], PHOTO] {
            let answer = clean(&relay, &[pixels, &trailer(video)].concat());
            assert_eq!(answer.status, 200, "{}", answer.head);
            assert_eq!(answer.json(), expected);
        }
    }
}

#[test]
fn relay_183_a_damaged_trailer_does_not_replace_the_end_marker() {
    let (_folder, relay) = serve("");
    let expected = clean(&relay, PHOTO).json();
    let intact = trailer(b"");
    assert_eq!(clean(&relay, &[&PHOTO[..20], &intact].concat()).status, 422);

    for (name, distance_from_end, value) in [
        ("footer's signature", 4, 0),
        ("directory's length", 8, 1 << 30),
        ("block's length", 24, 1 << 30),
        ("block's distance", 28, 1 << 30),
        ("block's distance", 28, 70),
        ("number of blocks", 36, 0),
        ("number of blocks", 36, 3),
        ("directory's signature", 44, 0),
    ] {
        let mut damaged = intact.clone();
        damaged[intact.len() - distance_from_end..][..4].copy_from_slice(&field(value));

        let panorama = [&PHOTO[..PHOTO.len() - 2], &damaged].concat();
        assert_eq!(clean(&relay, &panorama).status, 422, "{name}");
        assert_eq!(
            clean(&relay, &[PHOTO, &damaged].concat()).json(),
            expected,
            "{name}"
        );
    }
}
