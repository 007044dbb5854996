//! The versions of a component's tables, and which programs can use them (DB-28).
//!
//! An upgrade is *additive* if programs of the version before can ignore it, and otherwise *breaking*. The table of
//! versions has a row for each component, with the oldest version whose programs can use its tables. After additive
//! upgrades, a second row, `COMPONENT newest`, has the version that the tables really have.
//!
//! A *component* is a part of Esker with its own tables, such as events or coordination. Its `upgrades` are SQL
//! scripts: the first leads from version 1 to 2, the second from 2 to 3. A program's version is the one to which its
//! upgrades lead.
//!
//! For example, after one breaking and two additive upgrades, the rows are `events` = 2 and `events newest` = 4. A
//! program of version 2 or 3 uses these tables as they are, and one of version 1 refuses them.

use std::collections::BTreeMap;

/// An upgrade whose script begins with this line only adds what programs of the version before can ignore.
const ADDITIVE: &str = "-- additive";

/// The rows of a store's table of versions: each row's name, and its version.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Versions(BTreeMap<String, i64>);

/// What a program must do before it can use a component's tables.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Need {
    /// The program can use the tables as they are.
    Nothing,
    /// The program must upgrade the tables from this version, or create them if it is 0.
    Upgrade(i64),
    /// The tables have this version, which only a newer program can use.
    NewerProgram(i64),
}

impl FromIterator<(String, i64)> for Versions {
    fn from_iter<I: IntoIterator<Item = (String, i64)>>(rows: I) -> Self {
        Self(rows.into_iter().collect())
    }
}

impl Versions {
    /// The version of a component's tables, or 0 if there are none.
    pub fn of(&self, component: &str) -> i64 {
        // A breaking upgrade rewrites only the first row, so the row `COMPONENT newest` may have a lower version.
        self.0.get(component).map_or(0, |oldest| {
            self.0
                .get(&newest_row(component))
                .map_or(*oldest, |newest| *newest.max(oldest))
        })
    }

    /// What a program with these upgrades must do.
    pub fn need(&self, component: &str, upgrades: &[&str]) -> Need {
        let found = self.of(component);
        let known = version(upgrades);
        let oldest_user = self.0.get(component).unwrap_or(&0);
        if !(0..=known).contains(oldest_user) {
            Need::NewerProgram(found)
        } else if found < known {
            Need::Upgrade(found)
        } else {
            Need::Nothing
        }
    }
}

/// The version to which these upgrades lead.
pub fn version(upgrades: &[&str]) -> i64 {
    i64::try_from(upgrades.len()).map_or(i64::MAX, |upgrades| upgrades + 1)
}

/// The oldest version whose programs can use the tables after these upgrades. That is the version to which the last
/// breaking upgrade leads, or 1 if there is none.
pub fn oldest_user(upgrades: &[&str]) -> i64 {
    let breaking = upgrades
        .iter()
        .rposition(|script| !script.trim_start().starts_with(ADDITIVE));
    version(&upgrades[..breaking.map_or(0, |last| last + 1)])
}

/// The rows that record a component's version, as values in SQL.
pub fn rows(component: &str, upgrades: &[&str]) -> String {
    let oldest = oldest_user(upgrades);
    let newest = version(upgrades);
    let row = |name: &str, version| format!("('{}', {version})", name.replace('\'', "''"));
    if oldest == newest {
        return row(component, oldest);
    }
    format!(
        "{}, {}",
        row(component, oldest),
        row(&newest_row(component), newest)
    )
}

/// The scripts that lead from the version `from` to the current one. From version 0 that is only `tables`, the script
/// that creates the current tables.
pub fn scripts<'s>(tables: &'s str, upgrades: &[&'s str], from: i64) -> Vec<&'s str> {
    match usize::try_from(from) {
        Ok(version @ 1..) => upgrades[version - 1..].to_vec(),
        _ => vec![tables],
    }
}

/// The name of a component's second row.
fn newest_row(component: &str) -> String {
    format!("{component} newest")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn db_28_only_programs_from_before_a_breaking_upgrade_are_refused() {
        let upgrades = ["breaks", "\n-- additive", "-- additive", "breaks"];
        assert_eq!(
            [0, 1, 2, 3, 4].map(|count| oldest_user(&upgrades[..count])),
            [1, 2, 2, 2, 5]
        );
        assert_eq!(rows("c", &upgrades[..3]), "('c', 2), ('c newest', 4)");
        let stored = Versions::from_iter([("c".to_owned(), 2), ("c newest".to_owned(), 4)]);
        let needs = [0, 1, 3, 4].map(|count| stored.need("c", &upgrades[..count]));
        assert_eq!(
            needs,
            [
                Need::NewerProgram(4),
                Need::Nothing,
                Need::Nothing,
                Need::Upgrade(4)
            ]
        );
        // A breaking upgrade leaves the second row behind.
        assert_eq!(
            Versions::from_iter([("c".to_owned(), 5), ("c newest".to_owned(), 4)]).of("c"),
            5
        );
    }
}
