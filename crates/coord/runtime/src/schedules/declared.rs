//! The schedules in an app's code: a worker stores them, and ends those that its code has dropped (CD-06).
//!
//! A worker takes its own code for the newest, so the app's schedules that it finds at its start and does not declare are
//! *dropped*. It ends each of them once no live worker declares it. That cannot remove a schedule from under another worker:
//!
//! - A worker stores its schedules again after it has entered the registry, and after its entry may have lapsed.
//! - A removal reads the schedule before the registry, and the engine refuses it if the schedule was stored again since.

use std::{collections::BTreeSet, convert::Infallible, pin::pin, time::Duration};

use esker_db_api::{Instant, random, sleep};
use futures_util::{
    FutureExt as _,
    future::{Either, select},
    select_biased,
};
use tokio_util::sync::CancellationToken;

use crate::{
    CheckedSchedule, Error, Name, Owners, Result, ScheduleOptions, ScheduleQuery, Store, UNNAMED,
    WORKER_TTL_S, add_owner, channels,
    worker::presence::{Presence, RENEWAL_INTERVAL, declared_schedules},
};

/// The most queues that a schedule names in `app_queues`.
const MAX_APP_QUEUES: usize = 32;

/// How often to check the registry while another worker still declares a dropped schedule.
const DROPPED_INTERVAL: Duration = Duration::from_secs(2);

/// The time after which a worker looks for the store's first schedule without a wake.
const FIRST_SCHEDULE_INTERVAL: Duration = Duration::from_secs(30);

/// One app's schedules, as one worker's code has them.
pub(crate) struct DeclaredSchedules {
    store: Store,
    app: String,
    queues: BTreeSet<String>,
    declared: Vec<CheckedSchedule>,
    dropped: Vec<String>,
}

impl DeclaredSchedules {
    /// `stored` is what the store had before this worker has declared anything.
    pub(crate) fn new(
        store: &Store,
        app: &str,
        queues: BTreeSet<String>,
        declared: Vec<CheckedSchedule>,
        stored: &Owners,
    ) -> Self {
        let mut schedules = Self {
            store: store.clone(),
            app: app.to_owned(),
            queues,
            declared,
            dropped: Vec::new(),
        };
        let is_dropped = |(name, options): &(&String, &ScheduleOptions)| {
            !schedules.declares(name) && schedules.owner_in(name, options).is_some()
        };
        schedules.dropped = stored
            .schedules
            .iter()
            .filter(is_dropped)
            .map(|(name, _)| name.clone())
            .collect();
        schedules
    }

    fn declares(&self, name: &str) -> bool {
        self.declared
            .iter()
            .any(|schedule| schedule.name.as_str() == name)
    }

    /// Returns the name under which this app owns a stored schedule. Apps without a name are the same if they share a queue.
    fn owner_in(&self, name: &str, options: &ScheduleOptions) -> Option<&str> {
        let owners = &options.declared_by;
        if self.app != UNNAMED && owners.contains(&self.app) {
            return Some(&self.app);
        }
        // In Python and Node, a task's schedule has the name of its queue.
        let shares_queue = self.queues.contains(name) || !self.queues.is_disjoint(&options.app_queues);
        (owners.contains(UNNAMED) && shares_queue).then_some(UNNAMED)
    }

    /// Stores the declared schedules as the app's.
    pub(crate) async fn store(&self, stored: &Owners) -> Result<()> {
        for schedule in &self.declared {
            let name = schedule.name.as_str();
            let earlier = stored.schedules.get(name);
            let mut schedule = schedule.clone();
            schedule.may_change_queue = earlier.is_some_and(|earlier| self.owner_in(name, earlier).is_some());

            let options = &mut schedule.options;
            options.declared_by = earlier.map_or_default(|earlier| earlier.declared_by.clone());
            add_owner(&mut options.declared_by, &self.app);
            options.declaration = Some(random(|rng| rng.i64(..)));
            options.app_queues = self.queues.iter().take(MAX_APP_QUEUES).cloned().collect();
            options.app_queues.insert(schedule.queue.to_string());
            self.store.store_schedule(schedule).await?;
        }
        Ok(())
    }

