//! The folder of the index: what happens when it is old, damaged, foreign, or kept by somebody else.

#![allow(clippy::unwrap_used)]

use std::{fs, path::Path, sync::Arc, time::Duration};

use esker_events_api::{CheckReport, Error, EventStore, Filters, Finding, Options, Part};
use esker_events_memory::MemoryStore;
use esker_events_search::{SearchStore, rebuild};
use esker_nostr::{Event, Filter, Keys};

fn note(n: i64) -> Arc<Event> {
    Arc::new(Keys::from_seed(1).sign(1, n, &[] as &[Vec<&str>], "word"))
}

async fn store(events: i64) -> Arc<dyn EventStore> {
    let store = MemoryStore::open(Options::default());
    store.insert_batch((0..events).map(note).collect()).await;
    Arc::new(store)
}

fn searching(store: &Arc<dyn EventStore>, folder: &Path) -> SearchStore {
    SearchStore::new(Arc::clone(store), Some(folder.to_owned()), Duration::from_mins(1))
}

fn word() -> Filters {
    [Filter::parse(br#"{"search":"word"}"#).unwrap()].into()
}

#[tokio::test]
async fn store_s07_an_index_of_another_store_is_built_again() {
    let folder = tempfile::tempdir().unwrap();
    for events in [5, 3, 7] {
        let store = searching(&store(events).await, folder.path());
        assert_eq!(store.count(word()).await.unwrap(), events.unsigned_abs());
        store.close().await;
    }
}

#[tokio::test]
async fn store_s10_a_search_that_outwaits_its_budget_has_its_own_error() {
    // The index cannot catch up while another store holds its folder.
    let folder = tempfile::tempdir().unwrap();
    let holder = searching(&store(1).await, folder.path());
    assert_eq!(holder.count(word()).await.unwrap(), 1);

    let budget = Duration::from_millis(20);
    let waiting = SearchStore::new(store(5).await, Some(folder.path().to_owned()), budget);
    assert!(matches!(waiting.query(word()).await, Err(Error::SearchNotReady)));
    assert!(matches!(waiting.count(word()).await, Err(Error::SearchNotReady)));
    assert_eq!(waiting.count([Filter::default()].into()).await.unwrap(), 5);
}

#[tokio::test]
async fn store_s07_a_damaged_index_is_built_again() {
    let folder = tempfile::tempdir().unwrap();
    let inner = store(5).await;
    let first = searching(&inner, folder.path());
    assert_eq!(first.count(word()).await.unwrap(), 5);
    drop(first);
    fs::write(folder.path().join("meta.json"), "{}").unwrap();
    assert_eq!(searching(&inner, folder.path()).count(word()).await.unwrap(), 5);
}

#[tokio::test]
async fn store_s07_a_part_that_was_changed_is_noticed() {
    let folder = tempfile::tempdir().unwrap();
    let inner = store(500).await;
    let first = searching(&inner, folder.path());
    assert_eq!(first.count(word()).await.unwrap(), 500);
    drop(first);
    let mut damaged = 0;
    for file in fs::read_dir(folder.path()).unwrap() {
        let path = file.unwrap().path();
        if path.extension().is_some_and(|extension| extension == "fast") {
            let mut bytes = fs::read(&path).unwrap();
            let middle = bytes.len() / 3;
            bytes[middle..middle + 100].fill(0x55);
            fs::write(&path, bytes).unwrap();
            damaged += 1;
        }
    }
    assert!(damaged > 0, "the index has no file to damage");
    // The first handle may hold the folder for a moment. The second looks through the files when it can write them.
    let second = searching(&inner, folder.path());
    esker_testing::poll_while!(
        second.count(word()).await.unwrap() != 500,
        tokio::time::sleep(Duration::from_millis(10)).await
    );
}

#[tokio::test]
async fn store_s07_an_index_that_is_removed_while_it_is_used_is_built_again() {
    let folder = tempfile::tempdir().unwrap();
    let (path, inner) = (folder.path().join("index"), store(5).await);
    let store = searching(&inner, &path);
    store.start().await.unwrap();
    assert_eq!(store.count(word()).await.unwrap(), 5);
    fs::remove_dir_all(&path).unwrap();
    for n in 5..8 {
        inner.insert(note(n)).await;
        assert_eq!(store.count(word()).await.unwrap(), n.unsigned_abs() + 1);
    }
    assert!(path.join("meta.json").exists());
}

#[tokio::test]
async fn store_s07_a_folder_with_other_files_is_left_alone() {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("meta.json"), "mine").unwrap();
    fs::write(folder.path().join("diary.txt"), "mine").unwrap();
    assert_eq!(
        searching(&store(5).await, folder.path())
            .count(word())
            .await
            .unwrap(),
        5
    );
    for file in ["meta.json", "diary.txt"] {
        assert_eq!(fs::read_to_string(folder.path().join(file)).unwrap(), "mine");
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn store_s07_rebuilding_reports_its_progress_and_is_refused_while_the_index_is_kept() {
    let folder = tempfile::tempdir().unwrap();
    let inner = store(5_000).await;
    let mut reports = Vec::new();
    assert!(
        rebuild(&*inner, folder.path(), |done, total| reports.push((done, total)))
            .await
            .unwrap()
    );
    assert!(reports.len() > 2 && reports.is_sorted(), "{reports:?}");
    assert_eq!(reports.last(), Some(&(5_000, 5_000)));
    let keeping = searching(&inner, folder.path());
    assert_eq!(keeping.count(word()).await.unwrap(), 5_000);
    assert!(!rebuild(&*inner, folder.path(), |_, _| ()).await.unwrap());
}

async fn check(store: &dyn EventStore, folder: &Path, repair: bool) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut report = |report| {
        if let CheckReport::Found(finding) = report {
            findings.push(finding);
        }
    };
    esker_events_search::check(store, folder, repair, &mut report)
        .await
        .unwrap();
    findings
}

#[tokio::test]
async fn store_k06_an_index_that_differs_from_the_store_is_named_and_built_again() {
    let folder = tempfile::tempdir().unwrap();
    let inner = store(30).await;
    assert_eq!(check(&*inner, folder.path(), false).await, []);
    assert!(rebuild(&*inner, folder.path(), |_, _| ()).await.unwrap());
    // What follows is not in the index yet, and no mistake.
    inner.insert(note(100)).await;
    inner
        .delete([Filter::default().kinds([1]).limit(3)].into())
        .await
        .unwrap();
    assert_eq!(check(&*inner, folder.path(), false).await, []);

    // The index of another store, as if it belonged to this one.
    for (events, problem) in [
        (20, "is missing 8 events"),
        (40, "has 12 events that are not stored"),
    ] {
        let other = store(events).await;
        assert!(rebuild(&*other, folder.path(), |_, _| ()).await.unwrap());
        let (from, to) = (other.log().end().await.unwrap(), inner.log().end().await.unwrap());
        let meta = folder.path().join("meta.json");
        let text = fs::read_to_string(&meta).unwrap();
        fs::write(&meta, text.replace(&from.to_string(), &to.to_string())).unwrap();
        for repair in [false, true] {
            let found = check(&*inner, folder.path(), repair).await;
            let [finding] = &found[..] else {
                panic!("{found:?}")
            };
            assert!(finding.text.contains(problem), "{finding:?}");
            let advises_merge = finding.text.contains("restore --merge");
            assert_eq!(advises_merge, events == 40 && !repair, "{finding:?}");
            assert_eq!((finding.part, finding.is_mended), (Part::Search, repair));
        }
        assert_eq!(check(&*inner, folder.path(), false).await, []);
    }
    assert_eq!(searching(&inner, folder.path()).count(word()).await.unwrap(), 28);
}
