//! Which jobs have the places of serial keys and tenants (CJ-12, CQ-16). They are derived from the rows of all queues that
//! share their keys (CJ-65).

use std::collections::{BTreeMap, BTreeSet};

use esker_coord_api::{Job, JobState, MAX_UNUSED_PLACES, Name};

use super::{Jobs, Row, SerialKey, Turn};

impl Row {
    /// The tenant and its limit. Only jobs that agree in both count together.
    fn tenant(&self) -> Option<(&String, i64)> {
        self.extras.tenant.as_ref().zip(self.extras.tenant_limit)
    }

    /// Makes the job compete for its tenant's places again.
    pub(super) fn lose_turn(&mut self) {
        if self.has_turn() {
            self.turn = Turn::Lost;
        }
    }
}

impl Jobs {
    /// The jobs that share their keys with those of a queue.
    fn sharing_keys(&self, queue: &Name) -> impl Iterator<Item = &Row> {
        let space = queue.key_space();
        self.rows
            .values()
            .filter(move |row| row.job.queue.key_space() == space)
    }

    /// The jobs that lack a place of their serial key or of their tenant.
    pub(super) fn waiting_for_others(&self, queue: &Name) -> BTreeSet<i64> {
        let behind_key = self.behind_serial_key(queue);
        &self.behind_tenant(queue, &behind_key) | &behind_key
    }

    /// The jobs that lack a place of their tenant. Those in `behind_key` wait for their serial key, and do not compete.
    fn behind_tenant(&self, queue: &Name, behind_key: &BTreeSet<i64>) -> BTreeSet<i64> {
        let has_no_turn = |row: &Row| row.job.state == JobState::Pending && !row.has_turn();

        let mut tenants: BTreeMap<_, Vec<&Row>> = BTreeMap::new();
        for row in self.sharing_keys(queue) {
            if let Some(tenant) = row.tenant()
                && row.job.state != JobState::Dead
                && !behind_key.contains(&row.job.id)
            {
                tenants.entry(tenant).or_default().push(row);
            }
        }

        // Jobs that run or have a turn keep their places, and the others follow by start time.
        let waiting = tenants.into_iter().flat_map(|((_, limit), mut rows)| {
            rows.sort_by_key(|row| (has_no_turn(row), row.job.run_at, row.job.id));
            rows.into_iter()
                .skip(usize::try_from(limit).unwrap_or(usize::MAX))
        });
        waiting
            .filter(|row| has_no_turn(row))
            .map(|row| row.job.id)
            .collect()
    }

    /// The jobs that cannot be claimed before others with their serial key have ended.
    fn behind_serial_key(&self, queue: &Name) -> BTreeSet<i64> {
        // For each key and limit: the number of jobs that have begun, and the jobs that have not.
        let mut keys: BTreeMap<&SerialKey, (usize, Vec<&Job>)> = BTreeMap::new();
        for row in self.sharing_keys(queue) {
            let Some(key) = &row.serial else { continue };
            let (started, open) = keys.entry(key).or_default();
            match row.job.state {
                JobState::Dead => *started += usize::from(row.holds_key()),
                JobState::Pending
                    if row.job.attempts == 0 && row.turn == Turn::NotGiven && !row.has_begun =>
                {
                    open.push(&row.job);
                }
                _ => *started += 1,
            }
        }

        // Jobs that have begun keep their places. The free ones go to the earliest other jobs, and the rest wait.
        let waiting = keys
            .into_iter()
            .flat_map(|(SerialKey { limit, .. }, (started, mut open))| {
                open.sort_by_key(|job| (job.run_at, job.id));
                let free = usize::try_from(*limit)
                    .unwrap_or(usize::MAX)
                    .saturating_sub(started);
                open.into_iter().skip(free).map(|job| job.id)
            });
        waiting.collect()
    }

