//! Takes the old versions of profiles and lists into another store (RELAY-243).

use std::sync::Arc;

use esker_events_api::{
    Error, Outcome, PageLimits,
    quarantine::Held,
    versions::{self, VersionRule},
};
use esker_nostr::{Canonical, EventFields as _, Filter};

use super::quarantine::copy_case;
use crate::node::{Copier, Item, Node, Part, PartFuture, Restore, Transfer};

pub(crate) struct OldVersions;

impl Part for OldVersions {
    fn owns(&self, _: Item<'_>) -> bool {
        false
    }

    fn copier(&self) -> Option<Box<dyn Copier>> {
        Some(Box::new(Self))
    }

    fn merge<'n>(&'n self, restore: &'n Restore, _is_same_relay: bool) -> PartFuture<'n> {
        Box::pin(async {
            let left_out = add(&restore.previous, &restore.node).await?;
            restore.count_lost("old versions of profiles and lists", left_out);
            Ok(())
        })
    }
}

impl Copier for OldVersions {
    fn after_events<'t>(&'t mut self, transfer: &'t Transfer) -> PartFuture<'t> {
        Box::pin(async move {
            let Transfer { source, target, .. } = transfer;
            // The store of another relay keeps its own versions, and may have requests that the source lacks.
            let is_same_relay = transfer.has_same_key().await? == Some(true);
            let is_whole = match source.store.quarantine().zip(target.store.quarantine()) {
                Some((from, to)) if is_same_relay => copy_case(from, to, versions::CASE).await?,
                _ => add(source, target).await? == 0,
            };
            if !is_whole {
                transfer.omit(
                    "some old versions of profiles and lists were left out, because they are damaged or have no newer version",
                );
            }
            Ok(())
        })
    }
}

/// Offers the source's old versions to the target's store, which refuses the withdrawn ones. Returns the number of those
/// that it could not offer, because they are damaged or would become the current version.
async fn add(source: &Node, target: &Node) -> Result<usize, Error> {
    let Some((from, to)) = source.store.quarantine().zip(target.store.quarantine()) else {
        return Ok(0);
    };

    let mut left_out = 0;
    let mut after = 0;
    while let page @ [.., last] = &*from.read(versions::CASE, after, PageLimits::default()).await? {
        after = last.cursor;
        for old in page.iter().map(Held::event) {
            let Some(old) = old else {
                left_out += 1;
                continue;
            };
            if [source, target]
                .iter()
                .any(|node| node.settings().ban_hiding(&old).is_some())
            {
                continue;
            }

            let address = Filter::default().authors([old.pubkey()]).kinds([old.kind()]);
            let current = target.store.query([address].into()).await?;
            let rank = |event: Canonical<'_>| (event.created_at(), std::cmp::Reverse(event.id()));
            if current
                .iter()
                .all(|json| rank(Canonical::new(json)) < rank(Canonical::new(old.json())))
            {
                left_out += 1;
                continue;
            }

            // A command may not have the configuration that allows the author.
            let id = old.id();
            let rule: Arc<VersionRule> = Arc::new(move |event| event.id() == id);
            to.keep_versions(&rule);
            if let Outcome::Failed(reason) = target.store.insert(Arc::new(old)).await {
                return Err(Error::Engine(reason.into()));
            }
        }
    }
    Ok(left_out)
}
