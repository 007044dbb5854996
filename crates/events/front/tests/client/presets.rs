//! Presets, optional indexes and URLs, as an app uses them.

use std::ffi::OsString;

use esker_events::{Error, Filter, Keys, NO_TAGS, Outcome, Preset, Update};

#[tokio::test]
async fn store_i02_any_preset_opens_any_store_and_an_indexed_name_matches_stored_and_live_events() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("a b.db").display().to_string();
    let book = |at| Keys::from_seed(1).sign(1, at, &[vec!["title", "Dune"]], "");
    let titled = || [Filter::default().long_tag("title", ["Dune"])];

    let app = esker_events::open(&path).await.unwrap();
    app.insert(book(1)).await.unwrap();
    assert_eq!(
        (app.store().readers(), app.count(titled()).await.unwrap()),
        (1, 0)
    );

    let url = format!("sqlite:{}?readers=3", path.replace(' ', "%20"));
    let relay = Preset::relay("wss://relay.example")
        .index_tag("title")
        .open(&url)
        .await
        .unwrap();
    let mut live = relay.live(titled()).await.unwrap();
    assert_eq!((relay.store().readers(), live.events().len()), (3, 1));
    // The app knows nothing of the new indexes, and keeps them up to date all the same.
    app.insert(book(2)).await.unwrap();
    assert_eq!(live.next().await.unwrap(), [Update::Inserted(0)]);
    relay.store().build_indexes().await.unwrap();
    assert_eq!(relay.query(titled()).await.unwrap(), [book(2), book(1)]);
    app.close().await;
    relay.close().await;

    for (wrong, reason) in [
        (format!("{path}?adopt=true"), "plain path"),
        (format!("{url}&cache=1"), "unknown option"),
    ] {
        let error = esker_events::open(&wrong).await.err().unwrap().to_string();
        assert!(error.contains(reason), "{error}");
    }
}

#[tokio::test]
async fn a_path_is_never_read_as_a_url() {
    let folder = tempfile::tempdir().unwrap();
    let note = Keys::from_seed(1).sign(1, 1, NO_TAGS, "hello");
    let mut names = vec![OsString::from("a%20b.db")];
    #[cfg(target_os = "linux")]
    names.extend([
        "a.db?readers=3".into(),
        std::os::unix::ffi::OsStringExt::from_vec(b"\xff.db".to_vec()),
    ]);

    for name in names {
        let path = folder.path().join(name);
        for outcome in [Outcome::Stored, Outcome::Duplicate] {
            let events = esker_events::open_path(&path).await.unwrap();
            assert_eq!(events.insert(note.clone()).await.unwrap(), outcome);
            events.close().await;
        }
        assert!(path.is_file(), "{}", path.display());
    }
    assert!(matches!(
        esker_events::open_path("").await,
        Err(Error::Location(_))
    ));
}

#[tokio::test]
async fn store_i05_a_url_that_misses_an_existing_file_is_refused_with_the_right_spelling() {
    let note = Keys::from_seed(1).sign(1, 1, NO_TAGS, "hello");
    let mut names = vec![("", "a%20b.db")];
    if cfg!(unix) {
        names.extend([("", "a.db?readers=3"), ("/", "a.db")]);
    }

    for (prefix, name) in names {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join(name);
        let preset = || Preset::client().search(false);
        let events = preset().open_path(&path).await.unwrap();
        events.insert(note.clone()).await.unwrap();
        events.close().await;
        let files = || std::fs::read_dir(folder.path()).unwrap().count();
        let before = files();

        let url = format!("sqlite:{prefix}{}", path.display());
        let Err(Error::Location(error)) = preset().open(&url).await else {
            panic!("{url} was not refused");
        };
        assert_eq!(files(), before, "{url}");

        let advised = error.rsplit('`').nth(1).unwrap();
        let events = preset().open(advised).await.unwrap();
        assert_eq!(
            events.insert(note.clone()).await.unwrap(),
            Outcome::Duplicate,
            "{error}"
        );
        events.close().await;
    }
}

#[tokio::test]
async fn store_d09_a_preset_refuses_several_urls_in_one_text() {
    let opened = Preset::relay("wss://a.example wss://b.example")
        .open("memory:")
        .await;
    let error = opened.err().unwrap().to_string();
    assert!(error.contains("`Options::relay_urls`"), "{error}");
}

#[tokio::test]
async fn store_d09_a_preset_checks_each_url_for_a_space_inside_it() {
    for (second, is_refused) in [
        ("wss://b.example\twss://c.example", true),
        (" wss://b.example ", false),
    ] {
        let preset = Preset::relay("wss://a.example").search(false);
        let preset = preset.options(|options| options.relay_urls.push(second.into()));
        assert_eq!(preset.open("memory:").await.is_err(), is_refused, "{second}");
    }
}
