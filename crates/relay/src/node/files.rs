//! What moderation needs to know about uploaded files. The node asks its parts, because uploads are an optional feature.

use esker_nostr::{EventId, PublicKey};

use super::Node;
use crate::settings::{Change, Subject, Target};

/// What operators see of an uploaded file. It is banned like an event, with its hash as the id.
#[derive(Debug, Clone)]
pub(crate) struct FileFacts {
    pub(crate) hash: EventId,
    pub(crate) media_type: String,
    pub(crate) size: u64,
    /// The keys that have uploaded it.
    pub(crate) owners: Vec<PublicKey>,
    /// The time of its first upload.
    pub(crate) uploaded_at: i64,
    /// True if it is banned, or all its owners are.
    pub(crate) is_hidden: bool,
}

impl Node {
    /// The number of uploaded files that a ban hides, that its end brings back, or that its purge deletes.
    pub(crate) async fn count_files(&self, change: &Change) -> Result<u64, esker_events_api::Error> {
        let Some(target) = Target::of(change).or_else(|| self.purged_target(change)) else {
            return Ok(0);
        };

        let mut files = 0;
        for part in &self.extensions.parts {
            files += part.count_files(self, target).await?;
        }
        Ok(files)
    }

    /// If a change purges a ban, returns the target of that ban. The change's entry is only the ban's case.
    fn purged_target(&self, change: &Change) -> Option<Target> {
        if change.subject != Subject::Quarantine {
            return None;
        }
        let case: i64 = change.entry.parse().ok()?;
        self.settings().stored.bans.get(&case).map(|ban| ban.target)
    }

    /// Describes the uploaded file with this hash, even a hidden one.
    pub(crate) async fn describe_file(
        &self,
        hash: EventId,
    ) -> Result<Option<FileFacts>, esker_events_api::Error> {
        for part in &self.extensions.parts {
            if let Some(file) = part.describe_file(self, hash).await? {
                return Ok(Some(file));
            }
        }
        Ok(None)
    }
}
