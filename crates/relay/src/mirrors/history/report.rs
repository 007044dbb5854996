//! The state of each relay from which the history is fetched (RELAY-250).

use std::fmt;

use esker_events_sync::{Error, Phase, Status};
use esker_nostr::text::printable;
use esker_support::format::{counted, number};
use serde::Serialize;

const MESSAGES_HEADING: &str =
    "private messages were not fetched; with the recipient's secret key in FILE, these commands get them:";

/// How much of the history a relay has delivered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum RelayState {
    /// A running relay is still catching up with it.
    Fetching,
    /// It has delivered all that was asked for.
    Complete,
    /// Some events are missing, or may be.
    Partial,
    /// It has refused every request, or this relay has refused its URL.
    Refused,
    /// There is no connection to it.
    Unreachable,
}

/// The state of one relay.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct RelayReport {
    /// Its URL, without any secret.
    pub url: String,
    /// Its state.
    pub state: RelayState,
    /// The reason for that state, or the numbers of events.
    pub detail: String,
    /// True if it is partial only until the relay has done further work.
    #[serde(skip)]
    is_pending: bool,
}

/// The state of the whole history.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct HistoryReport {
    /// The state of each relay.
    pub relays: Vec<RelayReport>,
    /// The reasons why events are missing that no listed relay accounts for.
    pub gaps: Vec<String>,
    /// The commands that fetch private messages, which needs their recipient's secret key.
    pub message_commands: Vec<String>,
}

impl RelayReport {
    pub(super) fn new(url: String, state: RelayState, detail: &str) -> Self {
        let detail = printable(detail);
        Self {
            url,
            state,
            detail,
            is_pending: false,
        }
    }

    /// Describes a synchronisation. `failure` is the error with which a single pass has ended.
    pub(super) fn of(url: &str, status: &Status, failure: Option<&Error>) -> Self {
        let (state, detail) = match (failure, &status.phase) {
            (Some(Error::Unreachable { reason, .. }), _) | (None, Phase::Interrupted(reason)) => {
                (RelayState::Unreachable, reason.clone())
            }
            (Some(Error::Refused(reason)), _) => (RelayState::Refused, reason.clone()),
            (Some(error), _) => (RelayState::Partial, error.to_string()),
            _ if status.is_shut_out => (RelayState::Refused, status.doubts.join("; ")),
            _ if status.is_up_to_date() => (RelayState::Complete, figures(status)),
            (None, Phase::CaughtUp) => (RelayState::Partial, status.to_string()),
            _ => (RelayState::Fetching, figures(status)),
        };
        Self::new(url.to_owned(), state, &detail)
    }

    /// Makes a complete relay partial if something else is missing.
    pub(super) fn lacking(self, reason: Option<&str>) -> Self {
        match reason {
            Some(reason) if self.state == RelayState::Complete || self.is_pending => {
                Self::new(self.url, RelayState::Partial, reason)
            }
            _ => self,
        }
    }

    /// Like [`lacking`](Self::lacking), for something that arrives without the operator's help.
    pub(super) fn awaiting(self, reason: Option<&str>) -> Self {
        if self.state != RelayState::Complete || reason.is_none() {
            return self;
        }
        Self {
            is_pending: true,
            ..self.lacking(reason)
        }
    }

    /// Describes the problem, unless the relay is complete.
    pub(super) fn problem(&self, with: &str) -> Option<String> {
        (self.state != RelayState::Complete).then(|| format!("{with} could not be fetched: {}", self.detail))
    }
}

fn figures(status: &Status) -> String {
    let stored = counted(status.figures.stored, "new event");
    match status.declined_events() {
        0 => stored,
        declined => format!("{stored}, {} declined by this relay's rules", number(declined)),
    }
}

impl HistoryReport {
    /// True if no public event is missing.
    pub fn is_complete(&self) -> bool {
        self.gaps.is_empty()
            && self
                .relays
                .iter()
                .all(|relay| relay.state == RelayState::Complete)
    }

    /// True if events are missing that waiting will not bring (RELAY-285).
    pub(super) fn needs_operator(&self) -> bool {
        let has = |state| {
            self.relays
                .iter()
                .any(|relay| relay.state == state && !relay.is_pending)
        };
        // A relay that is still fetching may bring the list that another lacks.
        let has_gap = !has(RelayState::Fetching) && (has(RelayState::Partial) || !self.gaps.is_empty());
        has_gap || has(RelayState::Refused) || has(RelayState::Unreachable)
    }
}

/// The lines of a printed report that say what is missing, and why. Nodes share only that text.
pub(super) fn causes(text: &str) -> impl Iterator<Item = &str> {
    let is_healthy = |line: &str| {
        let state = line.split_once(": ").map_or("", |(_, state)| state);
        state.starts_with("complete (") || state.starts_with("fetching (")
    };
    let lines = text.lines().skip(1).take_while(|line| *line != MESSAGES_HEADING);
    lines.filter(move |line| !is_healthy(line))
}

