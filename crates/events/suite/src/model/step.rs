//! A history: the steps done to a store, printed so that a person can read them.

use std::{fmt, sync::Arc, time::Duration};

use esker_events_api::{Clock, Filters, Options};
use esker_nostr::{Event, EventFields, EventId};
use esker_testing::{histories, random::Random};

use super::scene::{Profile, Scene};
use crate::{
    events::{by_id, pubkey},
    world::{NOW, RELAY},
};

/// One step. `handle` is taken modulo the number of handles.
#[derive(Clone)]
pub(crate) enum Step {
    Insert {
        handle: usize,
        events: Vec<Arc<Event>>,
    },
    /// Inserts events in a write turn of the first handle, one call for each, and commits or not.
    Turn {
        events: Vec<Arc<Event>>,
        commits: bool,
    },
    Delete {
        handle: usize,
        filters: Filters,
    },
    Sweep {
        handle: usize,
    },
    Clock(i64),
    /// Reads the whole result in pages of `size`, its count, and a snapshot of at most `max + 1`.
    Ask {
        handle: usize,
        filters: Filters,
        size: usize,
        max: usize,
    },
    /// Begins a query. Later steps read its pages.
    Begin {
        handle: usize,
        cursor: usize,
        filters: Filters,
    },
    /// Reads the next page of a begun query. A hasty one may end before it is full.
    Page {
        cursor: usize,
        size: usize,
        hasty: bool,
    },
    Contains {
        handle: usize,
        ids: Vec<EventId>,
    },
    Figures {
        handle: usize,
    },
    Reopen,
    /// Makes the store give audiences.
    Assign {
        handle: usize,
    },
}

/// The number of queries that may be in progress at once.
pub(crate) const CURSORS: usize = 2;

/// The steps of a history, and the options of its store.
#[derive(Clone)]
pub(crate) struct History {
    options: Options,
    /// Compares everything after each change, which shows a fault where it happens. Otherwise the store's
    /// caches are left alone between reads.
    pub(crate) eager: bool,
    /// Lets two handles alternate, if the engine can open a second one. With one handle, observers are compared
    /// exactly.
    pub(crate) two_handles: bool,
    pub(crate) steps: Vec<Step>,
}

impl histories::History for History {
    type Step = Step;

    fn generate(seed: u64, steps: usize) -> Self {
        let random = &mut Random::new(seed);
        let profile = if seed % 3 == 2 {
            Profile::Wide
        } else {
            Profile::Narrow
        };
        let mut scene = Scene::new(profile, random);
        scene.has_rooms = seed & super::WITH_ROOMS != 0;
        let mut now = NOW;
        let mut history = Self {
            options: Options {
                hide_expired: random.once_in(2),
                revocable_deletions: random.once_in(4),
                relay_urls: Vec::from_iter((!random.once_in(4)).then(|| RELAY.into())),
                // Results are tested here, not the speed of a busy machine.
                query_budget: Duration::from_hours(1),
                ..Options::default()
            },
            eager: random.once_in(2),
            two_handles: random.once_in(2),
            steps: Vec::new(),
        };
        history.steps = (0..steps)
            .map(|_| step(profile, &mut scene, &mut now, random))
            .collect();
        if scene.has_rooms {
            let (before, handle) = (random.below(steps / 3 + 1), random.below(2));
            history.steps.insert(before, Step::Assign { handle });
        }
        history
    }

    fn steps(&self) -> &[Step] {
        &self.steps
    }

    fn steps_mut(&mut self) -> &mut Vec<Step> {
        &mut self.steps
    }
}

impl History {
    /// The options of both stores. They share a clock that the history moves.
    pub(crate) fn options(&self) -> Options {
        Options {
            clock: Clock::manual(NOW),
            ..self.options.clone()
        }
    }
}

fn step(profile: Profile, scene: &mut Scene, now: &mut i64, random: &mut Random) -> Step {
    let handle = random.below(2);
    let cursor = random.below(CURSORS);
    match random.below(40) {
        0..3 => Step::Turn {
            events: random.some(6, |random| scene.event(random)),
            commits: !random.once_in(3),
        },
        3..16 => {
            let most = match profile {
                Profile::Wide => 30,
                Profile::Narrow => random.pick(&[1, 1, 1, 4, 12]),
            };
            Step::Insert {
                handle,
                events: random.some(most, |random| scene.event(random)),
            }
        }
        16..18 => Step::Delete {
            handle,
            filters: scene.filters(random),
        },
        18 => Step::Delete {
            handle,
            filters: by_id(scene.id(random)),
        },
        19 => Step::Sweep { handle },
        20 => {
            *now += random.pick(&[1, 4, 5, 10, 20, -3]);
            Step::Clock(*now)
        }
        21..29 => {
            let size = random.pick(&[1, 2, 3, 7, 500]);
            Step::Ask {
                handle,
                filters: scene.filters(random),
                size,
                max: random.pick(&[0, 2, 10, 5_000]),
            }
        }
        29..31 => Step::Begin {
            handle,
            cursor,
            filters: scene.filters(random),
        },
        31..37 => Step::Page {
            cursor,
            size: random.pick(&[1, 1, 2, 3, 5, 20]),
            hasty: random.once_in(8),
        },
        37 => Step::Contains {
            handle,
            ids: random.some(5, |random| scene.id(random)),
        },
        38 => Step::Reopen,
        _ => Step::Figures { handle },
    }
}

