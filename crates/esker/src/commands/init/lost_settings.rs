//! The settings of a replaced file that the new file lacks (RELAY-71).

use crate::config::Config;

/// The keys and tables that the old file sets and the new one loses.
pub(super) struct LostSettings {
    /// Those that the new file does not set.
    pub(super) dropped: Vec<&'static str>,
    /// Those to which it gives another value.
    pub(super) changed: Vec<&'static str>,
}

impl LostSettings {
    pub(super) fn between(old: &Config, new: &Config) -> Self {
        let (mut changed, dropped): (Vec<_>, _) = old
            .chosen()
            .partition(|name| new.chosen().any(|own| own == *name));
        let differences = old.differences(new);
        changed.retain(|name| differences.contains(name));
        Self { dropped, changed }
    }

    /// A sentence for each list that is not empty.
    pub(super) fn sentences(&self) -> impl Iterator<Item = String> {
        [
            ("Not carried over", &self.dropped),
            ("Set to a new value", &self.changed),
        ]
        .into_iter()
        .filter(|(_, names)| !names.is_empty())
        .map(|(label, names)| format!("{label}: {}.", names.join(", ")))
    }
}
