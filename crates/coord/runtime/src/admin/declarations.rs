//! What an app's code declares: the settings of queues, the options of their jobs, and schedules (CD-06, CQ-27).
//!
//! An app's workers store these when they start. The store records the app as an *owner* of each setting and schedule, and
//! several apps can own the same one. A setting that the code has dropped stays in effect until `remove_undeclared` gives it up.
//! `schedules/declared.rs` ends dropped schedules.

use std::{collections::BTreeMap, fmt};

use tokio_util::sync::CancellationToken;

use crate::{
    CheckedSchedule, Error, Gate, JobOptions, Name, NewJob, Owners, Queue, Result, Setting, SettingsChange,
    SettingsEdit, Store, UNNAMED, schedules::declared::DeclaredSchedules,
};

/// The queues and schedules in an app's code.
#[derive(Default)]
pub struct AppCode {
    queues: BTreeMap<String, QueueDeclaration>,
    schedules: Vec<CheckedSchedule>,
}

struct QueueDeclaration {
    queue: Queue,
    settings: SettingsChange,
    job_options: JobOptions,
}

impl AppCode {
    /// Adds a queue, with the options that its jobs get if their enqueuer omits them.
    pub fn add_queue(
        &mut self,
        queue: Queue,
        settings: SettingsChange,
        job_options: JobOptions,
    ) -> Result<()> {
        settings.check()?;
        let declaration = QueueDeclaration {
            job_options: job_options.into_declared()?,
            settings,
            queue,
        };
        self.queues
            .insert(declaration.queue.name().to_owned(), declaration);
        Ok(())
    }

    /// Adds a schedule, whose jobs get the options of `queue`.
    pub fn add_schedule(&mut self, queue: &Queue, name: &str, spec: &str, job: NewJob) -> Result<()> {
        self.schedules.push(queue.check_schedule(name, spec, job)?);
        Ok(())
    }

    /// Returns the app's stored settings that this code lacks.
    fn undeclared_settings(&self, app: &str, stored: &Owners) -> Vec<Undeclared> {
        let mut entries = Vec::new();
        for (name, (_, owners)) in &stored.queues {
            for setting in owners.of_app(app) {
                if (self.queues.get(name)).is_none_or(|declared| !setting.is_named_in(&declared.settings)) {
                    entries.push(Undeclared::Setting(Name::trusted(name.as_str()), setting));
                }
            }
        }
        entries
    }

    /// Gives up the app's settings and schedules that this code lacks, and returns those that were removed because they had
    /// no other owner.
    pub async fn remove_undeclared(&self, store: &Store, app: Option<&str>) -> Result<Vec<Undeclared>> {
        let reason = "it needs a name, to tell its entries from those of other apps";
        let app = Name::new(app.ok_or_else(|| Error::option("the app", reason))?)?.to_string();
        let engine = &store.engine;
        let stored = engine.owners().await?;

        let mut removed = Vec::new();
        for (name, options) in &stored.schedules {
            let name = Name::trusted(name.as_str());
            if options.declared_by.contains(&app)
                && self.schedules.iter().all(|schedule| schedule.name != name)
                && engine
                    .retract_schedule(name.clone(), app.clone(), options.declaration)
                    .await?
            {
                removed.push(Undeclared::Schedule(name));
            }
        }
        for entry in self.undeclared_settings(&app, &stored) {
            if let Undeclared::Setting(queue, setting) = &entry {
                // A setting is deleted when its last owner retracts it, and then has the value null.
                let edit = SettingsEdit::Retract(app.clone(), *setting);
                if setting
                    .value(&engine.edit_settings(queue.clone(), edit).await?)
                    .is_null()
                {
                    removed.push(entry);
                }
            }
        }
        Ok(removed)
    }
}

/// A stored entry of an app that its code no longer has.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Undeclared {
    /// The schedule with this name.
    Schedule(Name),
    /// A setting of this queue.
    Setting(Name, Setting),
}

