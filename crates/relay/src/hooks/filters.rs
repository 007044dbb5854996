//! Remembers the filter that a hook had when an event arrived. A changed filter applies only to later events
//! (RELAY-52).
//!
//! A hook may lag behind the end of the change log when its filter changes.

use std::collections::BTreeMap;

use esker_events::{Turn, TurnError};
use esker_nostr::Filter;
use serde::{Deserialize, Serialize};

use super::Hook;
use crate::{node::Transfer, services::ServiceError};

const BLOB: &str = "relay.hooks.filters";

/// The filters of each hook, by name.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct FilterHistory(BTreeMap<String, Versions>);

#[derive(Serialize, Deserialize)]
struct Versions {
    /// The current filter, as JSON.
    present: String,
    /// The earlier filters, oldest first, each with the last offset to which it applied.
    former: Vec<(i64, String)>,
}

impl FilterHistory {
    pub(super) async fn read(turn: &mut Turn<'_>) -> Result<Self, TurnError> {
        let blob = turn.state(BLOB).await?.unwrap_or_default();
        Ok(serde_json::from_slice(&blob).unwrap_or_default())
    }

    pub(super) async fn save(&self, turn: &mut Turn<'_>) -> Result<(), ServiceError> {
        Ok(turn.save_state(BLOB, Some(serde_json::to_vec(self)?)).await?)
    }

    /// Records a hook's filter when the hook starts. `position` is the offset up to which the hook has read, and
    /// `end` is the log's end. If the filter has changed, the old one applies up to `end`.
    pub(super) fn note(&mut self, hook: &Hook, position: i64, end: i64) {
        let filter = hook.filter.to_string();
        let versions = self.0.entry(hook.name.clone()).or_insert_with(|| Versions {
            present: filter.clone(),
            former: Vec::new(),
        });
        if versions.present != filter {
            let former = std::mem::replace(&mut versions.present, filter);
            versions.former.push((end, former));
        }
        // Drop the filters whose events the hook has already read.
        versions.former.retain(|(until, _)| *until > position);
    }

    /// Returns the former filter that applied at an offset, or `None` if the present one applies.
    pub(super) fn at(&self, hook: &Hook, offset: i64) -> Option<Filter> {
        let former = &self.0.get(&hook.name)?.former;
        let (_, filter) = former.iter().find(|(until, _)| offset <= *until)?;
        Filter::parse(filter.as_bytes()).ok()
    }

    /// Copies the history when a relay's store is copied to another database. The same event has a different offset
    /// there, so each offset is translated.
    pub(super) async fn copy(transfer: &Transfer) -> Result<(), ServiceError> {
        let Some(mut history) = transfer.source.blob::<Self>(BLOB).await? else {
            return Ok(());
        };
        for (until, _) in history.0.values_mut().flat_map(|versions| &mut versions.former) {
            *until = transfer.translate_offset(*until).await?;
        }
        Ok(transfer.target.save_blob(BLOB, &history).await?)
    }
}
