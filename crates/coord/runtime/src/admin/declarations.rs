//! The settings and schedules that an app's code declares, and those that it has stopped declaring (CD-06).
//!
//! An app's workers *declare* the queue settings and schedules in its code when they start. The store records the app
//! as an *owner* of each such *entry*, and several apps can own the same one. An entry that the code has dropped stays
//! in effect until `remove_undeclared` gives it up. An operator may override a declared setting, but the next
//! declaration resets it.

use std::fmt;

use crate::{
    Error, Gate, Name, NewJob, Owners, Queue, QueueSettings, Result, Setting, SettingsChange, SettingsEdit,
    Store, UNNAMED, add_owner,
};

/// What an app's code says about one queue.
pub struct QueueDeclaration {
    queue: Queue,
    settings: SettingsChange,
    schedules: Vec<DeclaredSchedule>,
}

/// A schedule in an app's code, which enqueues `job` at the times of `spec`: an interval or a cron expression.
struct DeclaredSchedule {
    /// The queue with the options of the schedule's jobs.
    queue: Queue,
    name: String,
    spec: String,
    job: NewJob,
}

impl QueueDeclaration {
    /// Declares a queue without schedules.
    pub fn new(queue: Queue, settings: SettingsChange) -> Self {
        Self {
            queue,
            settings,
            schedules: Vec::new(),
        }
    }

    /// Adds a schedule, whose jobs get the options of `queue`.
    pub fn add_schedule(&mut self, queue: Queue, name: &str, spec: &str, job: NewJob) {
        self.schedules.push(DeclaredSchedule {
            queue,
            name: name.to_owned(),
            spec: spec.to_owned(),
            job,
        });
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

/// Returns a warning for each setting of the queue that a worker's start will reset (WORK-32).
pub async fn override_warnings(queue: &Queue) -> Result<Vec<String>> {
    let mut stored = queue.engine.owners().await?;
    let (settings, owners) = stored.queues.remove(queue.name()).unwrap_or_default();

    let warnings = owners
        .overridden()
        .filter(|(setting, declared)| setting.value(&settings) != **declared)
        .map(|(setting, declared)| {
            format!(
                "the next start of a worker resets {} to {}; to keep your value, change the app's code too",
                setting.as_str(),
                setting.format(declared)
            )
        });
    Ok(warnings.collect())
}

/// Declares and retracts the entries of one app.
pub struct Declarations {
    store: Store,
    /// The app's name, or `UNNAMED`, which all apps without a name share.
    app: String,
    /// All settings and schedules with their owners, as `read` has found them. Later writes do not update this.
    stored: Owners,
}

impl Declarations {
    /// Reads the entries of all queues at once.
    pub async fn read(store: &Store, app: Option<&str>) -> Result<Self> {
        // Only validates the name.
        app.map(Name::new).transpose()?;
        Ok(Self {
            store: store.clone(),
            app: app.unwrap_or(UNNAMED).to_owned(),
            stored: store.0.owners().await?,
        })
    }

    /// Stores a queue's settings and schedules as the app's, and returns all its settings. Unchanged settings cost no write.
    pub async fn declare(&self, declared: &QueueDeclaration) -> Result<QueueSettings> {
        let queue = &declared.queue;
        declared.settings.check()?;
        let edit = SettingsEdit::Declare(self.app.clone(), declared.settings);

        // Apply the edit to a copy first, to learn what it changes. `before` and `after` are the owners of the
        // settings. `apply` edits settings inside a `Gate`, whose other fields do not matter here.
        let (mut settings, before) = self.stored.queues.get(queue.name()).cloned().unwrap_or_default();
        let mut gate = Gate {
            settings,
            ..Gate::default()
        };
        let mut after = before.clone();
        after.apply(&mut gate, &edit);

        for setting in Setting::named_in(&declared.settings) {
            let old = setting.value(&settings);
            let new = setting.value(&gate.settings);
            if old != new && before.is_set_by_operator(setting, &settings) {
                tracing::warn!(
                    queue = queue.name(),
                    "the app's code resets {} to {}, which an operator had set to {}",
                    setting.as_str(),
                    setting.format(&new),
                    setting.format(&old)
                );
            }
        }

        // `store.0` is the storage engine.
        if gate.settings != settings || after != before {
            settings = self.store.0.edit_settings(queue.name.clone(), edit).await?;
        }

        for DeclaredSchedule {
            queue,
            name,
            spec,
            job,
        } in &declared.schedules
        {
            let stored = self.stored.schedules.get(name);
            let mut apps = stored
                .map(|options| options.declared_by.clone())
                .unwrap_or_default();
            add_owner(&mut apps, &self.app);
            queue.schedule_for(apps, name, spec, job.clone()).await?;
        }
        Ok(settings)
    }

    /// Returns the app's entries that are missing from its code. `code` must have all of its queues.
    pub fn undeclared(&self, code: &[QueueDeclaration]) -> Vec<Undeclared> {
        let find = |name: &str| code.iter().find(|declared| declared.queue.name() == name);
        let mut entries = Vec::new();

        for (name, options) in &self.stored.schedules {
            if options.declared_by.contains(&self.app)
                && code
                    .iter()
                    .flat_map(|declared| &declared.schedules)
                    .all(|schedule| schedule.name != *name)
            {
                entries.push(Undeclared::Schedule(Name::trusted(name.as_str())));
            }
        }

        for (name, (_, owners)) in &self.stored.queues {
            for setting in owners.of_app(&self.app) {
                if find(name).is_none_or(|declared| !setting.is_named_in(&declared.settings)) {
                    entries.push(Undeclared::Setting(Name::trusted(name.as_str()), setting));
                }
            }
        }
        entries
    }

    /// Gives up the [undeclared](Self::undeclared) entries, and returns those that were removed because they had no other owner.
    pub async fn remove_undeclared(&self, code: &[QueueDeclaration]) -> Result<Vec<Undeclared>> {
        if self.app == UNNAMED {
            return Err(Error::option(
                "the app",
                "it needs a name, to tell its entries from those of other apps",
            ));
        }

        let engine = &self.store.0;
        let mut removed = Vec::new();
        for entry in self.undeclared(code) {
            // The engine deletes an entry when its last owner retracts it. A deleted setting has the value null.
            let is_removed = match entry.clone() {
                Undeclared::Schedule(name) => engine.retract_schedule(name, self.app.clone()).await?,
                Undeclared::Setting(queue, setting) => {
                    let edit = SettingsEdit::Retract(self.app.clone(), setting);
                    setting.value(&engine.edit_settings(queue, edit).await?).is_null()
                }
            };
            removed.extend(is_removed.then_some(entry));
        }
        Ok(removed)
    }
}