impl fmt::Display for Undeclared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Schedule(name) => write!(f, "the schedule `{name}`"),
            Self::Setting(queue, setting) => write!(f, "the {} setting of `{queue}`", setting.as_str()),
        }
    }
}

/// Returns a note for each setting of the queue in which an operator's value overrides the declared one (WORK-32).
pub async fn override_warnings(queue: &Queue) -> Result<Vec<String>> {
    let mut stored = queue.engine.owners().await?;
    let (settings, owners) = stored.queues.remove(queue.name()).unwrap_or_default();

    let warnings = owners
        .overridden()
        .filter(|(setting, declared)| setting.value(&settings) != **declared)
        .map(|(setting, declared)| {
            format!(
                "the app's code sets {} to {}; your value applies until the code declares another",
                setting.as_str(),
                setting.format(declared)
            )
        });
    Ok(warnings.collect())
}

/// The declarations that a worker stored at its start.
pub struct Declarations {
    schedules: DeclaredSchedules,
    /// The app's stored settings that its code lacks.
    pub undeclared: Vec<Undeclared>,
}

impl Declarations {
    /// Stores what the code declares as the app's, and ends the schedules that it has dropped. Unchanged queues cost no write.
    pub async fn store(store: &Store, app: Option<&str>, code: AppCode) -> Result<Self> {
        app.map(Name::new).transpose()?;
        let app = app.unwrap_or(UNNAMED);
        let stored = store.engine.owners().await?;
        for declared in code.queues.values() {
            declared.store(app, &stored).await?;
        }

        let undeclared = code.undeclared_settings(app, &stored);
        let queues = code.queues.into_keys().collect();
        let mut schedules = DeclaredSchedules::new(store, app, queues, code.schedules, &stored);
        schedules.store(&stored).await?;
        schedules.end_dropped().await?;
        Ok(Self {
            schedules,
            undeclared,
        })
    }

    /// Runs all schedules of the store until `stop` is cancelled, and keeps the app's up to date meanwhile (CD-07).
    pub async fn run_schedules(self, stop: &CancellationToken) -> Result<()> {
        Box::pin(self.schedules.run(stop)).await
    }
}

/// What a declaration does to an earlier one of its queue.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Earlier {
    Replace,
    Keep,
}

/// Declares a handle's options for the jobs of its queue, as the start of a `Worker` does.
pub(crate) async fn declare_options(queue: &Queue, earlier: Earlier) -> Result<()> {
    let stored = queue.engine.owners().await?;
    let is_declared =
        (stored.queues.get(queue.name())).is_some_and(|(_, owners)| owners.job_options.is_some());
    if is_declared && earlier == Earlier::Keep {
        return Ok(());
    }
    let declaration = QueueDeclaration {
        queue: queue.clone(),
        settings: SettingsChange::new(),
        job_options: JobOptions::of_queue(queue.options()).into_declared()?,
    };
    declaration.store(UNNAMED, &stored).await
}

impl QueueDeclaration {
    async fn store(&self, app: &str, stored: &Owners) -> Result<()> {
        let queue = &self.queue;
        let edit = SettingsEdit::Declare(app.to_owned(), self.settings, Box::new(self.job_options.clone()));

        // Apply the edit to a copy first, to learn what it changes.
        let (settings, owners) = stored.queues.get(queue.name()).cloned().unwrap_or_default();
        let mut gate = Gate {
            settings,
            ..Gate::default()
        };
        let mut new_owners = owners.clone();
        new_owners.apply(&mut gate, &edit);

        for setting in Setting::named_in(&self.settings) {
            let old = setting.value(&settings);
            let new = setting.value(&gate.settings);
            if old != new && owners.is_set_by_operator(setting, &settings) {
                tracing::warn!(
                    queue = queue.name(),
                    "the app's code resets {} to {}, which an operator had set to {}",
                    setting.as_str(),
                    setting.format(&new),
                    setting.format(&old)
                );
            }
        }

        if gate.settings != settings || new_owners != owners {
            queue.engine.edit_settings(queue.name.clone(), edit).await?;
        }
        Ok(())
    }
}
