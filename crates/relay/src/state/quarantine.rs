//! Copies the quarantine, so that its events can still come back in the copy (RELAY-35).

use std::{
    collections::{BTreeSet, HashSet},
    sync::Arc,
};

use esker_events_api::{
    Error, PageLimits, Quarantine,
    quarantine::{Destination, Held},
};

/// Makes the cases equal that both stores know, which are those up to the record `equal_to`. Returns `false` if some
/// events are damaged.
pub(super) async fn copy(
    source: &dyn Quarantine,
    target: &dyn Quarantine,
    equal_to: i64,
) -> Result<bool, Error> {
    let mut is_whole = true;
    let cases = [source.cases().await?, target.cases().await?].concat();
    let cases: BTreeSet<i64> = cases.iter().map(|case| case.number).collect();
    for &case in cases.range(..=equal_to) {
        let mut others = HashSet::new();
        let mut after = 0;
        while let page @ [.., last] = &*target.read(case, after, PageLimits::default()).await? {
            after = last.cursor;
            others.extend(page.iter().map(|held| held.id));
        }
        after = 0;
        while let page @ [.., last] = &*source.read(case, after, PageLimits::default()).await? {
            after = last.cursor;
            let missing = page.iter().filter(|held| !others.remove(&held.id));
            let missing = missing
                .map(Held::event)
                .inspect(|event| is_whole &= event.is_some());
            let missing: Vec<_> = missing.flatten().map(Arc::new).collect();
            if !missing.is_empty() {
                target.put(case, missing).await?;
            }
        }
        // An event that has moved to an earlier case has left this one already.
        for ids in Vec::from_iter(others).chunks(500) {
            target.release(ids.to_vec(), Destination::Nowhere).await?;
        }
    }
    Ok(is_whole)
}
