//! The steps of a history, and their generator. People are numbers, which are the seeds of their keys.

use std::fmt;

use esker_testing::{histories, random::Random};

/// The operator of the configuration.
pub(super) const OWNER: u64 = 0;
/// The author whose contacts are a group.
pub(super) const CENTRE: u64 = 1;
/// The only one who gets roles.
pub(super) const DEPUTY: u64 = 5;
/// The key of gift wraps and group messages.
pub(super) const ONE_TIME: u64 = 6;

/// A configuration file.
#[derive(Debug, Clone, Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent keys")]
pub(super) struct File {
    pub(super) allowed: Vec<u64>,
    pub(super) denied: Vec<u64>,
    pub(super) only_notes: bool,
    pub(super) limits_readers: bool,
    pub(super) auth_to_read: bool,
    pub(super) auth_to_write: bool,
    pub(super) accepts_replies: bool,
    pub(super) accepts_group_messages: bool,
    /// The name of the group of allowed authors, whose events are kept forever.
    pub(super) group: Option<&'static str>,
    /// The days for which other events are kept: 30, or 5 by mistake.
    pub(super) days: Option<u32>,
}

/// Something that operators decide about. An event is the n-th that was made.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Entry {
    Author(u64),
    Event(usize),
    Role(&'static str),
    Writers,
    Readers,
}

#[derive(Debug, Clone)]
pub(super) enum Action {
    Write {
        author: u64,
        kind: u16,
        tags: Vec<u64>,
        age_days: i64,
    },
    Resend(usize),
    Delete(usize),
    Vanish(u64),
    /// True allows the entry, false denies it, and `None` leaves it to the file.
    Decide(Entry, Option<bool>),
    /// Undoes the change with so many later ones.
    Undo(usize),
    /// Purges the n-th ban that is in force.
    Purge(usize),
    Reload(File),
    Restart,
    /// Ends the time of everything in the quarantine.
    Expire,
    /// Sets the clock forty days ahead, or takes the last such jump back.
    Jump,
    JumpBack,
    /// Copies the store into one of the other engine. The nodes go on, or move there.
    Copy {
        moves: bool,
    },
    Read,
}

/// An action on a node, by a client with these keys or by the operator with the first.
#[derive(Debug, Clone)]
pub(super) struct Step {
    pub(super) node: usize,
    pub(super) keys: Vec<u64>,
    pub(super) action: Action,
}

#[derive(Clone)]
pub(super) struct History {
    pub(super) searches: bool,
    pub(super) steps: Vec<Step>,
}

fn person(random: &mut Random) -> u64 {
    random.pick(&[OWNER, CENTRE, CENTRE, 2, 2, 3, 4])
}

fn file(random: &mut Random) -> File {
    File {
        allowed: if random.once_in(3) {
            random.some(3, person)
        } else {
            Vec::new()
        },
        denied: if random.once_in(4) {
            vec![person(random)]
        } else {
            Vec::new()
        },
        only_notes: random.once_in(6),
        limits_readers: random.once_in(4),
        auth_to_read: random.once_in(5),
        auth_to_write: random.once_in(8),
        accepts_replies: random.once_in(2),
        accepts_group_messages: random.once_in(2),
        group: random.pick(&[None, Some("friends"), Some("family")]),
        days: random.pick(&[None, None, Some(30), Some(30), Some(5)]),
    }
}

fn write(random: &mut Random) -> Action {
    let kind = random.pick(&[1, 1, 1, 3, 3, 4, 7, 445, 1059, 10_002]);
    let (author, tags) = match kind {
        3 => (CENTRE, random.some(3, person)),
        4 => (person(random), vec![random.pick(&[2, 3, DEPUTY])]),
        445 => (ONE_TIME, Vec::new()),
        1059 => (ONE_TIME, vec![person(random)]),
        _ => (person(random), random.some(1, person)),
    };
    Action::Write {
        author,
        kind,
        tags,
        age_days: random.pick(&[0, 0, 0, 10, 10, 60]),
    }
}

fn decide(random: &mut Random) -> Action {
    let value = random.pick(&[Some(false), Some(false), Some(false), Some(true), None]);
    match random.below(12) {
        0..5 => Action::Decide(Entry::Author(person(random)), value),
        5 => Action::Decide(Entry::Author(DEPUTY), value),
        6..9 => Action::Decide(Entry::Event(random.below(64)), value),
        9 => Action::Decide(random.pick(&[Entry::Writers, Entry::Readers]), value),
        _ => Action::Decide(
            Entry::Role(random.pick(&["moderator", "moderator", "admin"])),
            random.pick(&[Some(true), Some(true), None]),
        ),
    }
}

fn step(random: &mut Random) -> Step {
    let action = match random.below(47) {
        0..13 => write(random),
        13..15 => Action::Resend(random.below(64)),
        15..17 => Action::Delete(random.below(64)),
        17 => Action::Vanish(person(random)),
        18..26 => decide(random),
        26..30 => Action::Undo(random.below(3)),
        30 => Action::Purge(random.below(8)),
        31..34 | 42 => Action::Reload(file(random)),
        34 => Action::Restart,
        35 => Action::Expire,
        36..38 => Action::Jump,
        38 => Action::JumpBack,
        39..42 => Action::Copy {
            moves: random.once_in(2),
        },
        _ => Action::Read,
    };

    let keys = match action {
        Action::Decide(..) | Action::Undo(_) | Action::Purge(_) => {
            vec![random.pick(&[OWNER, OWNER, OWNER, DEPUTY])]
        }
        _ => random.some(2, |random| random.pick(&[OWNER, CENTRE, 2, 3, 4, DEPUTY])),
    };
    Step {
        node: random.below(2),
        keys,
        action,
    }
}

impl histories::History for History {
    type Step = Step;

    fn generate(seed: u64, steps: usize) -> Self {
        let mut random = Random::new(seed);
        let first = Step {
            node: 0,
            keys: Vec::new(),
            action: Action::Reload(file(&mut random)),
        };
        Self {
            // An index takes long to start.
            searches: seed.is_multiple_of(10),
            steps: [first]
                .into_iter()
                .chain((1..steps).map(|_| step(&mut random)))
                .collect(),
        }
    }

    fn steps(&self) -> &[Step] {
        &self.steps
    }

    fn steps_mut(&mut self) -> &mut Vec<Step> {
        &mut self.steps
    }
}

impl histories::Step for Step {
    fn weight(&self) -> usize {
        self.node
    }

    fn simpler(&self, n: usize) -> Option<Self> {
        (n == 0 && self.node > 0).then(|| Self {
            node: 0,
            ..self.clone()
        })
    }
}

impl fmt::Display for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.steps.iter().try_for_each(|step| writeln!(f, "{step:?}"))
    }
}
