//! The versions of a store's tables (DB-28).
//!
//! A component's `upgrades` are SQL scripts: the first leads from version 1 to 2, the second from 2
//! to 3. A program uses only tables of the version to which its upgrades lead.

use std::{cmp::Ordering, collections::BTreeMap};

/// The rows of a store's table of versions: each row's name, and its version.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Versions(BTreeMap<String, i64>);

/// How the version of a component's tables compares with the one that a program uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VersionStatus {
    /// The program can use the tables as they are.
    Current,
    /// The program must upgrade the tables from this version, or create them if it is 0.
    Outdated(i64),
    /// The tables have this version, which only a newer program can use.
    TooNew(i64),
}

/// The table in which a component's workers announce themselves. An upgrade is refused while one is alive (DB-67).
#[derive(Debug, Clone, Copy)]
pub struct WorkerRegistry {
    /// The first version that has this table.
    pub since: i64,
    /// A query that describes each live worker in a row of text. It must work on every version from `since` on.
    pub live: &'static str,
}

impl WorkerRegistry {
    /// The start of the message that refuses an upgrade. The list of workers follows it.
    pub const REFUSAL: &str = "the store must be upgraded, but an older version of Esker is still working on it; \
        stop these workers and start again";
}

impl FromIterator<(String, i64)> for Versions {
    fn from_iter<I: IntoIterator<Item = (String, i64)>>(rows: I) -> Self {
        Self(rows.into_iter().collect())
    }
}

impl Versions {
    /// The version of a component's tables, or 0 if there are none.
    pub fn of(&self, component: &str) -> i64 {
        // Releases up to 0.1.4 recorded some upgrades only in a second row.
        let newest = self.0.get(&format!("{component} newest"));
        self.0
            .get(component)
            .map_or(0, |version| *version.max(newest.unwrap_or(version)))
    }

    /// Compares a component's version with the one to which these upgrades lead.
    pub fn status(&self, component: &str, upgrades: &[&str]) -> VersionStatus {
        let found = self.of(component);
        match found.cmp(&version(upgrades)) {
            Ordering::Equal => VersionStatus::Current,
            Ordering::Less if found >= 0 => VersionStatus::Outdated(found),
            _ => VersionStatus::TooNew(found),
        }
    }
}

/// The version to which these upgrades lead.
pub fn version(upgrades: &[&str]) -> i64 {
    i64::try_from(upgrades.len()).map_or(i64::MAX, |upgrades| upgrades + 1)
}

/// The row that records a component's version, as values in SQL.
pub fn row(component: &str, version: i64) -> String {
    format!("('{}', {version})", component.replace('\'', "''"))
}

/// The scripts that lead from the version `from` to the current one. From version 0 that is only `tables`, the script
/// that creates the current tables.
pub fn scripts<'s>(tables: &'s str, upgrades: &[&'s str], from: i64) -> Vec<&'s str> {
    match usize::try_from(from) {
        Ok(version @ 1..) => upgrades[version - 1..].to_vec(),
        _ => vec![tables],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stored(own: i64, newest: i64) -> Versions {
        Versions::from_iter([("c".to_owned(), own), ("c newest".to_owned(), newest)])
    }

    #[test]
    fn db_28_a_program_uses_only_tables_of_its_own_version() {
        let statuses = [0, 2, 3, 4].map(|upgrades| stored(2, 4).status("c", &[""; 4][..upgrades]));
        assert_eq!(
            statuses,
            [
                VersionStatus::TooNew(4),
                VersionStatus::TooNew(4),
                VersionStatus::Current,
                VersionStatus::Outdated(4)
            ]
        );
        assert_eq!(stored(5, 4).of("c"), 5);
        assert_eq!(stored(5, 4).status("other", &[]), VersionStatus::Outdated(0));
    }
}
