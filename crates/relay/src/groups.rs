//! Groups of authors with rights and limits of their own (RELAY-27).

use std::{collections::HashSet, sync::Arc, time::Duration};

use esker_events_api::{Change, Error, EventStore, Filters};
use esker_nostr::{Event, EventFields, Filter, PublicKey, SortedList, kind};
use parking_lot::{RwLock, RwLockReadGuard};
use tokio::{sync::Notify, time::sleep};

/// The pause before contact lists are read again after one has changed.
const PAUSE: Duration = Duration::from_secs(1);

/// The authors whose contact lists are read at once.
const AT_ONCE: usize = 300;

/// The most authors of a group. Somebody who is followed could otherwise fill the relay's memory.
const AUTHORS_MAX: usize = 1_000_000;

/// A group of authors.
#[derive(Debug, Clone, Default)]
pub struct Group {
    /// The name that rules use to refer to the group.
    pub name: String,
    /// The group's members.
    pub authors: SortedList<PublicKey>,
    /// Authors who are members together with the people they follow, according to their follow lists in the store.
    pub follows_of: SortedList<PublicKey>,
    /// The maximum number of hops in the follow graph from these authors to a member.
    pub steps: usize,
    /// Whether members may write. `None` defers to the lists.
    pub writes: Option<bool>,
    /// Overrides the number of events that each member may send per minute.
    pub events_per_minute: Option<u32>,
    /// Overrides the maximum size of a member's events, in bytes.
    pub event_bytes: Option<usize>,
    /// The kinds that members may send. Empty defers to the lists.
    pub kinds: SortedList<u16>,
    /// Overrides the maximum number of open subscriptions for a client that has authenticated as a member.
    pub subscriptions: Option<usize>,
    /// Overrides the maximum `limit` of such a client's filters.
    pub limit_max: Option<u64>,
}

/// The groups in order. The first one counts that an author belongs to.
#[derive(Debug, Default)]
pub(crate) struct Groups {
    list: RwLock<Vec<(Group, Followed)>>,
    /// Tells that the groups or a contact list have changed.
    changed: Notify,
}

/// The authors whom a group has because of contact lists.
type Followed = HashSet<PublicKey>;

impl Groups {
    pub(crate) fn new(groups: Vec<Group>) -> Self {
        let new = Self::default();
        new.replace(groups);
        new
    }

    /// Uses other groups from now on.
    pub(crate) fn replace(&self, groups: Vec<Group>) {
        let groups = groups.into_iter().map(|group| (group, Followed::new()));
        *self.list.write() = groups.collect();
        self.changed.notify_one();
    }

    fn list(&self) -> RwLockReadGuard<'_, Vec<(Group, Followed)>> {
        self.list.read()
    }

    /// Looks at the group of an author, or of a client with these keys, if there is one.
    pub(crate) fn of<T>(&self, keys: &[PublicKey], look: impl FnOnce(&Group) -> T) -> Option<T> {
        let list = self.list();
        let mut groups = list.iter();
        let found = groups.find(|(group, followed)| {
            let mut keys = keys.iter();
            keys.any(|key| group.authors.contains(key) || followed.contains(key))
        });
        found.map(|(group, _)| look(group))
    }

    /// True if some authors belong to a group because of contact lists.
    pub(crate) fn follow_anybody(&self) -> bool {
        self.list().iter().any(|(group, _)| !group.follows_of.is_empty())
    }

    /// True if the contact list of this author decides who belongs to a group.
    pub(crate) fn read_list_of(&self, author: &PublicKey) -> bool {
        let reads = |(group, followed): &(Group, Followed)| {
            group.follows_of.contains(author) || group.steps > 1 && followed.contains(author)
        };
        self.list().iter().any(reads)
    }

    /// Keeps the authors up to date with the contact lists in the store, without end.
    pub(crate) async fn follow(self: &Arc<Self>, store: &dyn EventStore) {
        let groups = Arc::downgrade(self);
        store.observe(Arc::new(move |changes: &[Change]| {
            let Some(groups) = groups.upgrade() else { return };
            let is_read = |change: &Change| {
                matches!(change, Change::Accepted(accepted) if accepted.event.kind() == kind::CONTACTS
                    && groups.read_list_of(&accepted.event.pubkey()))
            };
            if changes.iter().any(is_read) {
                groups.changed.notify_one();
            }
        }));
        loop {
            if let Err(error) = self.read(store).await {
                tracing::warn!(%error, "cannot read the contact lists for groups");
            }
            self.changed.notified().await;
            // One more pause for all lists that change now.
            sleep(PAUSE).await;
        }
    }

    /// Reads the contact lists.
    pub(crate) async fn read(&self, store: &dyn EventStore) -> Result<(), Error> {
        let groups: Vec<Group> = self.list().iter().map(|(group, _)| group.clone()).collect();
        let mut all = Vec::with_capacity(groups.len());
        for group in groups {
            let mut newest: Vec<PublicKey> = group.follows_of.to_vec();
            let mut found: Followed = newest.iter().copied().collect();
            for _ in 0..group.steps {
                let mut next = Vec::new();
                for authors in newest.chunks(AT_ONCE) {
                    for key in contacts(store, authors).await? {
                        if found.len() < AUTHORS_MAX && found.insert(key) {
                            next.push(key);
                        }
                    }
                }
                newest = next;
            }
            all.push(found);
        }
        let mut list = self.list.write();
        // Other groups have told of themselves, and are read next.
        for ((_, followed), found) in list.iter_mut().zip(all) {
            *followed = found;
        }
        Ok(())
    }
}

/// The contacts of these authors.
async fn contacts(store: &dyn EventStore, authors: &[PublicKey]) -> Result<Vec<PublicKey>, Error> {
    let lists = Filter {
        authors: Some(authors.iter().copied().collect()),
        kinds: Some([kind::CONTACTS].into_iter().collect()),
        ..Filter::default()
    };
    let lists = store.query(Filters::from([lists])).await?;
    let mut found = Vec::new();
    for list in lists
        .into_iter()
        .filter_map(|json| Event::from_canonical(json).ok())
    {
        let contacts = list.tags().filter(|tag| tag.name() == "p");
        found.extend(contacts.filter_map(|tag| PublicKey::from_hex(tag.value()?)));
    }
    Ok(found)
}
