//! What a synchronisation has achieved, and what it has left out (RELAY-47).

use std::{collections::BTreeMap, fmt};

use crate::{
    Figures,
    holding::{DECLINED_AS_EPHEMERAL, DECLINED_AS_PRIVATE, PRIVATE_REMEDY},
};

/// The most distinct reasons in one map or list. The bound is needed because the other relay chooses the texts.
const MAX_REASONS: usize = 20;

/// The state of a synchronisation, for its operator.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Status {
    /// The current activity.
    pub phase: Phase,
    /// The numbers of events transferred so far.
    pub figures: Figures,
    /// Events that are yet to be delivered to the relay.
    pub waiting: u64,
    /// The relay's last reason for not taking one of them.
    pub waiting_reason: Option<String>,
    /// The events that the relay has refused and lacks, by the prefix of their reasons. Unlike
    /// [`Figures::refused`], this omits events that are replaced, deleted or expired, and those that a later
    /// attempt has delivered.
    pub refused: BTreeMap<String, Tally>,
    /// The events that local rules have kept from being stored or uploaded, by the prefix of their reasons.
    pub declined: BTreeMap<String, Tally>,
    /// The possible gaps: reasons why further, unknown events may be missing.
    pub doubts: Vec<String>,
    /// True if a one-shot sync has continued an interrupted one. Backdated events that arrived in between are
    /// left to the next sync.
    pub has_resumed: bool,
    /// The stored events of the authenticated key that the relay hides from strangers, and that anybody can read here.
    #[doc(hidden)]
    pub published: u64,
    /// True if the relay has refused or withheld events until the client authenticates.
    #[doc(hidden)]
    pub needs_key: bool,
    /// True if the relay has refused every request of this pass.
    #[doc(hidden)]
    pub is_shut_out: bool,
}

/// The activity of a synchronisation.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Phase {
    /// It connects, or looks for the events that only one side has.
    #[default]
    CatchingUp,
    /// It has caught up. A mirror now transfers each new event.
    CaughtUp,
    /// It has failed with this error, and tries again unless its URL is invalid.
    Interrupted(String),
}

/// Some events with a reason in common.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Tally {
    /// The number of events.
    pub events: u64,
    /// The whole reason for the latest one.
    pub example: String,
}

impl Status {
    /// Returns `true` if it has caught up, no event waits, and none was left out or may have been.
    pub fn is_up_to_date(&self) -> bool {
        self.phase == Phase::CaughtUp && self.waiting == 0 && !self.is_incomplete()
    }

    /// The number of events that the relay has refused and lacks.
    pub fn refused_events(&self) -> u64 {
        total(&self.refused)
    }

    /// The number of events that local rules have kept from being stored or uploaded.
    pub fn declined_events(&self) -> u64 {
        total(&self.declined)
    }

    /// Returns `true` if events are missing that no rule of the operator excludes (RELAY-198).
    ///
    /// That includes two kinds of declined events: those that would gain readers, and the ephemeral events of rooms.
    pub(crate) fn is_incomplete(&self) -> bool {
        self.has_left_out()
            || self.declined.contains_key(DECLINED_AS_PRIVATE)
            || self.declined.contains_key(DECLINED_AS_EPHEMERAL)
    }

    /// Returns `true` if events are missing that another pass may transfer.
    pub(crate) fn has_left_out(&self) -> bool {
        !self.refused.is_empty()
            || !self.doubts.is_empty()
            || self.figures.unavailable + self.figures.invalid > 0
    }
}

fn total(tallies: &BTreeMap<String, Tally>) -> u64 {
    tallies.values().map(|tally| tally.events).sum()
}

/// The key under which a reason is counted. Only its prefix counts, as the rest may name the event.
/// The prefix is cut to 60 characters. An empty prefix, or a new one in a full map, counts as `other`.
pub(crate) fn key<T>(counted: &BTreeMap<String, T>, reason: &str) -> String {
    let prefix: String = reason
        .split(':')
        .next()
        .unwrap_or_default()
        .chars()
        .take(60)
        .collect();
    if prefix.is_empty() || counted.len() >= MAX_REASONS && !counted.contains_key(&prefix) {
        "other".into()
    } else {
        prefix
    }
}

/// Counts an event under its reason, and returns the key.
pub(crate) fn count(tallies: &mut BTreeMap<String, Tally>, reason: &str) -> String {
    let key = key(tallies, reason);
    let tally = tallies.entry(key.clone()).or_default();
    tally.events += 1;
    reason.clone_into(&mut tally.example);
    key
}

/// Adds a possible gap to a bounded list, and returns whether it was added.
pub(crate) fn add_possible_gap(possible_gaps: &mut Vec<String>, possible_gap: &str) -> bool {
    let is_new =
        possible_gaps.len() < MAX_REASONS && !possible_gaps.iter().any(|known| known == possible_gap);
    if is_new {
        possible_gaps.push(possible_gap.to_owned());
    }
    is_new
}

/// One line, such as `incomplete; 9 received, 60 delivered, 40 waiting (rate-limited: slow down)`.
impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.phase {
            Phase::Interrupted(error) => write!(f, "interrupted: {error}")?,
            Phase::CatchingUp => f.write_str("catching up")?,
            Phase::CaughtUp if self.is_incomplete() => f.write_str("incomplete")?,
            Phase::CaughtUp if self.waiting > 0 => f.write_str("sending")?,
            Phase::CaughtUp => f.write_str("up to date")?,
        }

        write!(
            f,
            "; {} received, {} delivered",
            self.figures.received, self.figures.sent
        )?;
        if self.waiting > 0 {
            write!(f, ", {} waiting", self.waiting)?;
            self.waiting_reason
                .iter()
                .try_for_each(|reason| write!(f, " ({reason})"))?;
        }

        for (tallies, what) in [
            (&self.refused, "refused there"),
            (&self.declined, "declined here"),
        ] {
            tallies
                .values()
                .try_for_each(|tally| write!(f, ", {} {what} ({})", tally.events, tally.example))?;
        }
        for (events, what) in [
            (self.figures.invalid, "invalid"),
            (self.figures.unavailable, "listed but not sent by the relay"),
        ] {
            if events > 0 {
                write!(f, ", {events} {what}")?;
            }
        }

        if self.declined.contains_key(DECLINED_AS_PRIVATE) {
            write!(f, "; some events are private: {PRIVATE_REMEDY}")?;
        }
        self.doubts
            .iter()
            .try_for_each(|possible_gap| write!(f, "; {possible_gap}"))
    }
}
