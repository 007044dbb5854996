//! The errors of a configuration, and the suggestion for an unknown key.

use super::{Origin, keys::Key};
use crate::{
    exit::Usage,
    suggestion::{did_you_mean, nearest},
};

/// All errors of a configuration, so that the user can correct them at once.
#[derive(Debug, Default)]
pub(super) struct Problems(pub(super) Vec<String>);

impl Problems {
    pub(super) fn into_result(self) -> Result<(), Usage> {
        if self.0.is_empty() {
            Ok(())
        } else {
            // The indentation aligns further lines with the text after `error: `.
            Err(Usage(self.0.join("\n       ")))
        }
    }

    /// Adds the error for an unknown key, with the key that was probably meant.
    pub(super) fn add_unknown_key(&mut self, keys: &[Key], origin: &Origin, name: &str) {
        // The name may be right, but without its section or in a wrong one.
        let (section, bare) = name.rsplit_once('.').unwrap_or(("", name));
        let namesakes = keys.iter().filter(|key| key.section_and_name().1 == bare);
        // Among the keys with the same last part, one whose section resembles the given one comes
        // first, then one without a section, and then the smallest edit distance.
        let lowest_wins = |key: &&Key| {
            let is_misspelt = nearest(section, [key.section_and_name().0.to_owned()].into_iter()).is_some();
            (
                !is_misspelt,
                key.name != bare,
                strsim::damerau_levenshtein(name, key.name),
            )
        };
        let near = namesakes
            .min_by_key(lowest_wins)
            .map(|key| key.name.to_owned())
            .or_else(|| nearest(name, keys.iter().map(|key| key.name.to_owned())));

        let is_misplaced = matches!(origin, Origin::File(..)) && near.as_deref() == Some(bare);
        let hint = if is_misplaced {
            format!("; `{bare}` belongs to no section, so move it above the first `[section]` of the file")
        } else if bare.contains("cache") {
            "; remove it, because `memory_mib` sizes all caches".to_owned()
        } else {
            did_you_mean(near)
        };
        self.0.push(format!("{origin}: unknown key `{name}`{hint}"));
    }
}
