//! Presets, optional indexes and URLs, as an app uses them.

use esker_events::{Filter, Keys, Preset, Update};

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
