//! Counts the events that a ban would hide, or that a purge would delete.

use esker_nostr::Filter;

use super::{filters_for, target_of};
use crate::{node::Node, settings::Target};

/// Counts the stored events that a ban of these targets would hide. Returns `None` if they have more than
/// `most` events.
pub(crate) async fn count(
    node: &Node,
    targets: &[Target],
    most: Option<u64>,
) -> std::result::Result<Option<u64>, esker_events_api::Error> {
    // One event beyond `most` is enough to show that there are too many.
    let limit = most.map(|most| most + 1);
    let all = filters_for(targets).map(|filter| Filter { limit, ..filter });
    let requests = all
        .clone()
        .map(|filter| filter.kinds([esker_nostr::kind::DELETION, esker_nostr::kind::VANISH]));

    let all = node.store.count(all.into()).await?;
    if most.is_some_and(|most| all > most) {
        return Ok(None);
    }
    // No ban hides a deletion request or a request to vanish.
    Ok(Some(all.saturating_sub(node.store.count(requests.into()).await?)))
}

/// The number of hidden events that purging these cases would delete.
pub(crate) async fn count_held(
    node: &Node,
    numbers: &[i64],
) -> std::result::Result<u64, esker_events_api::Error> {
    let mut events = 0;
    for &case in numbers {
        let is_unmoved = {
            let stored = &node.settings().stored;
            stored.pending.contains_key(&case) || stored.deferred.contains_key(&case)
        };
        events += match target_of(node, case) {
            Some(Target::Event(id)) => node.find(id).await?.map_or(0, |_| 1),
            // Some of the author's events may still be in the store.
            Some(author) if is_unmoved => {
                case_size(node, case).await? + count(node, &[author], None).await?.unwrap_or_default()
            }
            _ => case_size(node, case).await?,
        };
    }
    Ok(events)
}

pub(super) async fn case_size(node: &Node, case: i64) -> std::result::Result<u64, esker_events_api::Error> {
    match node.store.quarantine() {
        Some(quarantine) => quarantine.size(case).await,
        None => Ok(0),
    }
}
