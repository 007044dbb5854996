//! The settings that an app changes through its handle, and the mirror's end of their channel.

use std::{
    mem,
    sync::{Arc, Mutex, PoisonError},
};

use esker_nostr::Filter;
use tokio::sync::watch;

/// The lists of download filters that the app has replaced since the last step. The channel of the settings
/// keeps only the latest list, which hides a filter that was dropped and added again.
pub(super) type ReplacedDownloads = Arc<Mutex<Vec<Vec<Filter>>>>;

/// The options that an app can change while its mirror runs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Settings {
    pub(super) downloads: Vec<Filter>,
    pub(super) uploads: Vec<Filter>,
    /// The numbers of full comparisons and of new connections that the app has asked for.
    pub(super) comparisons: u64,
    pub(super) reconnections: u64,
}

impl Settings {
    /// Drops the filters with a search, and returns whether there were any. Local matching ignores the search, so they
    /// would upload far too much.
    pub(super) fn drop_searches(&mut self) -> bool {
        let mut has_search = false;
        for filters in [&mut self.downloads, &mut self.uploads] {
            has_search |= filters.iter().any(|filter| filter.search.is_some());
            filters.retain(|filter| filter.search.is_none());
        }
        has_search
    }
}

/// The mirror's end of the channel.
pub(super) struct SettingsReceiver {
    pub(super) latest: watch::Receiver<Settings>,
    pub(super) replaced_downloads: ReplacedDownloads,
    /// The value of [`Settings::comparisons`] in the last update.
    comparisons: u64,
}

/// The latest settings, and what the app has done since the previous update.
pub(super) struct SettingsUpdate {
    pub(super) settings: Settings,
    pub(super) replaced_downloads: Vec<Vec<Filter>>,
    pub(super) wants_comparison: bool,
}

impl SettingsReceiver {
    pub(super) fn new(latest: watch::Receiver<Settings>) -> Self {
        Self {
            latest,
            replaced_downloads: Arc::default(),
            comparisons: 0,
        }
    }

    pub(super) fn take_update(&mut self) -> SettingsUpdate {
        // The handle adds a replaced list under the channel's lock, so the two agree while this borrow lasts.
        let settings = self.latest.borrow_and_update();
        let mut replaced = self
            .replaced_downloads
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        SettingsUpdate {
            wants_comparison: mem::replace(&mut self.comparisons, settings.comparisons)
                != settings.comparisons,
            replaced_downloads: mem::take(&mut *replaced),
            settings: settings.clone(),
        }
    }
}
