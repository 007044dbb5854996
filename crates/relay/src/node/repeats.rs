//! Leaves out the changes that are in force already, so that a repeated form records nothing (RELAY-260).

use super::{ChangeError, Node};
use crate::settings::{Change, Operator, Record, Settings, Target};

impl Node {
    /// Splits changes into the new ones, and those that are in force already. An invalid change counts as new.
    pub(crate) async fn split_repeats(
        &self,
        by: Operator,
        changes: Vec<Change>,
    ) -> Result<(Vec<Change>, Vec<Change>), ChangeError> {
        self.read_changes().await?;
        let settings = self.snapshot();
        let in_force = |change: &Change| {
            change
                .clone()
                .checked()
                .ok()
                .filter(|change| settings.stored.is_in_force(change))
        };

        // A moderator's ban does not hide an operator's event, so an admin's ban of that event is new.
        let bans = changes
            .iter()
            .filter_map(in_force)
            .filter(|change| change.denies() && settings.is_admin(by));
        let banned = self
            .find_all(bans.filter_map(|ban| Target::of(&ban)?.event()).collect())
            .await?;
        let is_still_shown = |change: &Change| {
            let event = Target::of(change)
                .and_then(Target::event)
                .and_then(|id| banned.get(&id));
            event.is_some_and(|event| settings.ban_hiding(event).is_none())
        };

        Ok(changes
            .into_iter()
            .partition(|change| in_force(change).is_none_or(|change| is_still_shown(&change))))
    }

    /// Like [`change_all`](Self::change_all), for the new changes of [`split_repeats`](Self::split_repeats). Returns
    /// `None` if another node has made all of them meanwhile, which only a relay with write turns notices.
    pub(crate) async fn change_once(
        &self,
        by: Operator,
        changes: Vec<Change>,
        others: Vec<Record>,
    ) -> Result<Option<i64>, ChangeError> {
        if !self.signs_lists() {
            return self.change_all(by, changes, others).await.map(Some);
        }

        let before = self.snapshot();
        let mut records = self.checked_records(by, changes).await?;
        let decide = |settings: &Settings| {
            records.retain(|record| {
                !matches!(record, Record::Change { change, .. }
                    if settings.stored.is_in_force(change) && !before.stored.is_in_force(change))
            });
            if !records.is_empty() {
                records.extend(others);
            }
            Ok(Record::together(records))
        };
        Ok(Some(self.change_in_turn(decide).await?).filter(|number| *number != 0))
    }
}
