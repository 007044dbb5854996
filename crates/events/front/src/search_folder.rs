//! The default folders of search indexes (STORE-S07).

use std::{
    fs,
    path::{Path, PathBuf},
};

const POSTGRES_PREFIX: &str = "esker-pg-";

/// The usual folder of the search index, for the path of a store.
pub fn search_folder(store: impl AsRef<Path>) -> PathBuf {
    let mut folder = store.as_ref().as_os_str().to_owned();
    folder.push("-search");
    folder.into()
}

/// A short name for the store at a PostgreSQL URL, such as `esker-pg-5e0c38a1f9b2d674`, or `None` if the URL cannot be
/// opened. A change of the name rebuilds the store's search index.
#[cfg(feature = "postgres")]
pub fn postgres_name(url: &str) -> Option<String> {
    let key = esker_events_postgres::store_key(url).ok()?;
    let hash = siphasher::sip::SipHasher13::new().hash(key.as_bytes());
    Some(format!("{POSTGRES_PREFIX}{hash:016x}"))
}

/// Returns `None`, because this build leaves PostgreSQL out.
#[cfg(not(feature = "postgres"))]
pub fn postgres_name(_: &str) -> Option<String> {
    None
}

/// Logs each index that Esker 0.1 has left beside the default folder of a store on PostgreSQL. It is not deleted,
/// because it may be that of another store, which 0.1 still serves.
pub fn warn_of_unused_indexes(folder: &Path) {
    let name = folder.file_name().unwrap_or_default().to_string_lossy();
    if !name.starts_with(POSTGRES_PREFIX) {
        return;
    }

    let is_unused = |name: &str| {
        let hash = name
            .strip_prefix("esker-")
            .and_then(|rest| rest.strip_suffix("-search"));
        hash.and_then(esker_nostr::hex::decode_all)
            .is_some_and(|hash| hash.len() == 8)
    };
    let siblings = fs::read_dir(folder.with_file_name("."))
        .into_iter()
        .flatten()
        .flatten();
    for sibling in siblings.filter(|entry| entry.file_name().to_str().is_some_and(is_unused)) {
        tracing::warn!(
            "{} is a search index of Esker 0.1, and this store uses {}; delete the former to free its space",
            folder.with_file_name(sibling.file_name()).display(),
            folder.display()
        );
    }
}
