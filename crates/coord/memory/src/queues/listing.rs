//! Lists and counts jobs across queues (CI-29).

use std::convert::Infallible;

use esker_coord_api::{JobCounts, JobList, JobListing, JobQuery, JobTable, ListedJob, MAX_SCANNED, Phase};

use super::{Jobs, Row};

impl Jobs {
    pub(crate) fn list(&self, query: &JobQuery, now: i64) -> JobListing {
        let is_selected = |Row { job, .. }: &Row| {
            query.queue.as_ref().is_none_or(|queue| job.queue == *queue)
                && (query.tenant.is_none() || job.tenant == query.tenant)
                && (query.key.is_none() || job.serial_key == query.key || job.unique_key == query.key)
        };

        let mut counts = JobCounts::default();
        let mut found = Vec::new();
        for table in JobTable::ALL {
            let states = query.states_in(table);
            let others = self
                .rows
                .values()
                .map(|row| (row, Phase::of(&row.job, now).into(), None));
            let done = self
                .done
                .values()
                .map(|done| (&done.row, JobList::Done, Some(done.done_at)));
            let selected = others
                .chain(done)
                .filter(|(row, state, _)| states.contains(state) && is_selected(row));

            if query.is_counted {
                selected
                    .clone()
                    .take(MAX_SCANNED)
                    .for_each(|(_, state, _)| counts.add(state, 1));
            }
            found.extend(selected.filter(|(row, ..)| query.ids().contains(&row.job.id)));
        }

        query.sort(&mut found, |(row, ..)| row.job.id);
        let load = |(row, state, done_at): (&Row, _, _)| {
            Ok::<_, Infallible>(ListedJob {
                job: row.job.clone(),
                state,
                done_at,
                progress: row.progress.clone(),
            })
        };
        let Ok(page) = query.page(found, load, counts);
        page
    }
}
