//! Which apps have declared a queue's settings (CD-06).
//!
//! An *app* is a named program whose code *declares* settings and schedules, and thereby becomes one of their *owners*.
//! Owners let a worker warn of, and remove, the entries that its code no longer declares. An *operator* who changes a
//! setting by hand *overrides* the declaration until the app declares another value.
//!
//! Engines store this in the queue's JSON column `options`, under the names `owners`, `overridden` and `job_options`.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use crate::{Gate, JobOptions, QueueSettings, SettingsChange, schedules::schedule::ScheduleOptions};

/// The owner that represents all apps without a name. Such an app is warned of entries that it no longer declares, but
/// cannot remove them.
pub const UNNAMED: &str = "";

/// Adds an app to the owners of an entry. It takes the place of the unnamed app, which may be the same app
/// before it was given a name.
pub fn add_owner(owners: &mut BTreeSet<String>, app: &str) {
    owners.remove(UNNAMED);
    owners.insert(app.to_owned());
}

/// A setting that an app can declare.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Setting {
    /// [`QueueSettings::concurrency`].
    Concurrency,
    /// [`QueueSettings::rate`].
    Rate,
    /// [`QueueSettings::fair`].
    Fair,
    /// [`QueueSettings::keep_done_s`].
    KeepDone,
    /// [`QueueSettings::keep_dead_s`].
    KeepDead,
}

impl Setting {
    const ALL: [Self; 5] = [
        Self::Concurrency,
        Self::Rate,
        Self::Fair,
        Self::KeepDone,
        Self::KeepDead,
    ];

    /// The name in a declaration, and in the stored owners.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Concurrency => "concurrency",
            Self::Rate => "rate",
            Self::Fair => "fair",
            Self::KeepDone => "keep_done",
            Self::KeepDead => "keep_dead",
        }
    }

    /// The settings that a change sets.
    pub fn named_in(change: &SettingsChange) -> impl Iterator<Item = Self> {
        Self::ALL
            .into_iter()
            .filter(move |setting| setting.is_named_in(change))
    }

    /// Returns whether `change` sets or removes this setting.
    pub fn is_named_in(self, change: &SettingsChange) -> bool {
        match self {
            Self::Concurrency => change.concurrency.is_some(),
            Self::Rate => change.rate.is_some(),
            Self::Fair => change.fair.is_some(),
            Self::KeepDone => change.keep_done_s.is_some(),
            Self::KeepDead => change.keep_dead_s.is_some(),
        }
    }

    fn leave_out_of(self, change: &mut SettingsChange) {
        match self {
            Self::Concurrency => change.concurrency = None,
            Self::Rate => change.rate = None,
            Self::Fair => change.fair = None,
            Self::KeepDone => change.keep_done_s = None,
            Self::KeepDead => change.keep_dead_s = None,
        }
    }

    /// Its value, or null for the default.
    pub fn value(self, settings: &QueueSettings) -> Value {
        match self {
            Self::Concurrency => json!(settings.concurrency),
            Self::Rate => json!(settings.rate),
            Self::Fair => json!(settings.fair.then_some(true)),
            Self::KeepDone => json!(settings.keep_done_s),
            Self::KeepDead => json!(settings.keep_dead_s),
        }
    }

    /// Formats a [value](Self::value) as `esker queue configure` takes it.
    pub fn format(self, value: &Value) -> String {
        match (self, value) {
            (Self::Fair, Value::Null) => "false".to_owned(),
            (Self::KeepDead, Value::Null) => "forever".to_owned(),
            (_, Value::Null) => "none".to_owned(),
            (Self::Rate, _) => format!("{}/{}s", value["jobs"], value["seconds"]),
            (Self::KeepDone | Self::KeepDead, _) => format!("{value}s"),
            (Self::Concurrency | Self::Fair, _) => value.to_string(),
        }
    }

    /// Returns the change that resets this setting to its default.
    fn removal(self) -> SettingsChange {
        let change = SettingsChange::new();
        match self {
            Self::Concurrency => change.concurrency(None),
            Self::Rate => change.no_rate(),
            Self::Fair => change.fair(false),
            Self::KeepDone => change.keep_done(None),
            Self::KeepDead => change.keep_dead(None),
        }
    }
}

/// A change of a queue's settings and of their owners.
#[derive(Debug, Clone)]
pub enum SettingsEdit {
    /// An operator's change. It overrides the declarations of the settings that it names, which then have no owner.
    Configure(SettingsChange),
    /// This app becomes an owner of the settings that the change names, and replaces the options for the queue's jobs.
    Declare(String, SettingsChange, Box<JobOptions>),
    /// This app gives a setting up. The setting is removed if the app was its only owner.
    Retract(String, Setting),
}

