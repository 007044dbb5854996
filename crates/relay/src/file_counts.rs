//! The result of copying a store's uploaded files (RELAY-147).

/// The numbers of files in a folder that was given those of a store.
#[derive(Debug, Default, Clone, Copy)]
#[non_exhaustive]
pub struct FileCounts {
    /// Those that the folder has now.
    pub present: u64,
    /// Those of the present files that it lacked before.
    pub added: u64,
    /// Those that no source has intact.
    pub missing: u64,
}

impl FileCounts {
    /// Describes the problem if files are missing.
    pub fn problem(&self) -> Option<String> {
        let missing = self.missing;
        (missing > 0).then(|| {
            format!("{missing} of the uploaded files are missing or damaged; `esker check` names them")
        })
    }
}
