//! The account of a restore: what it has carried over, and what is lost.

use std::{collections::BTreeMap, path::PathBuf};

use esker_relay::internal::Carried;
use serde_json::{Value, json};

use crate::{
    administration::events,
    config::Config,
    exit::Exit,
    output::{self, printable},
    package, table,
};

/// The problems that are shown.
const SHOWN: usize = 5;

#[derive(Default)]
pub(super) struct Report {
    /// The events of the restored store, if this command has replaced one that has any.
    pub(super) events: Option<u64>,
    /// The new name of the previous store.
    pub(super) aside: Option<PathBuf>,
    pub(super) carried: Option<Carried>,
    /// The reason why the previous store's decisions were not all carried over.
    pub(super) unreadable: Option<String>,
    /// The problems of the backup.
    pub(super) problems: Vec<String>,
}

/// The names are prose, so they are not used as field names.
fn rows(counts: &BTreeMap<&str, u64>) -> Value {
    counts
        .iter()
        .map(|(what, count)| json!({ "what": what, "count": count }))
        .collect()
}

impl Report {
    pub(super) fn note(&mut self, carried: anyhow::Result<Carried>) {
        match carried {
            Ok(carried) => self.carried = Some(carried),
            Err(error) => self.unreadable = Some(format!("{error:#}")),
        }
    }

    pub(super) fn print(&self, config: &Config, in_json: bool) -> anyhow::Result<Exit> {
        if in_json {
            output::line(json!({
                "events": self.events,
                "previous": self.aside,
                "carried_over": self.carried.as_ref().map(|carried| rows(&carried.kept)),
                "lost": self.carried.as_ref().map(|carried| rows(&carried.lost)),
            }))?;
        } else {
            self.lines(config).into_iter().try_for_each(output::line)?;
        }
        for problem in self.problems.iter().take(SHOWN) {
            eprintln!("warning: {}", printable(problem));
        }
        if let Some(reason) = &self.unreadable {
            eprintln!("warning: cannot use the previous store: {}", printable(reason));
        }
        if self.carried.is_none() {
            eprintln!(
                "warning: bans, deletions, requests to vanish and withdrawn rights since the backup are undone; repeat those that you \
                 know of"
            );
        }
        let is_whole = self.problems.is_empty()
            && self.unreadable.is_none()
            && self.carried.as_ref().is_none_or(|carried| !carried.has_damage);
        Ok(if is_whole { Exit::Done } else { Exit::Partly })
    }

    fn lines(&self, config: &Config) -> Vec<String> {
        let restored = self.events.map_or_else(
            || "the store is restored".to_owned(),
            |count| format!("the restored store has {}", events(count)),
        );
        let mut lines = vec![format!("{restored}; offsets and fences jump ahead")];
        let lists = self
            .carried
            .iter()
            .flat_map(|carried| [("carried over:", &carried.kept), ("lost:", &carried.lost)]);
        for (heading, counts) in lists.filter(|(_, counts)| !counts.is_empty()) {
            lines.push(heading.to_owned());
            lines.extend(
                counts
                    .iter()
                    .map(|(name, count)| format!("  {name}: {}", table::number(*count))),
            );
        }
        if self
            .carried
            .as_ref()
            .is_some_and(|carried| carried.kept.is_empty() && carried.lost.is_empty())
        {
            lines.push("the previous store has no later events or decisions".to_owned());
        }
        lines.push("jobs and streams, if any, are as they were at the time of the backup".to_owned());
        if let Some(aside) = self.aside.as_ref().map(|aside| aside.to_string_lossy()) {
            lines.push(format!(
                "the previous store is now {}; delete it when all is well",
                printable(&aside)
            ));
            if self
                .carried
                .as_ref()
                .is_some_and(|carried| carried.lost.contains_key("events"))
            {
                let merge = package::command(
                    config.file(),
                    &format!("restore --merge {}", package::quoted(&aside)),
                );
                lines.push(format!(
                    "to bring back its later events, run `{}`",
                    printable(&merge)
                ));
            }
        }
        lines
    }
}