impl histories::Step for Step {
    /// The number of events or filters in the step.
    fn weight(&self) -> usize {
        match self {
            Self::Insert { events, .. } | Self::Turn { events, .. } => events.len(),
            Self::Delete { filters, .. } | Self::Ask { filters, .. } | Self::Begin { filters, .. } => {
                filters.len()
            }
            _ => 0,
        }
    }

    /// The same step without one event or filter, if it has that many.
    fn simpler(&self, part: usize) -> Option<Self> {
        if part >= self.weight() {
            return None;
        }
        let mut step = self.clone();
        match &mut step {
            Self::Insert { events, .. } | Self::Turn { events, .. } => drop(events.remove(part)),
            Self::Delete { filters, .. } | Self::Ask { filters, .. } | Self::Begin { filters, .. } => {
                let mut fewer = filters.to_vec();
                fewer.remove(part);
                *filters = fewer.into();
            }
            _ => return None,
        }
        Some(step)
    }
}

impl fmt::Display for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "options: hide_expired {}, revocable_deletions {}, relay_urls {:?}; contents compared {}",
            self.options.hide_expired,
            self.options.revocable_deletions,
            self.options.relay_urls,
            if self.eager {
                "after each change"
            } else {
                "at the end"
            }
        )?;
        for (number, step) in (1..).zip(&self.steps) {
            writeln!(f, "{number:>3}. {step}")?;
        }
        Ok(())
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Insert { handle, events } => {
                write!(f, "[{handle}] insert")?;
                events
                    .iter()
                    .try_for_each(|event| write!(f, "\n       {}", Shown(event)))
            }
            Self::Turn { events, commits } => {
                write!(
                    f,
                    "[0] in a turn that {}, insert",
                    if *commits { "commits" } else { "is dropped" }
                )?;
                events
                    .iter()
                    .try_for_each(|event| write!(f, "\n       {}", Shown(event)))
            }
            Self::Delete { handle, filters } => write!(f, "[{handle}] delete {}", shown(filters)),
            Self::Sweep { handle } => write!(f, "[{handle}] delete what has expired"),
            Self::Clock(now) => write!(f, "it is {}", time(*now)),
            Self::Ask {
                handle,
                filters,
                size,
                max,
            } => {
                write!(
                    f,
                    "[{handle}] query in pages of {size}, count, snapshot up to {max}: {}",
                    shown(filters)
                )
            }
            Self::Begin {
                handle,
                cursor,
                filters,
            } => {
                write!(f, "[{handle}] begin query {cursor}: {}", shown(filters))
            }
            Self::Page { cursor, size, hasty } => {
                write!(
                    f,
                    "{} page of {size} of query {cursor}",
                    if *hasty { "a hasty" } else { "a" }
                )
            }
            Self::Contains { handle, ids } => {
                let ids: Vec<_> = ids.iter().map(|id| short(*id)).collect();
                write!(f, "[{handle}] contains {}", ids.join(" "))
            }
            Self::Figures { handle } => write!(f, "[{handle}] stats and authors without outbox"),
            Self::Reopen => f.write_str("reopen"),
            Self::Assign { handle } => write!(f, "[{handle}] give audiences"),
        }
    }
}

fn shown(filters: &Filters) -> String {
    let filters: Vec<_> = filters
        .iter()
        .map(|filter| abridged(&filter.to_string()))
        .collect();
    if filters.is_empty() {
        "no filters".into()
    } else {
        filters.join(" ")
    }
}

/// An id, cut to what a person needs to recognise it.
pub(crate) fn short(id: EventId) -> String {
    id.to_string()[..8].into()
}

/// A time relative to the start of the history.
fn time(at: i64) -> String {
    match at.checked_sub(NOW) {
        Some(from @ -10_000..=10_000) => format!("now{from:+}"),
        _ => at.to_string(),
    }
}

/// An event in one line: the id's beginning, kind, author, time, tags, content.
struct Shown<'a>(&'a Event);

impl fmt::Display for Shown<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let event = self.0;
        write!(f, "{} kind {}", short(event.id()), event.kind())?;
        if let Some(author) = (0..64).find(|author| pubkey(*author) == event.pubkey()) {
            write!(f, " by {author} ({})", &event.pubkey().to_string()[..8])?;
        }
        write!(f, " at {}", time(event.created_at()))?;
        for tag in event.tags() {
            let elements: Vec<_> = tag
                .elements()
                .map(|element| format!("{:?}", abridged(element)))
                .collect();
            write!(f, " [{}]", elements.join(" "))?;
        }
        write!(f, " {:?}", event.content())
    }
}

/// A text with shortened ids and keys.
fn abridged(text: &str) -> String {
    let mut out = String::new();
    for part in text.split_inclusive(|char: char| !char.is_ascii_hexdigit()) {
        let digits = part.trim_end_matches(|char: char| !char.is_ascii_hexdigit());
        let shown = if digits.len() == 64 { &digits[..8] } else { digits };
        out.push_str(shown);
        out.push_str(&part[digits.len()..]);
    }
    out
}