impl fmt::Display for RelayReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = format!("{:?}", self.state).to_lowercase();
        write!(f, "{}: {state} ({})", self.url, self.detail)
    }
}

/// A summary, and then a line for each relay, gap and command.
impl fmt::Display for HistoryReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let complete = self
            .relays
            .iter()
            .filter(|relay| relay.state == RelayState::Complete);
        match self.relays.len() {
            0 => f.write_str("there is no relay to ask")?,
            all => write!(
                f,
                "{} of {} complete",
                complete.count(),
                counted(all as u64, "relay")
            )?,
        }
        self.relays.iter().try_for_each(|relay| write!(f, "\n{relay}"))?;
        self.gaps.iter().try_for_each(|gap| write!(f, "\n{gap}"))?;
        if !self.message_commands.is_empty() {
            write!(f, "\n{MESSAGES_HEADING}")?;
        }
        self.message_commands
            .iter()
            .try_for_each(|command| write!(f, "\n  {command}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn relay_285_a_relay_that_is_still_at_work_needs_no_operator() {
        use RelayState::{Complete, Fetching, Partial, Refused, Unreachable};
        let relay = |state| RelayReport::new("wss://a.example".into(), state, "why");
        let pending = || relay(Complete).awaiting(Some("soon"));
        for (relays, expected) in [
            (vec![relay(Complete), relay(Fetching), pending()], false),
            (vec![relay(Partial), relay(Fetching)], false),
            (vec![relay(Partial), relay(Complete)], true),
            (vec![pending().lacking(Some("lost"))], true),
            (vec![relay(Refused), relay(Fetching)], true),
            (vec![relay(Unreachable), relay(Complete)], true),
        ] {
            let report = HistoryReport {
                relays,
                ..HistoryReport::default()
            };
            assert_eq!(report.needs_operator(), expected, "{report}");
        }
    }

    fn state_of(edit: fn(&mut Status), failure: Option<&Error>) -> RelayState {
        let mut status = Status::default();
        edit(&mut status);
        RelayReport::of("wss://a.example", &status, failure).state
    }

    #[test]
    fn relay_250_the_state_of_a_relay_follows_from_its_status_and_its_failure() {
        use RelayState::{Complete, Fetching, Partial, Refused, Unreachable};
        let catch_up = |status: &mut Status| status.phase = Phase::CaughtUp;
        let interrupt = |status: &mut Status| status.phase = Phase::Interrupted("why".into());
        let leave_gap = |status: &mut Status| {
            status.phase = Phase::CaughtUp;
            status.doubts.push("why".into());
        };
        assert_eq!(state_of(|_| {}, None), Fetching);
        assert_eq!(state_of(catch_up, None), Complete);
        assert_eq!(state_of(leave_gap, None), Partial);
        assert_eq!(state_of(interrupt, None), Unreachable);
        assert_eq!(state_of(|status| status.is_shut_out = true, None), Refused);

        let refusal = Error::Refused("why".into());
        let loss = Error::Lost { reason: "why".into() };
        assert_eq!(state_of(catch_up, Some(&refusal)), Refused);
        assert_eq!(state_of(catch_up, Some(&loss)), Partial);
    }

    #[test]
    fn relay_250_only_a_complete_relay_becomes_partial_for_something_that_is_missing() {
        use RelayState::{Complete, Fetching, Partial, Refused, Unreachable};
        let relay = |state| RelayReport::new("wss://a.example".into(), state, "why");
        for state in [Fetching, Partial, Refused, Unreachable] {
            assert_eq!(relay(state).lacking(Some("lost")), relay(state));
            assert_eq!(relay(state).awaiting(Some("soon")), relay(state));
        }
        assert_eq!(relay(Complete).lacking(None).awaiting(None), relay(Complete));
        assert_eq!(relay(Complete).lacking(Some("lost")).state, Partial);
        assert_eq!(relay(Complete).awaiting(Some("soon")).state, Partial);
    }

    #[test]
    fn relay_285_a_missing_list_is_a_cause_once_no_relay_is_fetching() {
        use RelayState::{Complete, Fetching, Refused};
        let report = |states: &[RelayState]| {
            let relay = |state: &RelayState| RelayReport::new("wss://a.example".into(), *state, "why");
            HistoryReport {
                relays: states.iter().map(relay).collect(),
                gaps: vec!["no list".into()],
                message_commands: vec!["esker sync".into()],
            }
        };
        assert!(!report(&[Complete, Fetching]).needs_operator());
        assert!(report(&[Complete]).needs_operator());
        assert!(!report(&[Complete]).is_complete());

        let text = report(&[Complete, Fetching, Refused]).to_string();
        assert_eq!(
            causes(&text).collect::<Vec<_>>(),
            ["wss://a.example: refused (why)", "no list"]
        );
    }
}