    /// Ends the dropped schedules that no live worker declares.
    pub(crate) async fn end_dropped(&mut self) -> Result<()> {
        if self.dropped.is_empty() {
            return Ok(());
        }
        // This first look only saves reading the owners.
        let in_use = declared_schedules(&self.store).await?;
        if self.dropped.iter().all(|name| in_use.contains(name)) {
            return Ok(());
        }

        let stored = self.store.engine.owners().await?;
        let in_use = declared_schedules(&self.store).await?;
        let mut left = Vec::new();
        for name in &self.dropped {
            let Some(options) = stored.schedules.get(name) else {
                continue;
            };
            let Some(owner) = self.owner_in(name, options) else {
                continue;
            };
            let retract = || {
                let name = Name::trusted(name.as_str());
                self.store
                    .engine
                    .retract_schedule(name, owner.to_owned(), options.declaration)
            };
            if !in_use.contains(name) && retract().await? {
                tracing::warn!(
                    "the schedule `{name}` has ended, because the app's code no longer declares it"
                );
            } else {
                left.push(name.clone());
            }
        }
        self.dropped = left;
        Ok(())
    }

    /// Runs all schedules of the store until `stop` is cancelled, and keeps this app's up to date meanwhile (CD-07).
    pub(crate) async fn run(mut self, stop: &CancellationToken) -> Result<()> {
        let store = self.store.clone();
        let names = self.declared.iter().map(|schedule| schedule.name.to_string());
        let presence = Presence::of_schedules(store.engine.clone(), names.collect());

        let result = select_biased! {
            result = pin!(run_all_schedules(&store, stop).fuse()) => result,
            never = pin!(self.keep(&presence).fuse()) => match never {},
        };
        presence.leave().await;
        result
    }

    /// Keeps the worker's schedules in the registry, and ends the dropped ones.
    async fn keep(&mut self, presence: &Presence) -> Infallible {
        let mut renewed_at: Option<Instant> = None;
        loop {
            let is_due = renewed_at.is_none_or(|at| at.elapsed() >= RENEWAL_INTERVAL);
            let renewing = async {
                if is_due && !self.declared.is_empty() {
                    renewed_at = Some(self.renew(presence, renewed_at).await?);
                }
                self.end_dropped().await
            };
            let result = renewing.await;
            if let Err(error) = &result {
                tracing::debug!(error = error.report(), "could not update the worker's schedules");
            }
            let is_settled = result.is_ok() && self.dropped.is_empty();
            sleep(if is_settled {
                RENEWAL_INTERVAL
            } else {
                DROPPED_INTERVAL
            })
            .await;
        }
    }

    /// Returns the time from which the worker's entry counts.
    async fn renew(&self, presence: &Presence, renewed_at: Option<Instant>) -> Result<Instant> {
        let began = Instant::now();
        presence.renew().await?;
        let lifetime = Duration::from_secs(WORKER_TTL_S.unsigned_abs()).saturating_sub(RENEWAL_INTERVAL / 2);
        if renewed_at.is_none_or(|at| at.elapsed() >= lifetime) {
            self.store(&self.store.engine.owners().await?).await?;
        }
        Ok(began)
    }
}

/// Like [`Store::run_schedules`], but takes no lock until the store has a schedule, so that an idle worker writes nothing.
pub async fn run_all_schedules(store: &Store, stop: &CancellationToken) -> Result<()> {
    let waiting = async {
        loop {
            match wait_for_first_schedule(store).await {
                Err(error) if error.is_transient() => sleep(DROPPED_INTERVAL).await,
                result => return result,
            }
        }
    };
    stop.run_until_cancelled(waiting).await.transpose()?;
    store.run_schedules(stop.clone()).await
}

async fn wait_for_first_schedule(store: &Store) -> Result<()> {
    let mut wakes = store.engine.listen(channels::schedules()).await?;
    while store
        .schedules(ScheduleQuery::default().limit(1))
        .await?
        .is_empty()
    {
        if let Either::Left((None, _)) =
            select(pin!(wakes.recv()), pin!(sleep(FIRST_SCHEDULE_INTERVAL))).await
        {
            return Err(Error::Closed);
        }
    }
    Ok(())
}
