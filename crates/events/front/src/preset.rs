//! The choices with which a store is opened (STORE-I02).

use esker_events_api::{Indexes, Options};

/// The settings of a store.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The rules of the store.
    pub options: Options,
    /// Answers filters with a `search`. It needs the feature `search`.
    pub search: bool,
}

impl Settings {
    /// The settings of an app: expired events are not shown, the cache is small, and searches are answered if the build can do that.
    pub fn client() -> Self {
        Self {
            options: Options {
                hide_expired: true,
                cached_bytes: 4 << 20,
                ..Options::default()
            },
            search: crate::HAS_SEARCH,
        }
    }

    /// The settings of a relay with this public URL: those of an app with a larger cache, and requests to vanish may name the URL (NIP-62).
    pub fn relay(url: impl Into<String>) -> Self {
        let mut settings = Self::client();
        settings.options.cached_bytes = Options::default().cached_bytes;
        settings.options.relay_url = Some(url.into());
        settings
    }
}

impl Default for Settings {
    fn default() -> Self {
        Self::client()
    }
}

/// The settings, the optional indexes and the resources of a store. Any preset can open any store.
///
/// ```
/// use esker_events::{Filter, Preset};
///
/// # #[tokio::main]
/// # async fn main() -> Result<(), esker_events::Error> {
/// let events = Preset::client().index_tag("title").open("memory:").await?;
/// let found = events.query([Filter::default().long_tag("title", ["Dune"])]).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
#[must_use]
pub struct Preset {
    pub(crate) settings: Settings,
    /// The optional indexes that opening adds to the store, if it lacks them.
    pub(crate) indexes: Indexes,
    /// True for an app, which gets fewer threads and smaller caches than a relay.
    pub(crate) is_small: bool,
}

impl Preset {
    /// For an app: one thread for reads, small caches, and no optional index.
    pub fn client() -> Self {
        Settings::client().into()
    }

    /// For a relay with this public URL: a thread for reads on each core, large caches, and an index of each tag with its author.
    pub fn relay(url: impl Into<String>) -> Self {
        Settings::relay(url).into()
    }

    /// Lets filters use the tags with this name, such as `title`. A new index is built in the background.
    ///
    /// # Panics
    ///
    /// Panics unless the name has 1 to 64 ASCII letters, digits or `_-.:`.
    pub fn index_tag(mut self, name: &str) -> Self {
        self.indexes = self.indexes.tag(name);
        self
    }

    /// Chooses whether each tag is also indexed together with its author, which speeds up filters with both.
    pub fn index_author_tags(mut self, is_wanted: bool) -> Self {
        self.indexes = self.indexes.author_tags(is_wanted);
        self
    }
}

/// The preset of a relay if the settings have a relay's URL, and otherwise that of an app.
impl From<Settings> for Preset {
    fn from(settings: Settings) -> Self {
        let is_relay = settings.options.relay_url.is_some();
        Self {
            settings,
            indexes: Indexes::default().author_tags(is_relay),
            is_small: !is_relay,
        }
    }
}
