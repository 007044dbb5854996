//! The type of a file that is uploaded more than once (RELAY-208).

use super::{ANN, BEN, PICTURE, get, hash, serve, stored, upload_as};

const UNKNOWN: &str = "application/octet-stream";

#[test]
fn relay_208_a_picture_gets_its_type_from_a_later_upload_and_keeps_it() {
    for (first_type, uploader) in [(UNKNOWN, ANN), ("text/plain", BEN)] {
        let (folder, relay) = serve("");
        upload_as(&relay, ANN, first_type, PICTURE);
        assert!(get(&relay, None, PICTURE).has("content-disposition: attachment"));

        let url = format!("http://{}/{}.png", relay.address(), hash(PICTURE));
        for declared in ["image/png", UNKNOWN, "text/html", "image/jpeg"] {
            assert_eq!(
                upload_as(&relay, uploader, declared, PICTURE).json()["url"],
                url,
                "{declared}"
            );

            let download = get(&relay, None, PICTURE);
            assert!(
                download.has("content-type: image/png") && !download.has("content-disposition"),
                "{download:?}"
            );
        }
        assert_eq!(stored(&folder).len(), 1);
    }
}

#[test]
fn relay_208_only_its_sole_owner_gives_an_attachment_a_type() {
    let (_folder, relay) = serve("");
    for (content, uploader, expected) in [(b"<html>a", ANN, "text/html"), (b"<html>b", BEN, UNKNOWN)] {
        upload_as(&relay, ANN, UNKNOWN, content);
        for declared in ["text/html", "image/png"] {
            assert_eq!(
                upload_as(&relay, uploader, declared, content).json()["type"],
                expected
            );
        }
        assert!(get(&relay, None, content).has("content-disposition: attachment"));
    }
}

#[test]
fn relay_208_a_later_upload_does_not_change_who_reads_a_file() {
    let (_folder, relay) = serve("policy.readers = 'allowed'\nmedia.by_link = 'encrypted'");
    let mut random = fastrand::Rng::with_seed(1);

    for (first_type, later_type, status) in [("video/mp2t", UNKNOWN, 401), (UNKNOWN, "video/mp2t", 200)] {
        let mut content = [0; 1000];
        random.fill(&mut content);
        for declared in [first_type, later_type] {
            assert_eq!(
                upload_as(&relay, ANN, declared, &content).json()["type"],
                first_type
            );
            assert_eq!(get(&relay, None, &content).status, status);
        }
    }
}
