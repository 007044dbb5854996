//! The choices with which a store is opened (STORE-I02).

use esker_events_api::{Error, Indexes, Options};

/// The options, the optional indexes and the resources of a store. Any preset can open any store.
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
    pub(crate) options: Options,
    pub(crate) has_search: bool,
    /// The optional indexes that opening adds to the store, if it lacks them.
    pub(crate) indexes: Indexes,
    /// True for an app, which gets fewer threads and smaller caches than a relay.
    pub(crate) is_small: bool,
}

impl Preset {
    /// For an app: one thread for reads, small caches, and no optional index. Expired events are hidden.
    pub fn client() -> Self {
        Self {
            options: Options {
                hide_expired: true,
                cached_bytes: 4 << 20,
                ..Options::default()
            },
            has_search: crate::HAS_SEARCH,
            indexes: Indexes::default().author_tags(false),
            is_small: true,
        }
    }

    /// For a relay with this public URL: a thread for reads on each core, large caches, and an index of each tag with its author.
    /// Expired events are hidden, a deleted id stays blocked whatever its date, and requests to vanish may name the URL (NIP-62).
    pub fn relay(url: impl Into<String>) -> Self {
        Self {
            options: Options {
                hide_expired: true,
                blocks_deleted_ids: true,
                relay_urls: vec![url.into()],
                ..Options::default()
            },
            has_search: crate::HAS_SEARCH,
            indexes: Indexes::default().author_tags(true),
            is_small: false,
        }
    }

    /// Changes the store's [`Options`], such as its clock, its query budget or the URLs of its relay.
    pub fn options(mut self, edit: impl FnOnce(&mut Options)) -> Self {
        edit(&mut self.options);
        self
    }

    /// Chooses whether the store answers filters with a `search`. That needs the feature `search`, and is then the default.
    pub fn search(mut self, is_wanted: bool) -> Self {
        self.has_search = is_wanted;
        self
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

    /// Refuses several URLs in one text, because the store would ignore the requests to vanish that name one of them.
    pub(crate) fn check(&self) -> Result<(), Error> {
        if self
            .options
            .relay_urls
            .iter()
            .any(|url| url.split_whitespace().count() > 1)
        {
            let text = "a relay's URL contains a space; give each URL its own entry in `Options::relay_urls`";
            return Err(Error::Engine(text.into()));
        }
        Ok(())
    }
}
