//! Warns of groups that let people whom the operator has not chosen read a closed relay, or upload files (RELAY-221).
//!
//! A `[[group]]` with `follows_of` includes everybody on those keys' follow lists. With `write = "allow"`, all of
//! them become allowed authors, who may also read and upload.

use super::{
    Config,
    sections::{Audience, Permission},
};

const REMEDY: &str = "to let them publish events and nothing else, set `write = \"only\"` for the group";

impl Config {
    /// The warning for each such group, with its remedy.
    pub(crate) fn wide_group_warnings(&self) -> Vec<(String, &'static str)> {
        let rights = match (self.policy.readers == Audience::Allowed, self.media.enabled) {
            (true, true) => "read this closed relay and upload files",
            (true, false) => "read this closed relay",
            (false, true) => "upload files",
            (false, false) => return Vec::new(),
        };

        let groups = self.groups.iter();
        groups
            .filter(|group| group.write == Permission::Allow && !group.follows_of.is_empty())
            .map(|group| {
                let name = &group.name;
                let warning =
                    format!("everybody whom a follow list puts into the group `{name}` may also {rights}");
                (warning, REMEDY)
            })
            .collect()
    }
}