    /// If a job waits for its serial key, the jobs that hold the key.
    pub(super) fn serial_holders(&self, row: &Row) -> Option<Vec<i64>> {
        let behind_key = self.behind_serial_key(&row.job.queue);
        let holders = self.sharing_keys(&row.job.queue).filter(|other| {
            other.serial == row.serial
                && !behind_key.contains(&other.job.id)
                && (other.job.state != JobState::Dead || other.holds_key())
        });
        behind_key
            .contains(&row.job.id)
            .then(|| holders.map(|other| other.job.id).collect())
    }

    /// If a job waits for its tenant, the jobs that have the tenant's places.
    pub(super) fn tenant_holders(&self, row: &Row) -> Option<Vec<i64>> {
        let behind_key = self.behind_serial_key(&row.job.queue);
        let behind_tenant = self.behind_tenant(&row.job.queue, &behind_key);
        let holders = self.sharing_keys(&row.job.queue).filter(|other| {
            other.tenant() == row.tenant()
                && other.job.state != JobState::Dead
                && !behind_key.contains(&other.job.id)
                && !behind_tenant.contains(&other.job.id)
        });
        behind_tenant
            .contains(&row.job.id)
            .then(|| holders.map(|other| other.job.id).collect())
    }

    /// The jobs of a queue that wait for their tenants, by start time.
    pub(super) fn lacking_tenant_place(&self, queue: &Name) -> Vec<&Row> {
        let waiting = self.behind_tenant(queue, &self.behind_serial_key(queue));
        let rows = waiting.iter().map(|id| &self.rows[id]);
        let mut rows: Vec<_> = rows.filter(|row| row.job.queue == *queue).collect();
        rows.sort_by_key(|row| row.job.run_at);
        rows
    }

    /// Maps each unclaimed holder in another queue to the first due job of this queue that waits for its place.
    fn takers(&self, queue: &Name, now: i64) -> BTreeMap<i64, i64> {
        let mut tenants = BTreeSet::new();
        let mut takers = BTreeMap::new();
        for taker in self.lacking_tenant_place(queue) {
            if taker.job.run_at <= now && tenants.insert(taker.tenant()) {
                let holders = self.tenant_holders(taker).into_iter().flatten();
                let unused = holders.filter(|id| {
                    let job = &self.rows[id].job;
                    job.state == JobState::Pending && job.queue != *queue
                });
                takers.extend(unused.map(|holder| (holder, taker.job.id)));
            }
        }
        takers
    }

    pub(super) fn unused_places(&self, queue: &Name, now: i64) -> Vec<i64> {
        self.takers(queue, now)
            .into_keys()
            .take(MAX_UNUSED_PLACES)
            .collect()
    }

    /// A taker gets a turn, with which it keeps the place until its claim ends (CQ-28).
    pub(super) fn take_places(&mut self, queue: &Name, holders: &[i64], now: i64) -> bool {
        let mut has_taken = false;
        for holder in holders {
            if let Some(taker) = self.takers(queue, now).get(holder) {
                self.rows.entry(*holder).and_modify(Row::lose_turn);
                self.rows
                    .entry(*taker)
                    .and_modify(|row| row.turn = Turn::Given { round: 1 });
                has_taken = true;
            }
        }
        has_taken
    }

    /// Returns a serial key that one of these new children shares with their parent or another ancestor (CP-05).
    pub(crate) fn inherited_key(&self, parent: i64, children: &[i64]) -> Option<String> {
        let key_of = |id: &i64| {
            let job = &self.rows.get(id)?.job;
            Some((job.serial_key.as_ref()?, job.queue.key_space()))
        };
        let ancestors = std::iter::successors(Some(parent), |job| Some(self.steps.parent(*job)?.job));
        let held: Vec<_> = ancestors.filter_map(|job| key_of(&job)).collect();
        let (key, _) = children
            .iter()
            .filter_map(key_of)
            .find(|key| held.contains(key))?;
        Some(key.clone())
    }
}
