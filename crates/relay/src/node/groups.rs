//! Reads the contact lists that give groups their members (RELAY-27).
//!
//! To *resolve* a [`Circle`] is to read the contact lists that give its members. Those are part of the node's settings,
//! so they change in one step.

use std::sync::Arc;

use esker_events_api::{Address, Error, EventStore, Filters, Targets};
use esker_nostr::{Event, Filter, PublicKey, kind};

use super::Node;
use crate::settings::{Circle, Followed, Rules, Settings};

/// The authors whose contact lists are read at once.
pub(super) const AUTHORS_PER_QUERY: usize = 300;

/// Which contact lists count.
#[derive(Debug, Clone, Copy)]
pub(crate) enum ContactLists {
    /// Those in the store.
    Stored,
    /// Also those in the quarantine, which undoing a ban would bring back.
    Restorable,
}

/// The members of circles.
pub(crate) struct Resolved(Vec<(Circle, Arc<Followed>)>);

impl Resolved {
    /// Gives the groups their members, and returns whether that changed anything.
    pub(crate) fn apply(&self, settings: &mut Settings) -> bool {
        // `count`, unlike `any`, resolves every circle.
        let changes = self
            .0
            .iter()
            .filter(|(circle, followed)| settings.resolve(circle, followed));
        changes.count() > 0
    }
}

impl ContactLists {
    /// Reads the members of the groups that have them from contact lists.
    pub(crate) async fn resolve(self, store: &dyn EventStore, rules: &Rules) -> Result<Resolved, Error> {
        let mut resolved: Vec<(Circle, _)> = Vec::new();
        for circle in rules.groups.iter().map(Circle::of) {
            // Skip a group that uses no contact lists, or whose circle an earlier group shares.
            if circle.of.is_empty() || resolved.iter().any(|(known, _)| *known == circle) {
                continue;
            }

            let mut followed = Followed::new(&circle);

            // Search breadth first.
            for hops in 0..circle.steps {
                for authors in followed.at(hops).chunks(AUTHORS_PER_QUERY) {
                    for list in self.of(store, authors).await? {
                        followed.add(&list, hops);
                    }
                }
            }
            resolved.push((circle, Arc::new(followed)));
        }
        Ok(Resolved(resolved))
    }

    /// Reads the contact lists of some authors. With `Restorable`, the result may have several lists of one author.
    async fn of(self, store: &dyn EventStore, authors: &[PublicKey]) -> Result<Vec<Event>, Error> {
        let filters = Filters::from([Filter::default()
            .authors(authors.iter().copied())
            .kinds([kind::CONTACTS])]);
        let mut lists = store.query(Arc::clone(&filters)).await?;
        if let (Self::Restorable, Some(quarantine)) = (self, store.quarantine()) {
            let address = |pubkey: &PublicKey| Address {
                kind: kind::CONTACTS,
                pubkey: *pubkey,
                identifier: String::new(),
            };
            let targets = Targets {
                ids: Vec::new(),
                addresses: authors.iter().map(address).collect(),
            };
            lists.extend(quarantine.find(targets).await?.into_iter().map(|held| held.json));
            // A list may have been restored between the two reads.
            lists.extend(store.query(filters).await?);
        }
        Ok(lists
            .into_iter()
            .filter_map(|json| Event::from_canonical(json).ok())
            .collect())
    }
}

impl Node {
    /// Reads the contact lists again, and returns whether anything has changed.
    pub(crate) async fn resolve_groups(&self) -> Result<bool, Error> {
        let _resolving = self.contact_lists_lock.lock().await;
        let resolved = ContactLists::Stored
            .resolve(&*self.store, &self.snapshot().rules)
            .await?;
        Ok(self.swap_settings(|settings| resolved.apply(settings)))
    }

    /// Changes the configuration, once the members of its groups are known. After an error, nothing is changed.
    pub(crate) async fn reconfigure(&self, edit: impl FnOnce(&mut Rules)) -> Result<(), Error> {
        let _resolving = self.contact_lists_lock.lock().await;
        let rules = edited_rules(&self.settings(), edit);
        let resolved = ContactLists::Stored.resolve(&*self.store, &rules).await?;
        self.swap_settings(|settings| {
            settings.configure(rules);
            resolved.apply(settings);
            true
        });
        Ok(())
    }
}

/// Returns the configuration after an edit. The URLs stay, because the store and open connections depend on them.
fn edited_rules(settings: &Settings, edit: impl FnOnce(&mut Rules)) -> Rules {
    let mut rules = Rules::clone(&settings.given);
    edit(&mut rules);
    rules.info.url.clone_from(&settings.rules.info.url);
    rules.info.other_urls.clone_from(&settings.rules.info.other_urls);
    rules
}
