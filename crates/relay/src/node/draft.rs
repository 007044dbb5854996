//! Changes of the settings that are decided in a write turn, and commit together with the relay's lists (RELAY-54).

use std::sync::Arc;

use esker_events::{Turn, TurnError};

use super::{ChangeError, Node, SETTINGS_STREAM, SettingsDiff, journal};
use crate::settings::{Record, Settings};

/// The settings inside a write turn, with the records that the turn has added so far.
pub(crate) struct SettingsDraft<'n> {
    node: &'n Node,
    /// The settings at the start of the turn.
    before: Arc<Settings>,
    /// The settings as they will be once `records` have committed.
    pub(crate) after: Settings,
    records: Vec<Record>,
}

impl<'n> SettingsDraft<'n> {
    /// Starts from the newest settings. The unused argument proves that the caller has a turn, which keeps other nodes
    /// from changing them.
    pub(crate) async fn begin(node: &'n Node, _: &mut Turn<'_>) -> Result<Self, TurnError> {
        node.read_changes().await?;
        let before = node.snapshot();
        Ok(Self {
            node,
            after: Settings::clone(&before),
            before,
            records: Vec::new(),
        })
    }

    /// Applies records to `after`, and keeps them for `finish` to write.
    pub(crate) fn add(&mut self, records: Vec<Record>) {
        for record in records {
            self.after.anticipate(record.clone());
            self.records.push(record);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// Signs and stores a new version of each list that no longer matches `after`. Returns the event kinds and names of
    /// those lists.
    pub(crate) async fn sign_lists(&self, turn: &mut Turn<'_>) -> Result<Vec<(u16, String)>, TurnError> {
        let diff = SettingsDiff {
            before: &self.before,
            after: &self.after,
            records: &self.records,
        };
        self.node
            .extensions
            .membership
            .sign_lists(self.node, turn, diff)
            .await
    }

    /// Writes the records and the lists in the turn, which the caller commits. Returns the first record's offset in the
    /// stream, or `None` without records.
    pub(crate) async fn finish(self, turn: &mut Turn<'_>) -> Result<Option<i64>, TurnError> {
        let events = journal::new_events(&self.records)?;
        let offsets = turn.effects().publish_batch(SETTINGS_STREAM, events).await?;
        self.sign_lists(turn).await?;
        Ok(offsets.first().copied())
    }
}

impl Node {
    /// Lets `decide` derive records from the newest settings in a write turn, and commits them with the lists. Returns
    /// the first record's number in the history that operators see, or 0 if there is none.
    ///
    /// If the store has no space for the lists, the records commit alone. The lists follow once there is space (RELAY-98).
    pub(crate) async fn change_in_turn(
        &self,
        decide: impl FnOnce(&Settings) -> Result<Vec<Record>, String>,
    ) -> Result<i64, ChangeError> {
        let mut turn = self.begin_short().await?;
        let mut draft = SettingsDraft::begin(self, &mut turn).await?;
        let records = decide(&draft.after).map_err(ChangeError::Invalid)?;
        draft.add(records.clone());

        let offset = match draft.finish(&mut turn).await {
            Ok(offset) => offset,
            Err(error) => {
                // Roll back, so that `publish` can append the records outside a turn.
                drop(turn);
                if !self.refresh_is_full().await {
                    return Err(error.into());
                }
                tracing::warn!("the store is full, so the relay's lists of members are out of date");
                return Ok(self.publish(records).await?);
            }
        };

        turn.commit().await?;
        Ok(self.number_of(offset).await?)
    }
}
