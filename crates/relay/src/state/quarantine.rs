//! Copies the quarantine, so that its events can still come back in the copy (RELAY-35).

use std::{
    collections::{BTreeSet, HashSet},
    sync::Arc,
};

use esker_events_api::{
    Error, PageLimits, Quarantine,
    quarantine::{Destination, Held},
};

/// Makes the target's cases equal to the source's. Returns `false` if some events are damaged, and were left
/// out.
///
/// A case has the number of its record, and the records of the two stores are equal only up to `equal_to`. So later
/// cases are not copied.
pub(super) async fn copy(
    source: &dyn Quarantine,
    target: &dyn Quarantine,
    equal_to: i64,
) -> Result<bool, Error> {
    let mut is_whole = true;
    let cases = [source.cases().await?, target.cases().await?].concat();
    let cases: BTreeSet<i64> = cases.iter().map(|case| case.number).collect();

    for &case in cases.range(..=equal_to) {
        is_whole &= copy_case(source, target, case).await?;
    }
    Ok(is_whole)
}

/// Does the same for one case.
pub(super) async fn copy_case(
    source: &dyn Quarantine,
    target: &dyn Quarantine,
    case: i64,
) -> Result<bool, Error> {
    let mut is_whole = true;
    // This starts with all ids in the target's case, and loses each id that the source has too.
    let mut only_in_target = HashSet::new();
    let mut after = 0;
    while let page @ [.., last] = &*target.read(case, after, PageLimits::default()).await? {
        after = last.cursor;
        only_in_target.extend(page.iter().map(|held| held.id));
    }

    after = 0;
    while let page @ [.., last] = &*source.read(case, after, PageLimits::default()).await? {
        after = last.cursor;
        // Copy the events that the target lacks.
        let missing = page.iter().filter(|held| !only_in_target.remove(&held.id));
        let missing = missing
            .map(Held::event)
            .inspect(|event| is_whole &= event.is_some());
        let missing: Vec<_> = missing.flatten().map(Arc::new).collect();
        if !missing.is_empty() {
            target.put(case, missing).await?;
        }
    }

    // The remaining events have left the source's case, so releasing them to `Nowhere` deletes them. An event
    // that has moved to an earlier case is safe: the copy of that case has already moved it in the target.
    for ids in Vec::from_iter(only_in_target).chunks(500) {
        target.release(ids.to_vec(), Destination::Nowhere).await?;
    }
    Ok(is_whole)
}
