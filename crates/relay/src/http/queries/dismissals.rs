//! How dismissals of reports are stored (RELAY-265).
//!
//! A dismissal allows the report's own event. Its reason lists the things about which the report is dismissed. Any
//! other decision about the report closes all of it.

use super::ReportTarget;
use crate::settings::Value;

/// The reason of each dismissal begins with this text.
pub(crate) const DISMISSED: &str = "dismissed report";

/// The number of hexadecimal digits by which a reason names a thing. Only a report's own author can make two collide.
const DIGITS: usize = 12;

/// The names of the things in a decision, or `None` if it covers the whole report.
fn listed(decision: &Value) -> Option<&str> {
    let Value::Allowed(reason) = decision else {
        return None;
    };
    reason.strip_prefix(DISMISSED)?.strip_prefix(" about ")
}

/// The name of a thing in a reason, and in the form that dismisses the reports about it.
pub(crate) fn dismissal_name(target: ReportTarget) -> String {
    target.to_string()[..DIGITS].to_owned()
}

/// True if the decision about a report has closed it for the thing with this name.
pub(super) fn covers(decision: Option<&Value>, name: &str) -> bool {
    decision
        .is_some_and(|decision| listed(decision).is_none_or(|names| names.split(", ").any(|own| own == name)))
}

/// Returns the decision about a report once it is dismissed for the thing with this name too.
pub(crate) fn with_dismissal(decision: Option<&Value>, name: &str) -> Value {
    match decision {
        Some(decision) if covers(Some(decision), name) => decision.clone(),
        Some(decision) => Value::Allowed(format!("{}, {name}", decision.text())),
        None => Value::Allowed(format!("{DISMISSED} about {name}")),
    }
}
