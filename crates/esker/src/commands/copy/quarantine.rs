//! The events that bans hide, so that a ban can still be undone in the copy (RELAY-35).

use std::{collections::HashSet, sync::Arc};

use esker_events_api::{
    Error, EventStore,
    quarantine::{Case, Destination, Held},
};

use crate::quarantine::each_page;

/// Makes the cases equal whose bans both stores have, which are those up to the change `equal_to`.
pub(super) async fn copy(
    source: &dyn EventStore,
    target: &dyn EventStore,
    equal_to: i64,
) -> Result<(), Error> {
    let (Some(source), Some(target)) = (source.quarantine(), target.quarantine()) else {
        return Ok(());
    };
    let (wanted, present) = (source.cases().await?, target.cases().await?);
    let differs =
        |case: &&Case| case.number <= equal_to && !(wanted.contains(case) && present.contains(case));
    let cases: HashSet<i64> = wanted
        .iter()
        .chain(&present)
        .filter(differs)
        .map(|case| case.number)
        .collect();
    for case in cases {
        let mut ids = HashSet::new();
        let put = async |page: Vec<Held>| {
            ids.extend(page.iter().map(|held| held.id));
            let events = page.iter().filter_map(Held::event).map(Arc::new);
            target.put(case, events.collect()).await
        };
        each_page(source, case, put).await?;
        let drop_others = async |page: Vec<Held>| {
            let others = page.iter().map(|held| held.id).filter(|id| !ids.contains(id));
            target
                .release(others.collect(), Destination::Nowhere)
                .await
                .map(drop)
        };
        each_page(target, case, drop_others).await?;
    }
    Ok(())
}
