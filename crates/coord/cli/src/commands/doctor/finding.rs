//! The findings of `doctor`: each check has a name, and ends with a status and a description.

pub use esker_support::finding::{Finding, Level as Status};
use serde_json::json;

use crate::{
    exit::Exit,
    output::{self, printable},
    secrets::hide,
};

/// The most findings in a row with one check and one status that the text shows.
const MOST_ALIKE: usize = 20;

/// A check, by its name.
#[derive(Debug, Clone, Copy)]
pub struct Check(pub &'static str);

impl Check {
    pub fn needs_linux(self) -> Finding {
        self.skipped("this check needs Linux")
    }

    pub fn ok(self, found: impl AsRef<str>) -> Finding {
        self.ends(Status::Ok, found)
    }

    pub fn warning(self, found: impl AsRef<str>) -> Finding {
        self.ends(Status::Warning, found)
    }

    pub fn problem(self, found: impl AsRef<str>) -> Finding {
        self.ends(Status::Problem, found)
    }

    pub fn skipped(self, reason: impl AsRef<str>) -> Finding {
        self.ends(Status::Skipped, reason)
    }

    /// Returns the finding of this check with any status.
    pub fn ends(self, status: Status, found: impl AsRef<str>) -> Finding {
        status.of(self.0, found.as_ref())
    }
}

/// Prints the findings without secrets, since people paste them into bug reports.
pub fn report(mut findings: Vec<Finding>, json: bool) -> anyhow::Result<Exit> {
    for finding in &mut findings {
        finding.found = hide(&finding.found);
        finding.remedy = finding.remedy.as_deref().map(hide);
    }

    let count = |status| findings.iter().filter(|finding| finding.status == status).count();
    let problems = count(Status::Problem);
    if json {
        output::line(json!({ "checks": findings, "problems": problems }))?;
    } else {
        for alike in findings.chunk_by(|one, next| (&one.check, one.status) == (&next.check, next.status)) {
            let (shown, rest) = alike.split_at(MOST_ALIKE.min(alike.len()));
            shown.iter().try_for_each(print)?;
            if !rest.is_empty() {
                output::line(format_args!(
                    "{:25}and {} more, which --json lists",
                    "",
                    rest.len()
                ))?;
            }
        }
        output::line(format_args!(
            "\nok: {}, warnings: {}, problems: {problems}, skipped: {}",
            count(Status::Ok),
            count(Status::Warning),
            count(Status::Skipped)
        ))?;
    }

    Ok(if problems == 0 { Exit::Done } else { Exit::Failed })
}

/// Prints a finding in columns: status, check and description. A remedy goes on the next line, below the description.
fn print(finding: &Finding) -> std::io::Result<()> {
    let status = format!("{:?}", finding.status).to_lowercase();
    output::line(printable(&format!(
        "{status:8} {:15} {}",
        finding.check, finding.found
    )))?;

    let mut remedy = finding.remedy.iter();
    remedy.try_for_each(|remedy| output::line(format_args!("{:25}-> {}", "", printable(remedy))))
}
