//! Files in the console, beside events and people (RELAY-264).

use esker_testing::mock_bucket::MockBucket;

use super::{ANN, BEN, PICTURE, ask, get, hash, key, seaweed::bucket_config, serve, upload};
use crate::support::{Folder, Relay, until};

/// An admin who is signed in.
struct Console<'r>(&'r Relay, String);

impl<'r> Console<'r> {
    fn open(folder: &Folder, relay: &'r Relay) -> Self {
        Self(relay, format!("\r\nCookie: {}", relay.sign_in(folder, &[])))
    }

    /// Returns the head and the body of the answer.
    fn send(&self, request: &str, form: &str) -> String {
        let answer = ask(self.0, request, &self.1, form.as_bytes());
        answer.head + &String::from_utf8(answer.body).unwrap()
    }

    #[track_caller]
    fn answers(&self, request: &str, form: &str, texts: &[&str]) {
        let page = self.send(request, form);
        for text in texts {
            assert!(page.contains(text), "{text} in {page}");
        }
    }
}

#[tokio::test]
async fn relay_264_a_file_in_a_bucket_is_found_removed_and_deleted_forever() {
    let bucket = MockBucket::start();
    let (folder, relay) = serve(&bucket_config(bucket.proxy.port()));
    let url = upload(&relay, ANN, PICTURE).json()["url"]
        .as_str()
        .unwrap()
        .to_owned();
    let (console, hash) = (Console::open(&folder, &relay), hash(PICTURE));

    let with_query = format!("{url}%3Ffrom%3Da/b");
    let with_fragment = format!("{hash}%23top");
    for text in [&url, &hash, &url.to_uppercase(), &with_query, &with_fragment] {
        console.answers(
            &format!("GET /admin/find?q={text}"),
            "",
            &[&format!("location: /admin/event/{hash}")],
        );
    }
    console.answers(
        &format!("GET /admin/find?q={}.png", key(BEN)),
        "",
        &["does not have this file"],
    );
    for (author, button) in [(ANN, "1 file…</button>"), (BEN, "Ban and hide 0 events</button>")] {
        let page = console.send(&format!("GET /admin/author/{}", key(author)), "");
        let (_, ban) = page.split_once("value=\"deny\"").unwrap();
        let (ban, _) = ban.split_once("</form>").unwrap();
        assert!(ban.contains(button), "{ban}");
        assert_eq!(ban.contains("name=\"ask\""), author == ANN, "{ban}");
    }

    let page = format!("GET /admin/event/{hash}");
    console.answers(&page, "", &["image/png", "Remove the file"]);

    console.send(
        "POST /admin/change",
        &format!("subject=event&decision=deny&entry={hash}"),
    );
    assert_eq!(get(&relay, None, PICTURE).status, 404);
    until(async || console.send(&page, "").contains("1 file hidden")).await;
    for request in [&page, "GET /admin/changes"] {
        console.answers(
            request,
            "",
            &["banned the file", "It can be restored for", "Delete forever…"],
        );
    }
    until(async || {
        console
            .send("GET /admin", "")
            .contains("1 file hidden by bans will be deleted in")
    })
    .await;
    assert_eq!(bucket.state().objects.len(), 1);

    let purge = format!(
        "subject=quarantine&decision=deny&entry={}",
        folder.json(&["changes"])[0]["change"]
    );
    console.answers("POST /admin/change", &purge, &["Delete 1 file forever"]);
    console.send("POST /admin/change", &format!("{purge}&confirmed=yes"));
    until(async || bucket.state().objects.is_empty()).await;
    until(async || console.send("GET /admin/changes", "").contains("1 file deleted")).await;
    console.answers(
        "GET /admin/changes",
        "",
        &["banned the file", "1 file hidden. It is deleted"],
    );
    console.answers(
        &format!("GET /admin/find?q={url}"),
        "",
        &[&format!("location: /admin/event/{hash}")],
    );
    assert!(
        folder
            .ok(&["changes"])
            .contains(&format!("banned the file {hash}; 1 file hidden"))
    );
}

#[test]
fn relay_264_all_files_have_pages_and_a_ban_counts_those_of_its_author_first() {
    let (folder, relay) = serve("");
    let mut hashes: Vec<_> = (0..51).map(|number: u8| hash(&[number])).collect();
    for number in 0..51 {
        assert_eq!(upload(&relay, ANN, &[number]).status, 201);
    }
    let console = Console::open(&folder, &relay);
    let listed = |query: &str, hashes: &[String]| {
        let page = console.send(&format!("GET /admin/files{query}"), "");
        hashes
            .iter()
            .filter(|hash| page.contains(&format!("/admin/event/{hash}")))
            .count()
    };

    let of_ann = format!("?owner={}", key(ANN));
    assert_eq!(
        [
            listed(&of_ann, &hashes[1..]),
            listed(&format!("{of_ann}&page=2"), &hashes[..1])
        ],
        [50, 1]
    );
    hashes.sort_unstable();
    let next = format!("?after={}", hashes[49]);
    console.answers("GET /admin/files", "", &["?after=0\">All 51 files"]);
    console.answers("GET /admin/files?after=0", "", &[&next]);
    assert_eq!(
        ["", "?after=0", &next].map(|query| listed(query, &hashes)),
        [30, 50, 1]
    );

    let page = console.send(&format!("GET /admin/author/{}", key(ANN)), "");
    let (_, ban) = page.split_once("value=\"deny\"").unwrap();
    assert!(
        ban.contains("name=\"ask\"") && ban.contains("Ban and hide 51 files…"),
        "{ban}"
    );
}
