//! What a client's mirror has already transferred. The ledger saves it together with the unfinished tasks.

use std::{mem, slice};

use esker_nostr::Filter;
use serde::{Deserialize, Serialize};

use super::sets;

/// The most dropped filters that are remembered, in case the app asks for them again.
const MAX_DROPPED: usize = 32;

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Checkpoint {
    /// The filters whose events, up to the last contact, are stored or have a task.
    #[serde(with = "filters_as_text")]
    downloaded: Vec<Filter>,
    /// The same for filters that are no longer in use, latest first.
    dropped: Vec<Dropped>,
    /// The filters whose events, up to the position in the log, have been offered or have a task.
    #[serde(with = "filters_as_text")]
    uploaded: Vec<Filter>,
    /// The start of the last full comparison, in unix seconds. `None` makes one due.
    pub(super) compared_at: Option<i64>,
    /// The time of an early comparison, if events were left out.
    pub(super) retry_at: Option<i64>,
    /// The comparisons in a row that have left out events.
    pub(super) retries: u32,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Dropped {
    #[serde(with = "filters_as_text")]
    filters: Vec<Filter>,
    contact: i64,
}

/// The requests that bring some download filters up to date.
#[derive(Default)]
pub(super) struct DownloadPlan {
    /// Filters that need their whole history.
    pub(super) added: Vec<Filter>,
    /// Filters that were complete at a time of contact.
    pub(super) resumed: Vec<(Filter, i64)>,
}

impl Checkpoint {
    /// The checkpoint at the start of a full comparison, which takes nothing for granted.
    pub(super) fn for_comparison(now: i64, retries: u32) -> Self {
        Self {
            compared_at: Some(now),
            retries,
            ..Self::default()
        }
    }

    /// Records the download filters, and returns what they lack. The caller must add tasks for that.
    pub(super) fn cover_downloads(&mut self, wanted: &[Filter], contact: i64) -> DownloadPlan {
        let mut plan = DownloadPlan::default();
        for filter in wanted {
            let mut missing = plan.resume(filter, &self.downloaded, contact);
            for dropped in &self.dropped {
                missing = missing
                    .iter()
                    .flat_map(|piece| plan.resume(piece, &dropped.filters, dropped.contact))
                    .collect();
            }
            plan.added.extend(missing);
        }

        let filters = mem::replace(&mut self.downloaded, wanted.to_vec());
        self.dropped.insert(0, Dropped { filters, contact });
        self.trim_dropped();
        plan
    }

    /// Forgets what is in use again. Ranges of time are ignored, since an app that moves its `since` forward
    /// may also delete the older events.
    fn trim_dropped(&mut self) {
        let timeless = |filter: &Filter| Filter {
            since: None,
            until: None,
            ..filter.clone()
        };
        let in_use: Vec<_> = self.downloaded.iter().map(timeless).collect();

        let mut room = MAX_DROPPED;
        self.dropped.retain_mut(|dropped| {
            let plain = dropped.filters.iter().filter(|filter| sets::is_plain(filter));
            dropped.filters = plain
                .flat_map(|filter| sets::difference(filter, &in_use))
                .take(room)
                .collect();
            room -= dropped.filters.len();
            !dropped.filters.is_empty()
        });
    }

    /// Records the upload filters, and returns what they add. The caller must add tasks for that.
    pub(super) fn cover_uploads(&mut self, wanted: &[Filter]) -> Vec<Filter> {
        let before = mem::replace(&mut self.uploaded, wanted.to_vec());
        wanted
            .iter()
            .flat_map(|filter| sets::difference(filter, &before))
            .collect()
    }

    /// Forgets all downloads outside these filters, because their tasks were cancelled.
    pub(super) fn restrict_downloads(&mut self, wanted: &[Filter]) {
        self.downloaded = restrict_all(&self.downloaded, wanted);
        self.dropped.clear();
    }

    /// Forgets all uploads outside these filters, because their tasks were cancelled.
    pub(super) fn restrict_uploads(&mut self, wanted: &[Filter]) {
        self.uploaded = restrict_all(&self.uploaded, wanted);
    }
}

/// Keeps only plain filters. The tasks of the others cannot be recognised once they are under way.
fn restrict_all(filters: &[Filter], wanted: &[Filter]) -> Vec<Filter> {
    let plain = filters.iter().filter(|filter| sets::is_plain(filter));
    plain.flat_map(|filter| sets::restrict(filter, wanted)).collect()
}

impl DownloadPlan {
    /// Resumes a filter if a part of it is `covered`, and returns the rest.
    fn resume(&mut self, filter: &Filter, covered: &[Filter], contact: i64) -> Vec<Filter> {
        let rest = sets::difference(filter, covered);
        if rest != slice::from_ref(filter) {
            self.resumed.push((filter.clone(), contact));
        }
        rest
    }
}

mod filters_as_text {
    use esker_nostr::Filter;
    use serde::{Deserialize as _, Deserializer, Serializer};

    use crate::ledger::parse_filter;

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
