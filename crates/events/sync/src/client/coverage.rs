//! The filters that a client's mirror has *covered*: each of their events is transferred or has a task (SYNC-04, SYNC-05).
//! The manual calls the saved form a checkpoint.
//!
//! When the app's filters change, the coverage tells which parts are new, so that only those are transferred in full.
//! A full comparison starts from an empty coverage, and so goes through all events again.
//!
//! A filter enters the coverage together with the tasks that transfer it, and both are saved in one write. Code that
//! cancels a task must take the task's part out of the coverage.

use std::{mem, slice, sync::Arc};

use esker_nostr::Filter;
use serde::{Deserialize, Serialize};

use super::sets;

/// The covered filters, and the times for checking them again. The stored field names must not change.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Coverage {
    /// The filters whose events, up to the last contact, are stored or have a task.
    #[serde(with = "filters_as_text")]
    downloaded: Vec<Filter>,
    /// The filters whose events, up to the mirror's position in the store's change log, were queued for upload or have
    /// a task.
    #[serde(with = "filters_as_text")]
    uploaded: Vec<Filter>,
    /// The start of the last full comparison, in unix seconds. `None` makes one due.
    pub(super) compared_at: Option<i64>,
    /// The time of an early full comparison, which retries the events that could not be transferred.
    pub(super) retry_at: Option<i64>,
    /// The number of comparisons in a row that have left such events. Each doubles the pause before `retry_at`.
    pub(super) retries: u32,
    /// The oldest and newest `created_at` of the stored events that did not come from this relay, and for which the
    /// relay must still be asked whether it has deletion requests.
    #[serde(rename = "unchecked")]
    pub(super) pending_lookup_range: Option<(i64, i64)>,
    /// True if a download was given up while the relay also refused to subscribe.
    /// A full comparison is then due once a subscription opens.
    pub(crate) was_locked_out: bool,
}

/// The requests that bring some download filters up to date.
#[derive(Default)]
pub(super) struct DownloadPlan {
    /// The parts of the filters that were never downloaded.
    pub(super) added: Vec<FilterAddition>,
    /// The filters that were downloaded before, wholly or in part. They need the events since the last contact.
    pub(super) resumed: Vec<Filter>,
}

/// A part of a filter that needs its whole history.
pub(super) struct FilterAddition {
    pub(super) part: Filter,
    /// The app's filter that `part` was cut from.
    pub(super) origin: Arc<Filter>,
}

/// Pairs each of `parts` with the `filter` that it was cut from.
fn additions(filter: &Filter, parts: Vec<Filter>) -> impl Iterator<Item = FilterAddition> {
    let origin = Arc::new(filter.clone());
    parts.into_iter().map(move |part| FilterAddition {
        part,
        origin: Arc::clone(&origin),
    })
}

impl Coverage {
    /// Returns the coverage for the start of a full comparison, in which no filter counts as transferred.
    pub(super) fn for_comparison(now: i64, retries: u32) -> Self {
        Self {
            compared_at: Some(now),
            retries,
            ..Self::default()
        }
    }

    pub(super) fn make_comparison_due(&mut self) {
        self.compared_at = None;
    }

    /// Records `wanted` as downloaded, and returns what must be fetched to make that true. The caller must add tasks
    /// for it.
    pub(super) fn cover_downloads(&mut self, wanted: &[Filter]) -> DownloadPlan {
        let before = mem::replace(&mut self.downloaded, wanted.to_vec());
        let mut plan = DownloadPlan::default();
        for filter in wanted {
            let missing = sets::difference(filter, &before);
            // Unless the whole filter is missing, some of it was downloaded before.
            if missing != slice::from_ref(filter) {
                plan.resumed.push(filter.clone());
            }
            plan.added.extend(additions(filter, missing));
        }
        plan
    }

    /// Narrows the downloaded filters to `wanted`, because the app may delete the events that it no longer wants.
    pub(super) fn forget_dropped(&mut self, wanted: &[Filter]) {
        let kept = self
            .downloaded
            .iter()
            .flat_map(|filter| sets::restrict(filter, wanted));
        self.downloaded = kept.collect();
    }

    /// Records `wanted` as uploaded, and returns the parts that are new. The caller must add tasks for them.
    pub(super) fn cover_uploads(&mut self, wanted: &[Filter]) -> Vec<FilterAddition> {
        let before = mem::replace(&mut self.uploaded, wanted.to_vec());
        wanted
            .iter()
            .flat_map(|filter| additions(filter, sets::difference(filter, &before)))
            .collect()
    }

    /// Forgets all downloads outside these filters, because a task with this origin was cancelled.
    pub(super) fn restrict_downloads(&mut self, wanted: &[Filter], origin: Option<&Filter>) {
        self.downloaded = restrict_all(&self.downloaded, wanted, origin);
    }

    /// Forgets all uploads outside these filters, because a task with this origin was cancelled.
    pub(super) fn restrict_uploads(&mut self, wanted: &[Filter], origin: Option<&Filter>) {
        self.uploaded = restrict_all(&self.uploaded, wanted, origin);
    }
}

/// Returns the parts of `filters` that still count as transferred, after a task with this `origin` was cancelled.
///
/// The caller replaces the task by its parts within `wanted`, so the filters are narrowed to `wanted` too. That works
/// only for a [plain](sets::is_plain) filter. Any other is dropped, unless `origin` shows that the task served a
/// different filter.
fn restrict_all(filters: &[Filter], wanted: &[Filter], origin: Option<&Filter>) -> Vec<Filter> {
    let is_unrelated = |filter| origin.is_some_and(|origin| sets::intersection(filter, origin).is_none());
    let kept = filters
        .iter()
        .filter(|filter| sets::is_plain(filter) || is_unrelated(filter));
    kept.flat_map(|filter| sets::restrict(filter, wanted)).collect()
}

/// Serialises filters as strings of their JSON.
mod filters_as_text {
    use esker_nostr::Filter;
    use serde::{Deserialize as _, Deserializer, Serializer};

    use crate::sync_position::parse_filter;

    pub(super) fn serialize<S: Serializer>(filters: &[Filter], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(filters.iter().map(ToString::to_string))
    }

    /// Skips a filter that cannot be read, so that its events are compared again.
    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Filter>, D::Error> {
        let texts = Vec::<String>::deserialize(deserializer)?;
        Ok(texts
            .iter()
            .filter_map(|text| parse_filter(text))
            .map(super::sets::normalise)
            .collect())
    }
}
