//! The result of copying a store's uploaded files (RELAY-147).

/// The numbers of files in a folder, after a store's files were copied into it.
#[derive(Debug, Default, Clone, Copy)]
#[non_exhaustive]
pub struct FileCounts {
    /// The files that the folder has now.
    pub present: u64,
    /// The present files that the folder lacked before.
    pub added: u64,
    /// The files of which no source has an intact copy.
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
