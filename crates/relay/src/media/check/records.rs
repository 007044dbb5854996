//! Checks the records that are derived from the files' records, and rebuilds them: the owners' lists and the usage.

use std::collections::{BTreeMap, HashSet};

use super::{FileCheck, Result};
use crate::{
    media::catalog::{self, FILES, File, OWNERS, OwnedFile, Records, UNREFERENCED, USAGE, Usage},
    node::{Node, Problem},
};

/// What the files' records imply.
#[derive(Default)]
pub(super) struct DerivedRecords {
    pub(super) usage: Usage,
    /// The owners' lists, by the names of their records.
    owners: BTreeMap<String, Vec<OwnedFile>>,
    /// The names of the files' bytes.
    pub(super) names: HashSet<String>,
    /// The names of the files' records that cannot be read.
    pub(super) damaged: Vec<String>,
}

impl DerivedRecords {
    /// Adds a file to the usage, to its owners' lists and to the known names.
    pub(super) fn add(&mut self, hash: &str, file: File) {
        self.usage.files += 1;
        self.usage.bytes += file.size;
        for (owner, at) in file.owners {
            self.owners
                .entry(format!("{OWNERS}{owner}"))
                .or_default()
                .push(OwnedFile {
                    hash: hash.to_owned(),
                    size: file.size,
                    uploaded_at: at,
                });
        }
        self.names.insert(file.name);
    }
}

/// Compares the derived records with what the files imply, and rebuilds them if asked to.
///
/// If the usage has changed since the files were read, the relay has changed files during the check, and differences
/// mean nothing.
pub(super) async fn check_records(
    node: &Node,
    expected: &DerivedRecords,
    usage_before: Option<Vec<u8>>,
    options: FileCheck,
) -> Result<Vec<Problem>> {
    let corrections = owner_corrections(node, expected).await?;

    // The stored sums must match the files. A missing record means zero, and an unreadable one never matches.
    let stored = usage_before
        .as_ref()
        .map_or(Some(Usage::default()), |usage| serde_json::from_slice(usage).ok());
    let is_counted =
        stored.is_some_and(|own| (own.files, own.bytes) == (expected.usage.files, expected.usage.bytes));
    let is_unreferenced_damaged = catalog::unreferenced(node).await.is_err();

    let damaged = expected.damaged.iter().map(|name| Problem {
        text: format!(
            "the record `{name}` is damaged; restore a backup, or give the file up with --set-aside"
        ),
        is_repaired: options.sets_aside,
        is_derived: false,
    });
    let mut problems: Vec<_> = damaged.collect();

    // Replace each unreadable record with a note that its file was lost. The note names no owner, as none is known.
    for name in expected.damaged.iter().filter(|_| options.sets_aside) {
        let mut turn = node.begin_short().await?;
        catalog::save(
            &mut turn,
            &catalog::loss_name(&name[FILES.len()..], None),
            Some(&true),
        )
        .await?;
        turn.save_state(name, None).await?;
        turn.commit().await?;
    }

    if corrections.is_empty() && is_counted && !is_unreferenced_damaged {
        return Ok(problems);
    }

    // The turn begins before the usage is read again, so that no upload can commit between the comparison and the repair.
    let mut turn = if options.repairs {
        Some(node.begin_short().await?)
    } else {
        None
    };
    if node.store.log().state_of(USAGE.to_owned()).await? != usage_before {
        return Ok(problems);
    }

    if let Some(mut turn) = turn.take() {
        for (name, owned) in &corrections {
            catalog::save(&mut turn, name, owned.as_ref()).await?;
        }
        if is_unreferenced_damaged {
            turn.save_state(UNREFERENCED, None).await?;
        }
        // Every change of the files gives the usage a new random `version`, so that a concurrent check notices it.
        let usage = Usage {
            version: fastrand::u64(..),
            ..expected.usage.clone()
        };
        catalog::save(&mut turn, USAGE, Some(&usage)).await?;
        turn.commit().await?;
    }

    problems.push(Problem {
        text: "the lists and sums of uploaded files differ from the files".into(),
        is_repaired: options.repairs,
        is_derived: true,
    });
    Ok(problems)
}

/// Returns the correct content of each owner's list that differs. `None` is a list that must not exist.
async fn owner_corrections(
    node: &Node,
    expected: &DerivedRecords,
) -> Result<BTreeMap<String, Option<Vec<OwnedFile>>>> {
    let sorted = |mut owned: Vec<OwnedFile>| {
        owned.sort_by(|a, b| (a.uploaded_at, &a.hash).cmp(&(b.uploaded_at, &b.hash)));
        owned
    };

    let mut corrections: BTreeMap<_, _> = expected
        .owners
        .iter()
        .map(|(name, owned)| (name.clone(), Some(sorted(owned.clone()))))
        .collect();
    let mut records = Records::new(&*node.store, OWNERS);
    while let Some(page) = records.next().await? {
        for (name, record) in page {
            let right = corrections.remove(&name).flatten();
            if right.is_none() || serde_json::from_slice(&record).ok().map(sorted) != right {
                corrections.insert(name, right);
            }
        }
    }
    Ok(corrections)
}
