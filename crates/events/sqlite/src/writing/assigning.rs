//! Gives the events of a batch their audiences, and moves the stored events that get one (STORE-A01 to A03).

use std::sync::Arc;

use esker_db_sqlite::Error;
use esker_events_api::{
    Reason,
    audience::{Assignment, Lacking, Moved},
};
use esker_nostr::{Canonical, Event, EventFields as _};

use super::{
    Batch, EventResult, EventWriter,
    facts::FileFacts,
    remove::{parse_stored, remove},
};
use crate::audiences;

impl EventWriter {
    /// Returns the events with their audiences. The moves of the answers, and of the `lacking` events, are added to `batch`.
    pub(super) fn assign(
        &self,
        facts: &FileFacts<'_>,
        (events, lacking): (&[Arc<Event>], &Lacking),
        now: i64,
        batch: &mut Batch,
    ) -> Result<Vec<Arc<Event>>, Error> {
        let mut assignment = Assignment::new(events, lacking);
        let (targets, mut found, mut missing) = (assignment.targets(), Vec::new(), Vec::new());
        for id in targets.ids {
            match facts.json_of(id)? {
                Some(json) if Canonical::new(&json).audience().is_some() => {
                    found.push(Arc::new(parse_stored(json)?));
                }
                Some(_) => {}
                None => missing.push(id),
            }
        }
        for address in &targets.addresses {
            found.extend(
                read(facts, facts.at_address(address)?, true)?
                    .into_iter()
                    .map(|(_, event)| event),
            );
        }
        assignment.found(&found, audiences::of_removed(facts.sql, &missing)?);

        let named = lacking.ids().iter().filter_map(|id| facts.find(*id).transpose());
        assignment.offer(read(facts, named.collect::<Result<_, _>>()?, false)?);
        while let tags @ [_, ..] = &assignment.answers()[..] {
            let mut seqs = Vec::new();
            for (name, value) in tags {
                seqs.extend(facts.public_with_tag(self.secret.tag(*name, value))?);
            }
            assignment.offer(read(facts, seqs, false)?);
        }

        let (moved, events) = assignment.finish();
        for Moved { offset, from, to, .. } in moved {
            let mut done = EventResult::default();
            let (tally, changes) = (&mut done.tally, &mut done.changes);
            remove(
                facts.sql,
                self.secret,
                offset,
                &from,
                (Reason::Erased, now),
                tally,
                changes,
            )?;
            self.keep(facts.sql, facts.waiting.1, &to, None, &mut done)?;
            batch.take(done);
        }
        Ok(events)
    }
}

/// Those of some stored events that have an audience, or those that have none.
fn read(
    facts: &FileFacts<'_>,
    mut seqs: Vec<i64>,
    has_audience: bool,
) -> Result<Vec<(i64, Arc<Event>)>, Error> {
    seqs.sort_unstable();
    seqs.dedup();
    let mut events = Vec::new();
    for seq in seqs {
        let json = facts.vanishing.stored(facts.sql, seq)?;
        if let Some(json) = json.filter(|json| Canonical::new(json).audience().is_some() == has_audience) {
            events.push((seq, Arc::new(parse_stored(json)?)));
        }
    }
    Ok(events)
}
