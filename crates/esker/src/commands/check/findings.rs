//! Counts and prints the findings of `esker check`.

use std::collections::BTreeMap;

use esker_events_api::{CheckReport, Finding, Part};
use indicatif::ProgressBar;
use serde_json::json;

use crate::{output, progress, table};

/// The most findings of one part that are printed. The others are only counted.
const MAX_FINDINGS_SHOWN: usize = 20;

pub(super) struct Findings {
    pub(super) bar: ProgressBar,
    json: bool,
    parts: BTreeMap<Part, PartCounts>,
    /// The findings for the JSON report. Without `--json`, each finding is printed at once instead.
    shown: Vec<Finding>,
    events_set_aside: usize,
    pub(super) files_checked: u64,
}

/// The number of findings in one part of the store.
#[derive(Default)]
struct PartCounts {
    found: usize,
    /// Those that were repaired, or set aside.
    mended: usize,
}

impl Findings {
    pub(super) fn new(json: bool) -> Self {
        Self {
            bar: progress::count(Some(0), json),
            json,
            parts: BTreeMap::new(),
            shown: Vec::new(),
            events_set_aside: 0,
            files_checked: 0,
        }
    }

    pub(super) fn has_damaged_file(&self) -> bool {
        self.parts.contains_key(&Part::File)
    }

    pub(super) fn are_all_mended(&self) -> bool {
        self.parts.values().all(|counts| counts.found == counts.mended)
    }

    /// Shows progress, or counts a finding and shows it.
    pub(super) fn record(&mut self, report: CheckReport) {
        match report {
            CheckReport::Progress { part, done, total } => {
                self.bar.set_message(part.name());
                self.bar.set_length(total);
                self.bar.set_position(done);
            }
            CheckReport::Found(finding) => {
                let counts = self.parts.entry(finding.part).or_default();
                counts.found += 1;
                counts.mended += usize::from(finding.is_mended);
                if counts.found > MAX_FINDINGS_SHOWN {
                    return;
                }

                if self.json {
                    self.shown.push(finding);
                    return;
                }
                let mended = if finding.is_mended { "repaired: " } else { "" };
                let text = output::printable(&finding.text);
                // A closed output is noticed at the end.
                let _ = self
                    .bar
                    .suspend(|| output::line(format_args!("{}: {mended}{text}", finding.part.name())));
            }
        }
    }

    /// Counts damaged events as mended, because they were moved out of the store.
    pub(super) fn record_set_aside(&mut self, events: usize) {
        let counts = self.parts.entry(Part::Events).or_default();
        counts.mended = (counts.mended + events).min(counts.found);
        self.events_set_aside = events;
    }

    pub(super) fn to_json(&self, events: u64) -> serde_json::Value {
        let to_json = |finding: &Finding| json!({ "part": finding.part.name(), "problem": finding.text, "mended": finding.is_mended });
        let findings: Vec<_> = self.shown.iter().map(to_json).collect();
        json!({
            "events": events,
            "found": self.parts.values().map(|counts| counts.found).sum::<usize>(),
            "mended": self.parts.values().map(|counts| counts.mended).sum::<usize>(),
            "set_aside": self.events_set_aside,
            "findings": findings,
        })
    }

    /// Describes the number of findings in each part.
    pub(super) fn summary(&self, has_repaired: bool) -> String {
        if self.parts.is_empty() {
            return "no problems found".to_owned();
        }

        let mut parts = Vec::new();
        let mut can_be_mended = false;
        for (part, PartCounts { found, mended }) in &self.parts {
            let name = part.name();
            let number = table::number(*found as u64);
            parts.push(match mended {
                0 => format!("{name} {number}"),
                _ if *part == Part::Events => {
                    format!("{name} {number} ({} set aside)", self.events_set_aside)
                }
                mended if mended == found => format!("{name} {number} (repaired)"),
                mended => format!("{name} {number} ({} repaired)", table::number(*mended as u64)),
            });
            can_be_mended |= !has_repaired && !matches!(part, Part::File | Part::Events | Part::Rules);
        }

        let hint = if can_be_mended {
            "; run `esker check --repair` to fix what can be rebuilt"
        } else {
            ""
        };
        format!("found problems: {}{hint}", parts.join(", "))
    }
}