/// The owners of one queue's settings.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SettingOwners {
    /// The declarations that are in effect.
    owned: BTreeMap<Setting, Ownership>,
    /// The declarations that an operator has replaced (WORK-32).
    overridden: BTreeMap<Setting, Ownership>,
    /// The options of jobs that the worker with the latest start has declared (CQ-27).
    pub job_options: Option<Box<JobOptions>>,
}

/// The declaration of one setting, and the apps that have made it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
struct Ownership {
    apps: BTreeSet<String>,
    /// The declared value.
    value: Value,
}

impl SettingOwners {
    /// Reads the owners from a queue's stored options. If those are damaged, nothing has an owner.
    pub fn from_options(options: Option<&str>) -> Self {
        let mut stored = members(options);
        let job_options = stored.remove("job_options").unwrap_or_default();
        let mut read = |name: &str| -> BTreeMap<Setting, Ownership> {
            serde_json::from_value(stored.remove(name).unwrap_or_default()).unwrap_or_default()
        };

        Self {
            owned: read("owners"),
            overridden: read("overridden"),
            job_options: serde_json::from_value(job_options).unwrap_or_default(),
        }
    }

    /// Returns the stored options `earlier` with these owners. An empty map is written as null.
    pub fn to_options(&self, earlier: Option<&str>) -> String {
        let mut options = members(earlier);
        for (name, entries) in [("owners", &self.owned), ("overridden", &self.overridden)] {
            options.insert(name.to_owned(), json!((!entries.is_empty()).then_some(entries)));
        }
        let mut job_options = json!(self.job_options);
        if let Value::Object(members) = &mut job_options {
            members.retain(|_, value| !value.is_null());
        }
        options.insert("job_options".to_owned(), job_options);
        Value::Object(options).to_string()
    }

    /// Applies an edit to these owners, and to the queue's settings, which `gate` holds.
    pub fn apply(&mut self, gate: &mut Gate, edit: &SettingsEdit) {
        match edit {
            SettingsEdit::Configure(change) => {
                gate.change(change);
                for setting in Setting::named_in(change) {
                    self.overridden.extend(self.owned.remove_entry(&setting));
                }
            }
            SettingsEdit::Declare(app, change, job_options) => {
                self.job_options = (**job_options != JobOptions::default()).then(|| job_options.clone());
                self.declare(gate, app, change);
            }
            SettingsEdit::Retract(app, setting) => {
                if let Some(owned) = self.owned.get_mut(setting)
                    && owned.apps.remove(app)
                    && owned.apps.is_empty()
                {
                    self.owned.remove(setting);
                    gate.change(&setting.removal());
                }
            }
        }
    }

    fn declare(&mut self, gate: &mut Gate, app: &str, change: &SettingsChange) {
        let mut declared = *gate;
        declared.change(change);

        // An override lasts while the app declares the value that the operator has replaced.
        let mut written = *change;
        self.overridden.retain(|setting, replaced| {
            if !setting.is_named_in(change) {
                replaced.apps.remove(app);
                return !replaced.apps.is_empty();
            }
            let lasts = replaced.value == setting.value(&declared.settings);
            if lasts {
                add_owner(&mut replaced.apps, app);
                setting.leave_out_of(&mut written);
            }
            lasts
        });

        gate.change(&written);
        for setting in Setting::named_in(&written) {
            let owned = self.owned.entry(setting).or_default();
            owned.value = setting.value(&gate.settings);
            add_owner(&mut owned.apps, app);
        }
        // A setting that has its default value needs no owner.
        self.owned.retain(|_, owned| !owned.value.is_null());
    }

    /// Returns `true` if an operator has overridden the setting, or if it has no owner and is not at its default.
    pub fn is_set_by_operator(&self, setting: Setting, settings: &QueueSettings) -> bool {
        self.overridden.contains_key(&setting)
            || !(self.owned.contains_key(&setting) || setting.value(settings).is_null())
    }

    /// Returns the settings that an operator has taken over, with their declared values.
    pub fn overridden(&self) -> impl Iterator<Item = (Setting, &Value)> {
        self.overridden
            .iter()
            .map(|(setting, declared)| (*setting, &declared.value))
    }

    /// Returns the settings that this app owns.
    pub fn of_app(&self, app: &str) -> Vec<Setting> {
        let own = self.owned.iter().filter(|(_, owned)| owned.apps.contains(app));
        own.map(|(setting, _)| *setting).collect()
    }
}

/// Parses stored options as a JSON object. Missing or damaged options give an empty one.
fn members(options: Option<&str>) -> Map<String, Value> {
    options
        .and_then(|json| serde_json::from_str(json).ok())
        .unwrap_or_default()
}

/// The entries of a store that can have owners.
#[derive(Debug, Clone, Default)]
pub struct Owners {
    /// The settings of each queue that has any.
    pub queues: BTreeMap<String, (QueueSettings, SettingOwners)>,
    /// The options of each schedule.
    pub schedules: BTreeMap<String, ScheduleOptions>,
}
