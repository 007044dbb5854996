//! The default folders of search indexes (STORE-S07).

use std::path::{Path, PathBuf};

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
    Some(format!("esker-pg-{hash:016x}"))
}

/// Returns `None`, because this build leaves PostgreSQL out.
#[cfg(not(feature = "postgres"))]
pub fn postgres_name(_: &str) -> Option<String> {
    None
}
