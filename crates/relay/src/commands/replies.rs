//! Held replies, as the commands of the program `esker` see and change them (RELAY-157).

use std::collections::BTreeSet;

use esker_events_api::audience::held::{self, HeldReplies};
use esker_nostr::{Event, EventFields as _, EventId, Filter};

use super::{Administration, CommandError};

const REPLIES_PER_COMMIT: usize = 250;

impl Administration {
    /// Starts to read the held replies.
    pub async fn held_replies(&self) -> Result<HeldReplies<'_>, CommandError> {
        Ok(HeldReplies::find(&*self.node.store).await?)
    }

    /// Makes these held replies public, or with `None` all of them, and returns their number.
    ///
    /// Replies that were held only because these are their parents become public too.
    pub async fn release_replies(&self, ids: Option<&[EventId]>) -> Result<u64, CommandError> {
        let store = &*self.node.store;
        let chosen = self.choose_replies(ids).await?;
        for part in chosen.chunks(REPLIES_PER_COMMIT) {
            held::release(store, part.to_vec()).await?;
        }
        held::settle(store).await?;
        Ok(chosen.len() as u64)
    }

    /// Deletes these held replies, or with `None` all of them, and returns their number.
    pub async fn discard_replies(&self, ids: Option<&[EventId]>) -> Result<u64, CommandError> {
        let chosen = self.choose_replies(ids).await?;
        let mut deleted = 0;
        for part in chosen.chunks(REPLIES_PER_COMMIT) {
            let filter = Filter::default().ids(part.iter().copied());
            deleted += self.node.store.delete([filter].into()).await?;
        }
        Ok(deleted)
    }

    /// Returns the given ids without duplicates, or with `None` those of all held replies. Fails for an id that is not held.
    async fn choose_replies(&self, ids: Option<&[EventId]>) -> Result<Vec<EventId>, CommandError> {
        // A reply whose parent has arrived in a room must go there, whatever the operator asks.
        held::settle(&*self.node.store).await?;

        let mut pages = self.held_replies().await?;
        let mut chosen = BTreeSet::new();
        while let Some(replies) = pages.next_page().await? {
            chosen.extend(replies.iter().map(Event::id));
        }

        if let Some(ids) = ids {
            if let Some(id) = ids.iter().find(|id| !chosen.contains(*id)) {
                return Err(CommandError::NotHeld(*id));
            }
            chosen = ids.iter().copied().collect();
        }
        Ok(chosen.into_iter().collect())
    }
}
