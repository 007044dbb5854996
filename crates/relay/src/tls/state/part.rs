//! Copies and restores the stored certificates along with the rest of the relay's state.

use esker_events_api::Error;

use super::{BLOB, Entries, RETRY_BLOB};
use crate::node::{Copier, Item, Node, Part, PartFuture, Restore, Transfer};

/// Makes the certificates follow the store when it is copied or restored, because an authority issues only a few.
pub(crate) struct CertificateState;

impl CertificateState {
    /// Drops the certificates and the accounts, whose keys may have leaked.
    pub(crate) async fn forget(node: &Node) -> Result<(), Error> {
        node.store.log().save_state(BLOB.to_owned(), None).await
    }
}

/// Copies the entries of `from` that `to` lacks, or has in an older version.
async fn take_newer(from: &Node, to: &Node) -> Result<(), Error> {
    let mut entries: Entries = to.blob(BLOB).await?.unwrap_or_default();
    let mut newer: Entries = from.blob(BLOB).await?.unwrap_or_default();
    newer.retain(|key, entry| entries.get(key).is_none_or(|own| own.saved_at < entry.saved_at));
    if newer.is_empty() {
        return Ok(());
    }
    entries.extend(newer);
    to.save_blob(BLOB, &entries).await
}

impl Part for CertificateState {
    fn owns(&self, item: Item<'_>) -> bool {
        matches!(item, Item::Blob(BLOB | RETRY_BLOB))
    }

    fn copier(&self) -> Option<Box<dyn Copier>> {
        Some(Box::new(Self))
    }

    fn carry_over<'n>(&'n self, restore: &'n Restore) -> PartFuture<'n> {
        Box::pin(async move { Ok(take_newer(&restore.previous, &restore.node).await?) })
    }
}

impl Copier for CertificateState {
    fn after_events<'t>(&'t mut self, transfer: &'t Transfer) -> PartFuture<'t> {
        Box::pin(async move { Ok(take_newer(&transfer.source, &transfer.target).await?) })
    }
}
